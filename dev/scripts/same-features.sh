#!/usr/bin/env bash
# Fails if the tests enable a feature that `make run` does not: `make test` would compile that crate, and all above it,
# again.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

features() { cargo tree "${DEV_BUILD[@]}" --edges "$1" --prefix none --format '{p} {f}' | sed 's/ (\*)$//' | sort -u; }

program=$(features normal,build)
tests=$(features normal,build,dev)
different=$(comm -23 <(echo "$program") <(echo "$tests"))
[ -n "$different" ] || exit 0
echo "These crates have more features in tests. Add those to dev/testkit/Cargo.toml, or to DEV_BUILD in dev/scripts/env.sh:"
grep -F -f <(cut -d ' ' -f 1,2 <<< "$different") <<< "$tests"
exit 1
