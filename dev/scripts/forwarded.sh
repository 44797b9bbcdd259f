#!/usr/bin/env bash
# Runs existing tests through a forwarder: the node under test owns the basins, and clients reach a member of its account.
#
#   dev/scripts/forwarded.sh SUITE [ARGUMENTS]
#
#   api       the API tests, in one process. Exactly those in server/tests/forwarded/differences.txt must fail
#   stops     those of them that stop a node
#   hostile   the misbehaving clients of `make hostile`; needs MILLRACE_BIN and MILLRACE_JEPSEN
#   cuts      the Durable Streams clients behind nginx, whose node is stopped in mid-transfer; needs MILLRACE_BIN
#
#   MILLRACE_FORWARDED_SUBJECT=owner   stop and measure the owner instead of the forwarder; for stops and hostile
#   MILLRACE_FORWARDED_PROXY=haproxy   put HAProxy between them
#   MILLRACE_FORWARDED_OWNER, MILLRACE_FORWARDED_FORWARDER   an earlier release for one side; not for api and stops
#
# A run in which nothing was forwarded fails.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-forwarded.XXXXXX")
trap 'rm -rf "$work"' EXIT
export PATH=$PATH:/usr/sbin
[ -z "${MILLRACE_FORWARDED_PROXY:-}" ] || dev/scripts/deps.sh haproxy

die() { echo "forwarded.sh: $*" >&2; exit 1; }

# The arguments are filters, one of which a test's name must contain.
in_process() {
  local proof=locations::the_test_switch_decides
  MILLRACE_FORWARDED=1 NO_COLOR=1 NEXTEST_STATUS_LEVEL=pass dev/scripts/test.sh --test api -- "$@" $proof 2>&1 \
    | tee "$work/log" | grep -v -E '^ *PASS |\.\.\. ok$' || true
  # The formats of nextest and of `cargo test`.
  sed -n -E 's/^ *PASS .* //p; s/^test (\S+) \.\.\. ok$/\1/p' "$work/log" | sort -u > "$work/passed"
  sed -n -E 's/^ *(FAIL|TIMEOUT|SIG[A-Z]+) .* //p; s/^test (\S+) \.\.\. FAILED$/\1/p' "$work/log" | sort -u > "$work/failed"
  sed -E 's/ *#.*//; /^$/d' server/tests/forwarded/differences.txt | sort > "$work/listed"
  grep -q "^$proof" "$work/passed" || die "nothing was forwarded"
  comm -23 "$work/failed" "$work/listed" | sed 's/^/fails only through a forwarder: /' > "$work/wrong"
  comm -12 "$work/passed" "$work/listed" | sed 's/^/passes, but is listed as a difference: /' >> "$work/wrong"
  [ ! -s "$work/wrong" ] || die "$(echo; cat "$work/wrong")"
  echo "Through a forwarder, $(wc -l < "$work/passed") tests pass, and $(wc -l < "$work/failed") differ as listed."
}

# Runs the command, in which $work/millrace is the stand-in. Some tests give their nodes no environment.
with_stand_in() {
  MILLRACE_BIN=$(realpath "$MILLRACE_BIN")
  export MILLRACE_FORWARDED_OWNER=${MILLRACE_FORWARDED_OWNER:-$MILLRACE_BIN} MILLRACE_FORWARDED_PROOF=$work/proof
  # A member cannot join a home of a later cluster version.
  export MILLRACE_FORWARDED_CREATOR=${MILLRACE_FORWARDED_FORWARDER:-}
  export MILLRACE_FORWARDED_FORWARDER=${MILLRACE_FORWARDED_FORWARDER:-$MILLRACE_BIN}
  printf '#!/bin/bash\n%s\nexec %q %q "$@"\n' "$(declare -p "${!MILLRACE_FORWARDED_@}")" \
    "$(python3 -c 'import sys; print(sys.executable)')" "$PWD/dev/scripts/forwarded" > "$work/millrace"
  chmod +x "$work/millrace"
  "$@"
  [ -e "$work/proof" ] || die "nothing was forwarded"
}

# The files stay after a failure. The stand-in's second node writes to them until the run has ended, and holds a lock.
hostile() {
  local files
  files=$(mktemp -d "${TMPDIR:-/tmp}/millrace-hostile.XXXXXX")
  with_stand_in "$MILLRACE_JEPSEN" hostile --millrace "$work/millrace" --nodes 1 --dir "$files" --keep "$@"
  find "$files" -ignore_readdir_race -path '*.forwarder/lock' -exec flock {} true ';'
  rm -rf "$files"
}

case ${1:-} in
  api) in_process "${2:-::}" "${@:3}" ;;
  stops) in_process rules::stopping rules::restart ;;
  hostile) hostile "${@:2}" ;;
  cuts) with_stand_in dev/scripts/clients.sh "$work/millrace" durable --project clients cuts.test proxy.test "${@:2}" ;;
  *) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2 ;;
esac
