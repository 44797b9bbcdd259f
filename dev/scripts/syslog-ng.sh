#!/usr/bin/env bash
# Prints a folder that holds the command `syslog-ng`, with its HTTP destination.
#
# APT's packages are unpacked into the cache, once, because installing them would replace the machine's log daemon.
set -euo pipefail

cache="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"
folder=$cache/syslog-ng

if [ ! -d "$folder" ]; then
  mkdir -p "$cache"
  temp=$(mktemp -d "$cache/syslog-ng-new.XXXXXX")
  trap 'rm -rf "$temp"' EXIT
  chmod 755 "$temp"
  cd "$temp"
  [ "$EUID" -ne 0 ] || apt-get update -qq >&2
  missing=$(apt-get install --simulate --no-install-recommends syslog-ng-mod-http | awk '$1 == "Inst" { print $2 }')
  sort -u <<< "$missing"$'\nsyslog-ng-core\nsyslog-ng-mod-http' | xargs apt-get download -qq -o APT::Sandbox::User=root >&2
  for package in ./*.deb; do
    dpkg-deb --extract "$package" .
    rm "$package"
  done
  cat > syslog-ng <<'WRAPPER'
#!/bin/sh
root=$(dirname "$0")
LD_LIBRARY_PATH=$(find "$root" -name '*.so*' -printf '%h:\n' | sort -u | tr -d '\n')
export LD_LIBRARY_PATH="${LD_LIBRARY_PATH%:}"
exec "$root/usr/sbin/syslog-ng" --module-path="$(dirname "$(find "$root" -name libhttp.so)")" "$@"
WRAPPER
  chmod +x syslog-ng
  mv -T "$temp" "$folder" || [ -d "$folder" ]   # another run was first
fi
echo "$folder"
