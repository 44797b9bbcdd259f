#!/usr/bin/env bash
# Tests the Helm chart and docs/operate/kubernetes.md on three kubelets: see deploy/helm/tests/chart_test.py.
#
#   dev/scripts/chart.sh PROGRAM [TEST…]      TEST is a class or Class.method of that file; default: all
#
# Needs `dev/scripts/deps.sh chart`. Helm, Kubernetes, etcd and CoreDNS are installed from conda-forge into the cache on
# first use. The cluster runs in dev/scripts/sandbox.sh. Exits with 77 and the reason if this machine cannot run it.
set -euo pipefail
scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)

packages=(kubernetes-helm=4.2.0 kubernetes-{server,node,client}"=1.34.3" etcd=3.4.16 coredns=1.8.4)
cache="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"
tools="$cache/kubernetes-$(echo "${packages[*]}" | sha256sum | cut -c 1-12)"

skip() { echo "$*"; exit 77; }

[ $# -ge 1 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }
"$scripts/sandbox.sh" true
unshare --user true || skip "needs user namespaces"
if [ ! -e "$tools/installed" ]; then
  command -v micromamba > /dev/null || skip "needs micromamba"
  micromamba create --yes --quiet --prefix "$tools" --override-channels --channel conda-forge "${packages[@]}"
  touch "$tools/installed"
fi
"$scripts/s3-server.sh" path > /dev/null

work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-chart.XXXXXX")
# The S3 server has sockets in /tmp that are named after its ports.
port=$((23000 + RANDOM % 500 * 5))
finish() {
  local status=$? offset
  [ -z "$(jobs -pr)" ] || { kill $!; wait $!; } || true
  for offset in {0..3} {10000..10003}; do rm -f /tmp/seaweedfs-*-$((port + offset)).sock; done
  if [[ $status =~ ^(0|77|130)$ ]]; then
    rm -rf "$work"
  else
    find "$work" -mindepth 1 -maxdepth 1 ! -name logs -exec rm -rf {} +
    echo "chart.sh: failed; the logs are in $work/logs" >&2
  fi
}
trap finish EXIT
trap 'trap "" INT TERM HUP; exit 130' INT TERM HUP
[ "$(stat -f -c %T "$work")" != overlayfs ] || skip "needs a TMPDIR that is not on overlayfs"
mkdir "$work/logs"
"$scripts/dist/build.sh" "$1" "$work/images" image > /dev/null
cd "$work"

# The image that holds a pod's namespaces.
buildah=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)
pause=$("${buildah[@]}" from scratch)
"${buildah[@]}" copy --quiet "$pause" "$(realpath "$(command -v catatonit)")" /pause
"${buildah[@]}" config --entrypoint '["/pause", "-P"]' "$pause"
"${buildah[@]}" commit --quiet "$pause" docker-archive:images/pause.tar:localhost/pause:1 > /dev/null

S3_PORT=$port PATH="$tools/bin:$PATH" "$scripts/sandbox.sh" \
  python3 -B "$scripts/../../deploy/helm/tests/chart_test.py" --verbose --failfast "${@:2}" &
wait $!
