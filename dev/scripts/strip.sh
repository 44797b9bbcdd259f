#!/usr/bin/env bash
# Parts the program from its debug information, which debuggers and backtraces find beside it.
#
#   dev/scripts/env.sh dev/scripts/strip.sh PROFILE     print where the program is
set -euo pipefail

[ $# -eq 1 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }
dir="$CARGO_TARGET_DIR/$1"
mkdir -p "$dir/stripped"
cd "$dir/stripped"
# Cargo's own copy stays as it is, or the next build would take it for damaged.
if [ ! millrace -nt ../millrace ]; then
  objcopy --only-keep-debug ../millrace millrace.debug
  objcopy --strip-all --add-gnu-debuglink=millrace.debug ../millrace millrace.new
  mv millrace.new millrace
fi
echo "$PWD/millrace ($(du -h millrace | cut -f1))"
