#!/usr/bin/env bash
# Runs each fuzz target for a while. A crash fails the run, and its input stays in jepsen/fuzz/artifacts.
#
#   dev/scripts/fuzz.sh SECONDS          each target for that long
#   dev/scripts/fuzz.sh TARGET FILE      repeat one input
#
# cargo-fuzz is installed into the cache on first use. Without a sanitizer it works on stable Rust; the parsers have no
# unsafe code.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

version=0.13.2
tool=$MILLRACE_CACHE/cargo-fuzz-$version
[ -x "$tool/bin/cargo-fuzz" ] \
  || env -u CARGO_TARGET_DIR cargo install --locked --quiet --debug --root "$tool" --version "$version" cargo-fuzz

# Coverage instrumentation changes the flags of every crate.
export CARGO_TARGET_DIR="$CARGO_TARGET_DIR/fuzz"
fuzz() { "$tool/bin/cargo-fuzz" "$1" --fuzz-dir jepsen/fuzz "${@:2}"; }
run() { fuzz run --sanitizer none --codegen-units 16 "$@"; }

case $# in
  1)
    targets=$(fuzz list)
    for target in $targets; do
      printf '\n== %s\n' "$target"
      run "$target" -- -max_total_time="$1" -print_final_stats=1
    done
    ;;
  2) run "$@" ;;
  *) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2 ;;
esac
