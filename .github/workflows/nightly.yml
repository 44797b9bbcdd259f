# Each night: security advisories, all rustdoc, the property tests, the simulator and live clusters with new seeds, and
# the other fault tests listed below. A skipped part, store or fault fails its job. The release workflow checks the packages.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    # With pipefail.
    shell: bash

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny@0.19.0
      - run: dev/scripts/deny.sh advisories

  verify:
    strategy:
      fail-fast: false
      matrix:
        make:
          - verify ARGS="test slow-tests long-tests model fuzz rustdoc"
          - verify ARGS="sim new-seeds bugs"
          - verify ARGS="crash power bucket stores hostile scale"
          - verify ARGS="durable-kills integrations watch-kills copy locations"
          - verify ARGS=upgrade
          # Includes every fault of `make jepsen`, and those of stores.
          - night HOURS=3
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # Partitions, full disks and power cuts need root.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      PROPTEST_RNG_SEED: ${{ github.run_id }}
      PROPTEST_CASES: 256
      CARGO_INCREMENTAL: 0
      MILLRACE_CACHE: /cache
    steps:
      - uses: actions/checkout@v4
        with:
          # Upgrades build the earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      # For MinIO and SeaweedFS.
      - if: contains(matrix.make, 'stores')
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory '*'
      - run: echo "To repeat a property test, set PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED PROPTEST_CASES=$PROPTEST_CASES"
      - run: make ${{ matrix.make }} 2>&1 | tee /tmp/nightly.log
        # Shorter than the job's limit, so that the logs of a hang are uploaded.
        timeout-minutes: 330
      - name: Fail if anything was skipped
        # `stores` runs the loopback test, and the archives are not in the repository.
        run: |
          awk '/(^|; )skipped: / && !/only loopback|archives of nodes/ { print "::error::" $0; bad = 1 } END { exit bad }' /tmp/nightly.log
      - if: failure()
        # An archive keeps the programs executable, and allows any file name.
        run: tar -czf failures.tar.gz --ignore-failed-read /cache/{verify,night} /tmp/{nightly.log,millrace-*} jepsen/fuzz/artifacts
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures-${{ strategy.job-index }}
          path: failures.tar.gz
