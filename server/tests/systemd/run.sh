#!/usr/bin/env bash
# Tests a Debian package, and the manual's commands for it, on Podman containers that boot Debian 12 with systemd.
#
#   server/tests/systemd/run.sh PACKAGE [-k NAME]      `make systemd` builds the package and runs this
set -euo pipefail
# shellcheck source=dev/scripts/dist/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../../dev/scripts/dist/common.sh"

[ -f "${1:-}" ] || usage
"$repo/dev/scripts/sandbox.sh" true
"$repo/dev/scripts/deps.sh" systemd
"$repo/dev/scripts/s3-server.sh" path > /dev/null
base=$cache/debian-host
if [ ! -d "$base" ]; then
  rm -rf --one-file-system "$base.new"
  unshare --mount debootstrap --variant=minbase \
    --include=systemd,systemd-sysv,dbus,ca-certificates,adduser,procps,sudo,openssh-server,curl \
    bookworm "$base.new" "${DEBIAN_MIRROR:-http://deb.debian.org/debian}"
  mv "$base.new" "$base"
fi

work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-systemd.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
trap 'exit 130' INT TERM
[ "$(stat -f -c %T "$work")" != overlayfs ] || { echo "needs a TMPDIR that is not on overlayfs"; exit 77; }
PACKAGE=$(realpath "$1") DEBIAN_ROOT=$base TMPDIR=$work "$repo/dev/scripts/sandbox.sh" \
  python3 -B -m unittest discover --verbose -s "$repo/server/tests/systemd" "${@:2}"
