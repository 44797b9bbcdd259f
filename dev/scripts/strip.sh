#!/usr/bin/env bash
# Parts the program from its debug information, which debuggers and backtraces find beside it.
#
#   dev/scripts/strip.sh DIR     write DIR/stripped/millrace from DIR/millrace, and print its path
set -euo pipefail

[ $# -eq 1 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }
dir=$1
mkdir -p "$dir/stripped"
cd "$dir/stripped"
# Cargo's own copy stays as it is, or the next build would take it for damaged.
if [ "$(uname)" = Darwin ]; then
  # Its debug information is in other files already.
  rm -f millrace && cp ../millrace millrace
elif [ ! millrace -nt ../millrace ]; then
  "${OBJCOPY:-objcopy}" --only-keep-debug ../millrace millrace.debug
  "${OBJCOPY:-objcopy}" --strip-all --add-gnu-debuglink=millrace.debug ../millrace millrace.new
  mv millrace.new millrace
fi
echo "$PWD/millrace ($(du -h millrace | cut -f1))"
