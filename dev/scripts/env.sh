#!/usr/bin/env bash
# The build environment: where Cargo puts its output, which RocksDB archive it links, and which features it enables.
#
#   dev/scripts/env.sh cargo …      run Cargo, or another function of this file, in the repository's root
#   source dev/scripts/env.sh       define them in your own shell
#
# `make run` and `make test` also work on macOS. So this file, deps.sh and test.sh keep to Bash 3.2 and POSIX tools.
#
# Variables that are already set are left alone:
#   MILLRACE_CACHE      default: ${XDG_CACHE_HOME:-$HOME/.cache}/millrace
#   CARGO_TARGET_DIR    default: $MILLRACE_CACHE/target, outside the working copy
#   ROCKSDB_LIB_DIR     a directory with librocksdb.a; default: the one that dev/scripts/rocksdb.sh builds

MILLRACE_ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
export MILLRACE_ROOT
export MILLRACE_CACHE="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$MILLRACE_CACHE/target}"

# The one release that can share a cluster or an account with this one.
export PREVIOUS_RELEASE=d33562c

# Cargo recompiles a crate whenever its features differ. These options select the same features for the program as for
# the tests, so that they share one build; `make check` verifies that. They leave out jemalloc, which is slow to compile.
DEV_BUILD=(--locked --workspace --no-default-features --features
  'millrace-metadata/probe,millrace-wal/testing,millrace-server-base/testing,millrace-server-stores/testing')
# The same features for the tests of the crates that further -p options select.
# shellcheck disable=SC2034
ONE_CRATE=(--locked --no-default-features -p millrace-features)

# Cargo, with the RocksDB archive for the profile that the arguments select. The archive is built if it is missing.
cargo() {
  # On macOS, the crate compiles RocksDB itself. With `command`, Bash 3.2 would exit at a failure even inside an `if`.
  [ "$(uname)" != Darwin ] || { env cargo "$@"; return; }
  local kind=dev rocksdb="$MILLRACE_ROOT/dev/scripts/rocksdb.sh" options=" $* "
  case "${options%% -- *} " in
    *" --debug "*) ;;
    " install "* | *" -r "* | *" --release "* | *profile[\ =]"release "*) kind=release ;;
  esac
  case ${1:-} in
    check | clean | clippy | fmt | metadata | tree) ;;
    *) [[ " $* " = *" --version "* ]] || "$rocksdb" build "$kind" || return ;;
  esac
  ROCKSDB_LIB_DIR=$("$rocksdb" path "$kind") ROCKSDB_STATIC=1 command cargo "$@"
}

# Clippy on all code. It links nothing, so jemalloc need not be compiled.
clippy() {
  local -x JEMALLOC_OVERRIDE=/dev/null
  # --all-targets leaves out the test programs with `test = false`.
  cargo clippy --workspace --all-features --all-targets "$@" && cargo clippy --workspace --all-features --test '*' "$@"
}

# Runs a command with the commit that `millrace --version` reports.
with_commit() {
  MILLRACE_COMMIT=${MILLRACE_COMMIT:-$(git describe --always --dirty --abbrev=7 --exclude='*' 2> /dev/null)} "$@"
}

# Makes Cargo and the functions below cross-compile for ARM64, into $CARGO_TARGET_DIR/$CARGO_BUILD_TARGET.
target_arm64() {
  export CARGO_BUILD_TARGET=aarch64-unknown-linux-gnu OBJCOPY=aarch64-linux-gnu-objcopy
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
}

# Builds `millrace` in $CARGO_TARGET_DIR/debug.
build_dev() { cargo build "${DEV_BUILD[@]}" --bin millrace "$@"; }

# Builds `millrace`, `millrace-jepsen` and `millrace-sim` in $CARGO_TARGET_DIR/checks.
build_checks() {
  cargo build --locked --profile checks -p millrace-server -p millrace-jepsen -p millrace-sim --features millrace-sim/bugs "$@"
}

# Builds `millrace` and its debug symbols in $CARGO_TARGET_DIR/release/stripped.
build_release() {
  with_commit cargo build --locked --release -p millrace-server \
    && "$MILLRACE_ROOT/dev/scripts/strip.sh" "$CARGO_TARGET_DIR/${CARGO_BUILD_TARGET:-.}/release"
}

if [ "${BASH_SOURCE[0]}" = "$0" ]; then
  set -euo pipefail
  [ $# -gt 0 ] || { sed -n '2,/^$/s/^# \{0,1\}//p' "$0"; exit 2; }
  cd "$MILLRACE_ROOT"
  "$@"
fi
