#!/usr/bin/env bash
# Tests the Helm chart on a real Kubernetes control plane, with its pods run by runc: see deploy/helm/tests/chart_test.py.
#
#   dev/scripts/chart.sh PROGRAM [TEST…]      TEST is a class or Class.method of that file; default: all
#
# Needs root, runc, socat and iproute2. Helm, Kubernetes and etcd are installed from conda-forge into the cache on first
# use, with micromamba. Everything runs in its own network, mount and process namespaces, and ends with this script.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)

packages=(kubernetes-helm=4.2.0 kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16)
cache="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"
tools="$cache/kubernetes-$(echo "${packages[*]}" | sha256sum | cut -c 1-12)"

die() { echo "chart.sh: $*" >&2; exit 1; }

if [ "${1:-}" = --inside ]; then
  work=$2
  shift 2
  ip link set lo up
  mkdir -p /run/netns
  mount -t tmpfs tmpfs /run/netns
  # The server also has sockets in /tmp that are named after its port, which other runs share.
  port=$((23000 + RANDOM % 500 * 5))
  "$root/dev/scripts/s3-server.sh" up "$work/s3" "$port"
  trap '"$root/dev/scripts/s3-server.sh" down "$work/s3"' EXIT
  "$root/dev/scripts/s3-server.sh" wait "$work/s3"
  # Each pod relays its own 127.0.0.1:8333 to this socket.
  socat "UNIX-LISTEN:$work/s3.sock,fork,backlog=128" "TCP:127.0.0.1:$port,nodelay" 2> /dev/null &
  cd "$work"
  PATH="$tools/bin:$PATH" python3 -B "$root/deploy/helm/tests/chart_test.py" --verbose --failfast "$@"
  exit
fi

[ $# -ge 1 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }
[ -x "$1" ] || die "$1 is not a program"
[ "$(id -u)" -eq 0 ] || die "run this as root: it creates namespaces and containers"
for tool in runc socat ip openssl; do
  command -v "$tool" > /dev/null || die "$tool is missing; on Debian, install runc, socat, iproute2 and openssl"
done
if [ ! -e "$tools/installed" ]; then
  command -v micromamba > /dev/null || die "micromamba is missing; it is needed to install ${packages[*]}"
  micromamba create --yes --quiet --prefix "$tools" --override-channels --channel conda-forge "${packages[@]}"
  touch "$tools/installed"
fi
"$root/dev/scripts/s3-server.sh" path > /dev/null

work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-chart.XXXXXX")
finish() {
  local status=$?
  if [ -n "$(jobs -pr)" ]; then
    kill -KILL "$!"
    sleep 2
  fi
  # The containers have ended with their process namespace. Their control groups remain.
  find /sys/fs/cgroup -maxdepth 6 -type d -name "${work##*/}-*" -prune -exec rmdir {} + || true
  if [ "$status" -eq 0 ]; then
    rm -rf "$work"
  else
    find "$work" -mindepth 1 -maxdepth 1 ! -name logs -exec rm -rf {} +
    echo "chart.sh: failed; the logs are in $work/logs" >&2
  fi
}
trap finish EXIT
mkdir "$work/logs"
"$root/dev/scripts/dist/root.sh" "$1" "$work/image"
shift
unshare --net --pid --mount-proc --kill-child "$root/dev/scripts/chart.sh" --inside "$work" "$@" &
wait "$!"
