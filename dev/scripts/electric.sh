#!/usr/bin/env bash
# Prints the path of Electric's Durable Streams server: the program named in ELECTRIC, or one that this script builds
# into the cache on first use.
set -euo pipefail

version=0.1.5
root="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}/durable-streams-$version"
program="$root/bin/durable-streams-server"

if [ -n "${ELECTRIC:-}" ]; then
  command -v "$ELECTRIC" || { echo "electric.sh: ELECTRIC=$ELECTRIC is not a program" >&2; exit 1; }
  exit
fi
if [ ! -x "$program" ]; then
  echo "electric.sh: building durable-streams $version" >&2
  target=$(mktemp -d)
  trap 'rm -rf "$target"' EXIT
  cargo install --locked --quiet --root "$root" --target-dir "$target" --version "$version" durable-streams >&2
fi
echo "$program"
