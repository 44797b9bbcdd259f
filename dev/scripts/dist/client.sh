#!/usr/bin/env bash
# Compiles the TypeScript package millrace-client, laid out as npm would install it.
#
#   dev/scripts/dist/client.sh DIR
set -euo pipefail
# shellcheck source=dev/scripts/dist/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

[ $# -eq 1 ] || usage
"$repo/dev/scripts/node.sh" tsc --project "$repo/packages/typescript" --outDir "$1/lib" >&2
install -m 644 "$repo"/packages/typescript/{package.json,README.md} "$repo"/LICENSE-* "$1"
