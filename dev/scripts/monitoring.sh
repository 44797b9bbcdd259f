#!/usr/bin/env bash
# Tests the alerts with promtool, then the alerts and the dashboard's queries on a real Prometheus that scrapes a cluster
# under load: see deploy/prometheus/tests/live.py.
#
#   dev/scripts/monitoring.sh PROGRAM
#
# Uses prometheus and promtool from PATH. Otherwise it unpacks Debian's packages into the cache, without installing them:
# an installation would start a system service.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
tools="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}/prometheus"

die() { echo "monitoring.sh: $*" >&2; exit 1; }
has_tools() { command -v prometheus > /dev/null && command -v promtool > /dev/null; }

unpack_tools() {
  command -v apt-get > /dev/null || die "prometheus and promtool are missing; put them on PATH"
  local packages=(prometheus) package
  # Newer releases have a package for each.
  if apt-cache show promtool > /dev/null 2>&1; then packages+=(promtool); fi
  mkdir "$work/packages"
  (cd "$work/packages" && apt-get download -qq "${packages[@]}") \
    || die "failed to download ${packages[*]}; run apt-get update first"
  for package in "$work"/packages/*.deb; do dpkg-deb --extract "$package" "$work/packages"; done
  install -D -t "$tools" "$work"/packages/usr/bin/{prometheus,promtool}
  rm -r "$work/packages"
}

[ $# -eq 1 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }
[[ -f $1 && -x $1 ]] || die "$1 is not a program"
"$root/dev/scripts/deps.sh" python openssl

work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-monitoring.XXXXXX")
finish() {
  local status=$?
  if [ "$status" -ne 0 ] && [ -d "$work/logs" ]; then
    find "$work" -mindepth 1 -maxdepth 1 ! -name logs -exec rm -rf {} +
    echo "monitoring.sh: failed; the logs are in $work/logs" >&2
  else
    rm -rf "$work"
  fi
}
trap finish EXIT
PATH="$PATH:$tools"
has_tools || unpack_tools

promtool check rules "$root/deploy/prometheus/millrace.rules.yaml"
promtool test rules "$root"/deploy/prometheus/tests/*.yaml
PYTHONPATH=$root/dev/bench python3 -B "$root/deploy/prometheus/tests/live.py" "$(realpath "$1")" "$work"
