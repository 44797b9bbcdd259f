# shellcheck shell=bash
# The fixtures around the program $1, laid out as pip and npm would install them. This saves the time of packaging.
# shellcheck source=dev/scripts/dist/check/fixtures.sh
source "$(dirname "${BASH_SOURCE[0]}")/fixtures.sh"

wheel_code target 0.0.0
npm_code node_modules/millrace-server 0.0.0
cp -r "$repo/packages/python/millrace_client" target
"$repo/dev/scripts/dist/client.sh" node_modules/millrace-client
for directory in target/bin "node_modules/millrace-server/bin/linux-$node_arch"; do
  mkdir -p "$directory"
  ln -s "$1" "$directory/millrace"
done
run_pytest "$sdks/bin/python"
run_agent_tests "$sdks/bin/python"
run_vitest
