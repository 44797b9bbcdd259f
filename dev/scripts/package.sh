#!/usr/bin/env bash
# Builds Millrace as those do who have no checkout: each crate from its package, and the program by `cargo install --git`.
#
#   dev/scripts/package.sh crates [OPTIONS OF cargo package]
#   dev/scripts/package.sh program ROOT [OPTIONS OF cargo install]      installs the last commit under ROOT
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

mkdir -p "$MILLRACE_CACHE"
work=$(mktemp -d "$MILLRACE_CACHE/package.XXXXXX")
trap 'rm -rf "$work"' EXIT

# In a directory of its own: Cargo takes the packages of an earlier run there for the present ones, if versions are equal.
crates() {
  CARGO_TARGET_DIR="$work" CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
    cargo package --locked --workspace --exclude=millrace-{testkit,features} --allow-dirty "$@"
}

# Dependencies are shared with the other builds. Cargo would also reuse the output of our build scripts for the next
# commit, so what this build adds for our crates is removed afterwards.
program() {
  touch "$work/started"
  trap 'find "$CARGO_TARGET_DIR"/*/{.fingerprint,build} -maxdepth 1 -name "millrace-*" -newer "$work/started" \
    -exec rm -rf {} +; rm -rf "$work"' EXIT
  cargo install --locked --git "file://$PWD" --root "$1" "${@:2}" millrace-server
  "$1/bin/millrace" --version | grep -F "$(git rev-parse --short=7 HEAD)"
}

case "${1:-}" in
  crates) crates "${@:2}" ;;
  program) program "${@:2}" ;;
  *) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2 ;;
esac
