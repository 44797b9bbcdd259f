#!/usr/bin/env bash
# Checks that `make run` and `make test` reach Cargo with only the commands that a Mac has, and that their scripts avoid
# the well-known features of Bash 4. OLD_BASH names a Bash 3.2 to run them with.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-macos.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/bin" "$work/target/debug"

# stub PATH COMMANDS
stub() { printf '#!/bin/sh\n%s\n' "$2" > "$work/$1"; chmod +x "$work/$1"; }
stub bin/uname 'echo Darwin'
stub bin/xcode-select true
stub bin/rustc "echo '$(rustc --version)'"
# shellcheck disable=SC2016
stub bin/cargo '[ "$1" != nextest ] && [ -z "$ROCKSDB_LIB_DIR" ] && echo "cargo $1"'
stub target/debug/millrace 'echo started'
ln -s "$(command -v "${OLD_BASH:-bash}")" "$work/bin/bash"
for name in cut dirname env getconf git grep make mktemp rm sed sort tee; do ln -s "$(command -v $name)" "$work/bin"; done

on_mac() { env -i PATH="$work/bin" HOME="$work" CARGO_TARGET_DIR="$work/target" make --silent SHELL=bash "$@" 2>&1; }
diff <(on_mac run test) <(printf '%s\n' 'cargo build' started 'cargo test')

! grep -nE 'mapfile|readarray|coproc|(declare|local) -[a-zA-Z]*[Agn]|\$\{\w+(\^|,|@[A-Z])|\|&|&>>|;;?&|\[ -v |wait -n|\[-1\]' \
  dev/scripts/{deps,env,strip,test}.sh Makefile
