# Runs .ci/run, and the slower suites beside it, on each push and pull request, and before a release.
name: ci

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    strategy:
      fail-fast: false
      matrix:
        command:
          - bash .ci/run
          - make verify ARGS="slow-tests browser"
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # Ubuntu's Chromium is a snap; the runner has Chrome.
      CHROMIUM: google-chrome
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest,cargo-deny@0.19.0
      - uses: actions/cache@v4
        with:
          path: ~/.cache/millrace/rocksdb-*-dev
          key: rocksdb-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'dev/scripts/rocksdb.sh') }}
      # The Durable Streams tests run in a network namespace.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: ${{ matrix.command }}

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Follow the README
        run: |
          make run &
          export PATH=$HOME/.cache/millrace/target/debug:$PATH
          until curl --silent --fail http://127.0.0.1:8080/readyz; do kill -0 $!; sleep 1; done
          millrace create my-basin --create-stream-on-append
          echo hello | millrace append my-basin/answer
          millrace read my-basin/answer --follow > followed &
          echo world | millrace append my-basin/answer
          millrace close my-basin/answer
          wait $!
          diff followed <(printf 'hello\nworld\n')
          pkill -x millrace
      - name: Check that RocksDB cannot reach the fsync that leaves data in the drive's cache
        run: |
          nm -u ~/.cache/millrace/target/debug/millrace > imports
          if grep -x -e _fsync -e _fdatasync imports; then exit 1; fi
      - run: make test
