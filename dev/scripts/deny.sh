#!/usr/bin/env bash
# Checks the dependencies against deny.toml: dev/scripts/deny.sh licenses|advisories. Advisories come from github.com.
# Without cargo-deny on PATH, it is installed into the cache: by micromamba if possible, otherwise from source.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

version=0.19.0
tool=${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}/cargo-deny-$version
PATH+=:$tool/bin
if ! command -v cargo-deny > /dev/null; then
  echo "deny.sh: installing cargo-deny $version" >&2
  { command -v micromamba > /dev/null && micromamba create -qy -p "$tool" --override-channels -c conda-forge "cargo-deny=$version"; } \
    || env -u CARGO_TARGET_DIR cargo install --locked --debug --root "$tool" "cargo-deny@$version"
fi
cargo-deny --locked check "${1:?must be licenses or advisories}"
