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
PYTHON=$("$root/dev/scripts/clients.sh" --sdks)/bin/python
# The directory in which the agent example runs.
AGENT_DIR=$(mktemp -d "${TMPDIR:-/tmp}/millrace-agent.XXXXXX")
trap 'rm -rf "$AGENT_DIR"' EXIT
ln -s "$root"/examples/agent/{*.py,public} "$AGENT_DIR"
"$root/dev/scripts/dist/client.sh" "$AGENT_DIR/node_modules/millrace-client"
export MILLRACE_BIN CHROMIUM PYTHON AGENT_DIR

"$root/dev/scripts/node.sh" playwright test --config "$root/server/tests/browser/playwright.config.js" "$@"
