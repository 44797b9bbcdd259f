#!/usr/bin/env bash
# Prints where S2's command is: S2=…, the one on PATH, or one that this builds once on a machine, in a quarter of an hour.
#
#   dev/scripts/s2.sh             an optimized one, for benchmarks
#   dev/scripts/s2.sh --debug     an unoptimized one will do, which builds faster
#   dev/scripts/s2.sh --there     the same, but it builds nothing, and prints nothing if there is none
set -euo pipefail

version=0.43.4
root="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}/s2-$version"
[ $# -eq 0 ] || [ -x "$root/bin/s2" ] || root+=-debug

if [ -n "${S2:-}" ]; then
  command -v "$S2" || { echo "s2.sh: S2=$S2 is no program" >&2; exit 1; }
elif command -v s2; then
  :
elif [ -x "$root/bin/s2" ]; then
  echo "$root/bin/s2"
elif [ "${1:-}" != --there ]; then
  echo "s2.sh: building the s2 command $version" >&2
  # What this project's builds are told is not for it.
  env -u CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false \
    cargo install --locked --quiet "$@" --root "$root" --version "$version" s2-cli >&2
  echo "$root/bin/s2"
fi
