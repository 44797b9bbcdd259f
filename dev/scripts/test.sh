#!/usr/bin/env bash
# Runs Rust tests, with cargo-nextest if it is installed and otherwise with `cargo test`.
#
#   dev/scripts/test.sh                         the tests of `make test`
#   dev/scripts/test.sh ARGUMENTS OF cargo test   for example: -p millrace-wal --lib quorum, or --test cluster failover
#
# The test programs `cluster`, `process`, `jepsen` and `model` run only if --test names them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

dev/scripts/deps.sh build
source dev/scripts/env.sh

[ $# -gt 0 ] || set -- --tests
build=("${DEV_BUILD[@]}")
# The simulator replaces functions of Linux's C library.
[ "$(uname)" != Darwin ] || build+=(--exclude millrace-sim)
case " $* " in
  *" -p"* | *" --package"*) build=("${ONE_CRATE[@]}") ;;
esac
if [[ " $* " == *" --tests "* && " $* " == *" --test "* ]]; then
  echo "test.sh: Cargo ignores --test beside --tests; run them separately" >&2
  exit 2
fi
# These tests start `millrace`, which Cargo does not build for another package.
[[ " $* " != *" --test jepsen "* ]] || with_commit build_dev

# Many tests mostly wait, so run more of them than there are cores.
threads=$(($(nproc 2> /dev/null || getconf _NPROCESSORS_ONLN) + 4))
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$threads} NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$threads}
# macOS starts with 256.
[ "$(ulimit -Sn)" = unlimited ] || [ "$(ulimit -Sn)" -ge 1024 ] || ulimit -Sn 10240

if [[ " $* " != *" --doc "* ]] && cargo nextest --version > /dev/null 2>&1; then
  with_commit cargo nextest run "${build[@]}" "$@"
else
  # Like nextest, fail if a filter matches nothing.
  log=$(mktemp "${TMPDIR:-/tmp}/millrace-test.XXXXXX")
  trap 'rm -f "$log"' EXIT
  with_commit cargo test --no-fail-fast "${build[@]}" "$@" | tee "$log"
  if grep -q '^test result: ' "$log" && ! grep -q '^test result: ok. [1-9]' "$log"; then
    echo "test.sh: no test ran" >&2
    exit 1
  fi
fi
