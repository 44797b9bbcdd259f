# Runs .ci/run on each push and pull request, and before a release.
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
      - run: bash .ci/run
