# shellcheck shell=bash
# The program that Cargo installs from a Git URL.
# shellcheck source=dev/scripts/dist/check/support.sh
source "$(dirname "${BASH_SOURCE[0]}")/support.sh"

export INSTALL_ROOT=${INSTALL_ROOT:-$work/installed}
[[ $INSTALL_ROOT = /* ]] || die "INSTALL_ROOT must be an absolute path (got $INSTALL_ROOT)"
if [ -x "$INSTALL_ROOT/bin/millrace" ]; then
  echo "using $INSTALL_ROOT, which has $("$INSTALL_ROOT/bin/millrace" --version)"
else
  "$repo/dev/scripts/deps.sh" build
  "$repo/dev/scripts/package.sh" program
fi
exercise_program cargo "$INSTALL_ROOT/bin/millrace"
