#!/usr/bin/env bash
# Runs the browser tests in server/tests/browser with Playwright, against nodes that they start on loopback.
#
#   dev/scripts/browser.sh PROGRAM [PLAYWRIGHT ARGUMENTS]     PROGRAM is `millrace`; `make browser` builds it
#
#   CHROMIUM               the browser to use; default: chromium on PATH
#   MILLRACE_CONSOLE_DIR   serve /console/ from this directory, to test edits without rebuilding PROGRAM
#
# Failed tests leave screenshots and node logs in ./test-results. The last line counts the tests.
set -euo pipefail

[ $# -gt 0 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }

die() { echo "browser.sh: $*" >&2; exit 1; }

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
[[ -f $1 && -x $1 ]] || die "$1 is not an executable file"
MILLRACE_BIN=$(realpath "$1")
shift
[ -n "${CHROMIUM:-}" ] || "$root/dev/scripts/deps.sh" browser
CHROMIUM=$(command -v "${CHROMIUM:-chromium}") || die "browser not found: check CHROMIUM"
export MILLRACE_BIN CHROMIUM

exec "$root/dev/scripts/node.sh" playwright test --config "$root/server/tests/browser/playwright.config.js" "$@"
