#!/usr/bin/env bash
# Builds Millrace as those do who have no checkout: each crate from its package, and the program by `cargo install --git`.
#
#   dev/scripts/package.sh crates [OPTIONS OF cargo package]
#   dev/scripts/package.sh program      takes what is committed
#
# With INSTALL_ROOT, the program is installed under that directory and kept.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

mkdir -p "$MILLRACE_CACHE"
work=$(mktemp -d "$MILLRACE_CACHE/package.XXXXXX")
trap 'rm -rf "$work"' EXIT

# In a directory of its own: Cargo takes the packages of an earlier run there for the present ones, if versions are equal.
crates() {
  CARGO_TARGET_DIR="$work" CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
    cargo package --locked --workspace --exclude millrace-testkit --allow-dirty "$@"
}

# Dependencies are shared with `make build`. Cargo would also keep our build scripts' output, and with it the name of an
# earlier commit.
program() {
  local root=${INSTALL_ROOT:-$work}
  rm -rf "$CARGO_TARGET_DIR"/release/{.fingerprint,build}/millrace-*
  cargo install --locked --git "file://$PWD" --root "$root" millrace-server
  "$root/bin/millrace" --version | grep -F "$(git rev-parse --short=7 HEAD)"
}

case "${1:-}" in
  crates) crates "${@:2}" ;;
  program) program ;;
  *) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2 ;;
esac
