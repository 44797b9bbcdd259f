#!/usr/bin/env bash
# Runs Cargo for aarch64-apple-darwin on Linux. Without Apple's SDK nothing can be linked, so use `check` or `clippy`.
#
#   dev/scripts/macos-cross.sh check --workspace
#
# It installs Rust with the standard library for macOS from conda-forge, and Zig for C and its headers (2.5 GiB).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

tools=$MILLRACE_CACHE/macos-cross-1.96
if [ ! -x "$tools/cc" ]; then
  micromamba create --quiet --yes --prefix "$tools" --override-channels --channel conda-forge \
    rust=1.96 rust-std-aarch64-apple-darwin=1.96 zig=0.15
  cat > "$tools/cc" <<'SCRIPT'
#!/usr/bin/env bash
# Zig has its own names for targets.
arguments=()
for it in "$@"; do [[ $it = --target=* ]] || arguments+=("$it"); done
exec zig cc -target aarch64-macos "${arguments[@]}"
SCRIPT
  chmod +x "$tools/cc"
fi

export PATH=$tools/bin:$PATH CARGO_TARGET_DIR=$CARGO_TARGET_DIR-macos CARGO_BUILD_TARGET=aarch64-apple-darwin
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=cc
export CC_aarch64_apple_darwin=$tools/cc AR_aarch64_apple_darwin="zig ar" SDKROOT=$tools
export BINDGEN_EXTRA_CLANG_ARGS="-isystem $tools/lib/zig/include -isystem $tools/lib/zig/libc/include/any-macos-any"
# Any directory keeps the crate from compiling RocksDB's C++.
ROCKSDB_LIB_DIR=$tools command cargo "$@"
