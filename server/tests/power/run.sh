#!/usr/bin/env bash
# Runs the power cuts on MILLRACE_BIN in namespaces of their own, so that no mount, port or process outlives them.
# Arguments go to unittest. Exits with status 77 if the machine cannot run them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

skip() { echo "$*"; exit 77; }
isolated=(unshare --map-root-user --mount --net --pid --kill-child --mount-proc)

(: < /dev/fuse > /dev/fuse) 2> /dev/null || skip "needs access to /dev/fuse"
"${isolated[@]}" true || skip "needs permission to create namespaces (${isolated[*]})"
../../../dev/scripts/deps.sh fuse

TMPDIR=$(mktemp -d)
export TMPDIR
trap 'rmdir "$TMPDIR"' EXIT
# The system's Python is the one that has the distribution's pyfuse3.
"${isolated[@]}" bash -es -- "$@" <<'SCRIPT'
ip link set lo up
mount -t tmpfs tmpfs "$TMPDIR"
PYTHONPATH=../../../dev/bench /usr/bin/python3 -B test_power.py "$@"
SCRIPT
