#!/usr/bin/env bash
# Builds `millrace` for this machine's architecture with profile-guided optimization, in $CARGO_TARGET_DIR/pgo.
#
#   dev/scripts/pgo.sh [STEP…]     default: all four
#
#   instrument   build `instrumented`, a program that counts its branches
#   train        run dev/bench/train.py on it, which writes raw/
#   merge        merge raw/ into millrace.profdata
#   optimize     build with that profile, like `make build`, into stripped/
#
# Both builds need the same source, toolchain and CARGO_PROFILE_RELEASE_* variables, because symbol names depend on them.
# LLVM_PROFDATA names llvm-profdata. The default is that of `rustup component add llvm-tools`, or else llvm-profdata-N.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

die() { echo "pgo.sh: $*" >&2; exit 1; }

# With an explicit target, RUSTFLAGS reach neither build scripts nor macros.
host=$(rustc --print host-tuple)
[ "${CARGO_BUILD_TARGET:-$host}" = "$host" ] || die "cannot train a program for $CARGO_BUILD_TARGET on $host"
[ -z "${CARGO_ENCODED_RUSTFLAGS+set}" ] || die "CARGO_ENCODED_RUSTFLAGS would override the profile flags: use RUSTFLAGS"
export CARGO_BUILD_TARGET=$host
dir=$(realpath -m "$CARGO_TARGET_DIR/pgo") release=$CARGO_TARGET_DIR/$host/release

llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
profdata=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
[[ -n ${LLVM_PROFDATA:-} || -x $profdata ]] || profdata=llvm-profdata-$llvm
[[ $("$profdata" --version 2>&1) = *"version $llvm."* ]] \
  || die "found no llvm-profdata of LLVM $llvm (tried $profdata). Run: rustup component add llvm-tools"

# build FLAG. Cargo may restore an older program from its cache, which strip.sh would take for already stripped.
build() {
  dev/scripts/deps.sh build
  rm -rf "$release/stripped"
  RUSTFLAGS="${RUSTFLAGS:-} $1" build_release > /dev/null
}

step_instrument() {
  build -Cprofile-generate
  mv "$release/stripped/millrace" "$dir/instrumented"
}

step_train() {
  rm -rf "$dir/raw" "$dir/raw.new"
  MILLRACE=$dir/instrumented python3 -B dev/bench/run.py train --profiles "$dir/raw.new"
  mv "$dir/raw.new" "$dir/raw"
}

step_merge() { "$profdata" merge -o "$dir/millrace.profdata" "$dir"/raw/*.profraw; }

step_optimize() {
  # Named after its content, so that another profile changes the flags and Cargo rebuilds every crate.
  local profile
  profile=$dir/$(sha256sum < "$dir/millrace.profdata" | cut -c 1-16).profdata
  cmp -s "$dir/millrace.profdata" "$profile" || cp "$dir/millrace.profdata" "$profile"
  rm -rf "$dir/stripped"
  build "-Cprofile-use=$profile"
  # The compiler silently ignores a profile with other symbol names.
  local main
  main=$(nm "$release/millrace" | grep -o '_ZN8millrace4main17h[0-9a-f]*E') || die "found no symbol millrace::main"
  grep -qF "$main" "$profile" || die "the profile is of a build with other options: run all steps again"
  mv "$release/stripped" "$dir/stripped"
  echo "$dir/stripped/millrace"
}

[ $# -gt 0 ] || set -- instrument train merge optimize
for step; do
  declare -F "step_$step" > /dev/null || { sed -n '2,/^set/s/^# \{0,1\}//p' dev/scripts/pgo.sh; exit 2; }
done
mkdir -p "$dir"
for step; do "step_$step"; done
