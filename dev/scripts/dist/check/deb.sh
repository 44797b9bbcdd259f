# shellcheck shell=bash
# The Debian package: lintian, and the tests of `make systemd` that use one host.
# shellcheck source=dev/scripts/dist/check/support.sh
source "$(dirname "${BASH_SOURCE[0]}")/support.sh"

deb=$(artifact "*_$arch.deb")
lintian --profile debian --fail-on error,warning --allow-root "$deb"
reason=$("$repo/dev/scripts/sandbox.sh" true) || { [ $? -eq 77 ] || exit 1; echo "skipped: installing the Debian package $reason"; exit; }
"$repo/server/tests/systemd/run.sh" "$deb" -k test_package
