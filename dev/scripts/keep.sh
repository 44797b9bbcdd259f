#!/usr/bin/env bash
# Keeps what a release writes, so that tests hold every later one to it: its log, the data of a node and of a cluster, a
# backup, a store with `--metadata store`, and its .proto files. See docs/internals/contributing.md.
#
#   dev/scripts/keep.sh COMMIT     write dev/releases/COMMIT, which must not be there yet
#
# The log is written by what is checked out, which must be that release but for its tests; the data by its program, which
# comes from dev/scripts/release.sh, or from MILLRACE_RELEASE.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

die() { echo "keep.sh: $*" >&2; exit 1; }

[ $# -eq 1 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }
commit=$(git rev-parse --verify --quiet --short=7 "$1^{commit}") || die "there is no commit $1"
kept="dev/releases/$commit"
[ ! -e "$kept" ] || die "$kept is there, and is never written anew"
git diff --quiet "$commit" -- api/src api/proto raft/{,metadata/}{src,proto} 'server/*/proto/*' \
  ':!*/tests/*' ':!*/tests.rs' ':!raft/metadata/src/testing' || die "what is checked out is not $commit"

MILLRACE_BIN=$(dev/scripts/release.sh "$commit")
source dev/scripts/env.sh
# In whole or not at all.
new=$(mktemp -d "$PWD/dev/releases/.new.XXXXXX")
trap 'rm -rf "$new"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
chmod 755 "$new"
export MILLRACE_BIN MILLRACE_KEEP=$new

mkdir "$new/proto"
cp -r api/proto/. raft/proto/. raft/metadata/proto/. server/*/proto/. "$new/proto"
cargo test "${DEV_BUILD[@]}" --quiet --lib keep_a_log -- --ignored
cargo test "${DEV_BUILD[@]}" --quiet --test process keep_a -- --ignored --test-threads=1
mv -T "$new" "$kept"
du -sh "$kept"
echo "Now add $commit to VERSIONS in dev/testkit/src/releases.rs."
