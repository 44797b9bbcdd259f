# shellcheck shell=bash
# millrace-client for Python and for TypeScript, on the fixtures of millrace-server.
# shellcheck source=dev/scripts/dist/check/fixtures.sh
source "$(dirname "${BASH_SOURCE[0]}")/fixtures.sh"

python3 -m venv venv
# httpx is among the pinned packages.
PYTHONPATH=$site venv/bin/pip install --quiet --disable-pip-version-check --no-index --find-links "$dist" \
  millrace-client millrace-server
run_agent_tests "$work/venv/bin/python"

install_npm_package
node "$npm_cli" install "$(artifact 'millrace-client-*.tgz')" > log
run_vitest
