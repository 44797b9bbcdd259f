#!/usr/bin/env bash
# The program of an earlier release, for tests of what changes between releases.
#
#   dev/scripts/release.sh COMMIT     print where it is; it is built first, if it is not in the cache folder
#
#   MILLRACE_RELEASE=FILE         a program of that release that is there already: nothing is built
#
# Builds from a git worktree of the commit, with the RocksDB that it locks (dev/scripts/rocksdb.sh of that commit).
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cache="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"

die() { echo "release.sh: $*" >&2; exit 1; }

[ $# -eq 1 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }

if [ -n "${MILLRACE_RELEASE:-}" ]; then
  [ -f "$MILLRACE_RELEASE" ] && [ -x "$MILLRACE_RELEASE" ] || die "MILLRACE_RELEASE is $MILLRACE_RELEASE, which is no program"
  realpath "$MILLRACE_RELEASE"
  exit 0
fi

commit=$(git -C "$root" rev-parse --verify --quiet "$1^{commit}") \
  || die "there is no commit $1 here; in a shallow clone, fetch it first: git fetch origin $1"
program="$cache/releases/$commit/millrace"
if [ ! -x "$program" ]; then
  mkdir -p "$cache/releases"
  work=$(mktemp -d "$cache/releases/new.XXXXXX")
  trap 'git -C "$root" worktree remove --force "$work/tree" 2>/dev/null || true; rm -rf "$work"' EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
  echo "release.sh: building $1; once on this machine" >&2
  git -C "$root" worktree add --quiet --detach "$work/tree" "$commit" >&2
  # What this working copy links may not be what that one does.
  scripts=$work/tree/dev/scripts
  [ -d "$scripts" ] || scripts=$work/tree/scripts   # up to 2f63f1d
  env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC CARGO_TARGET_DIR="$work/target" MILLRACE_COMMIT="${commit:0:7}" \
    "$scripts/env.sh" cargo build --locked --release -p millrace-server --bin millrace >&2
  # In whole or not at all.
  mkdir "$work/done"
  strip -o "$work/done/millrace" "$work/target/release/millrace"
  mv -T "$work/done" "$(dirname "$program")" 2>/dev/null || [ -x "$program" ]   # somebody else was first
fi
echo "$program"
