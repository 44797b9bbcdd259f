#!/usr/bin/env bash
# Installs each artifact of `make dist` outside the checkout, then appends, reads and follows. `make dist-check` runs it.
#
#   dev/scripts/dist/check.sh DIST_DIR [PART]...      default: all parts but `arm`, for this machine's architecture
#
#   tarball   unpacked under a prefix
#   wheel     installed by pip in a new venv, and run by uvx; its fixture under pytest
#   npm       installed in a new project; start() under Vitest
#   client    both millrace-client packages installed; the agent example's tests, and a TypeScript worker
#   deb       lintian; installed, upgraded, removed and purged under systemd. Needs root, and cgroup v1 or SKIP_CGROUP_V1=1
#   image     run by runc without privileges, as `lite`, also on an S3 server. Needs root
#   compose   the image and both Compose files, run by Podman. Needs root, and Compose 2 or later
#   cargo     `cargo install --git` of the current commit. INSTALL_OPTIONS are passed to it
#   arm       the ARM64 packages under QEMU. Needs x86-64, Linux 6.7, and the packages of both architectures
set -euo pipefail
# shellcheck source=dev/scripts/dist/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

[ $# -ge 1 ] || usage
dist=$(realpath -m "$1") parts=("${@:2}")
[ ${#parts[@]} -gt 0 ] || parts=(tarball wheel npm client deb image compose cargo)
for part in "${parts[@]}"; do
  [[ $part =~ ^(tarball|wheel|npm|client|deb|image|compose|cargo|arm)$ ]] || usage
  [[ $EUID = 0 || ! $part =~ ^(deb|image|compose)$ ]] || die "checking \"$part\" needs root"
done
if [ "${parts[*]}" != cargo ]; then
  [ -f "$dist/SHA256SUMS" ] || die "$dist has no SHA256SUMS; run \`make dist\` first"
  (cd "$dist" && sha256sum --check --quiet SHA256SUMS)
fi
"$repo/dev/scripts/deps.sh" "${parts[@]/#/check-}"

failed=()
for part in "${parts[@]}"; do
  printf '\n== %s\n' "$part"
  bash "$repo/dev/scripts/dist/check/$part.sh" "$dist" || failed+=("$part")
done
[ ${#failed[@]} -eq 0 ] || die "FAILED: ${failed[*]}"
printf '\npassed: %s\n' "${parts[*]}"
