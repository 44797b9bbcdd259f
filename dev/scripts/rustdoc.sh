#!/usr/bin/env bash
# Cargo's RUSTDOC for documentation tests: it also renders the client's manual, and fails on a warning. This reuses the
# tests' build, whereas `cargo doc -p` would select other features and compile the dependencies again.
set -euo pipefail

if [[ ${CARGO_PKG_NAME:-} = millrace-@(api|client) ]]; then
  options=()
  for option in "$@"; do [ "$option" = --test ] || options+=("$option"); done
  rustdoc "${options[@]}" --deny warnings --out-dir "$CARGO_TARGET_DIR/tmp/manual"
fi
exec rustdoc "$@"
