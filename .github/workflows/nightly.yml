# Each night: the property tests, the simulator and live clusters with new seeds, and the other parts of `make verify`
# that inject faults. The release workflow checks the packages.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  verify:
    strategy:
      fail-fast: false
      matrix:
        make:
          - verify ARGS="test slow-tests long-tests model fuzz"
          - verify ARGS="sim new-seeds bugs"
          - verify ARGS="jepsen upgrade crash bucket stores hostile scale"
          - night HOURS=3
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    # Partitions and full disks need root.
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
      - run: git config --global --add safe.directory '*'
      - run: echo "To repeat a property test, set PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED PROPTEST_CASES=$PROPTEST_CASES"
      - run: make ${{ matrix.make }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures-${{ strategy.job-index }}
          path: |
            /cache/verify
            /cache/night
