# shellcheck shell=bash
# The program that Cargo installs from a Git URL.
# shellcheck source=dev/scripts/dist/check/support.sh
source "$(dirname "${BASH_SOURCE[0]}")/support.sh"

read -r -a options <<< "${INSTALL_OPTIONS:-}"
"$repo/dev/scripts/deps.sh" build
"$repo/dev/scripts/package.sh" program "$work/installed" "${options[@]}"
exercise_program cargo "$work/installed/bin/millrace"
