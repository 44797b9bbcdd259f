#!/usr/bin/env bash
# Fails if `make run`, `make test` and `make test ARGS="-p CRATE"` differ in the features of a crate. Cargo would compile
# that crate, and all above it, again.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

features() { cargo tree --edges "$@" --prefix none --format '{p} {f}' | sed 's/ (\*)$//' | sort -u; }

tests=$(features normal,build,dev "${DEV_BUILD[@]}")
status=0

# compare FILE ARGUMENTS OF features
compare() {
  local found different
  found=$(features "${@:2}")
  different=$(comm -23 <(echo "$found") <(echo "$tests"))
  [ -n "$different" ] || return 0
  echo "These crates have more features in \`make test\` than with \`${*:3}\`. Add those to $1:"
  grep -F -f <(cut -d ' ' -f 1,2 <<< "$different") <<< "$tests"
  status=1
}

compare "dev/testkit/Cargo.toml, or to DEV_BUILD in dev/scripts/env.sh" normal,build "${DEV_BUILD[@]}"
for crate in $(cargo tree --locked --workspace --depth 0 --edges normal | cut -d ' ' -f 1); do
  compare dev/features/Cargo.toml normal,build,dev "${ONE_CRATE[@]}" -p "$crate"
done
exit $status
