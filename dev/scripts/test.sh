#!/usr/bin/env bash
# All tests: the workspace's, its documentation's, those with clients in other languages, the simulator's bank of runs,
# and a short crash run on a real S3 server that it starts and stops.
#
#   dev/scripts/test.sh [ARGUMENTS OF cargo test]     with arguments, only the workspace's tests they choose
#
# Runs to the end whatever fails, so that one run shows everything; its last line counts, and its status is honest.
# A test that needs something from the machine is marked #[ignore = "needs …"] and listed in `find_runnable` below, which
# runs it where it can and otherwise leaves it counted as skipped. With arguments, ignored tests run only if they say so.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

dev/scripts/deps.sh build s3 openssl
source dev/scripts/env.sh
dev/scripts/rocksdb.sh build
source dev/scripts/s3-scratch.sh

log=$(mktemp "${TMPDIR:-/tmp}/millrace-test.XXXXXX")
trap 's3_end; rm -f "$log"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

failed_steps=()
times=()
passed=0 failed=0 skipped=0

# Prints the passed, failed and skipped tests of the last step. Both runners have a summary: "Summary [ 1.2s] 40 tests
# run: 39 passed, 1 failed, 2 skipped", which counts alone where there is one, or "test result: ok. 39 passed; 1 failed;
# 2 ignored" for each binary. The simulator's is "81 runs, 1 failed". Colours are taken out first.
count() {
  sed 's/\x1b\[[0-9;]*m//g' "$log" | awk '
    function take(   i) {
      for (i = 2; i <= NF; i++) {
        if ($i ~ /^passed/) passed += $(i - 1)
        if ($i ~ /^(failed|timed|exec)/) failed += $(i - 1)
        if ($i ~ /^(skipped|ignored)/) skipped += $(i - 1)
      }
    }
    /^ *Summary \[/ { if (!summaries++) passed = failed = skipped = 0; take() }
    /^test result: / && !summaries { take() }
    /^[0-9]+ runs, [0-9]+ failed/ { passed += $1 - $3; failed += $3 }
    END { print passed + 0, failed + 0, skipped + 0 }'
}

# took NAME START: prints and records the wall time since START, a value of SECONDS.
took() {
  local seconds=$((SECONDS - $2))
  times+=("$(printf '%4d:%02d  %s' $((seconds / 60)) $((seconds % 60)) "$1")")
  printf -- '-- %s: %d s\n' "$1" "$seconds"
}

# step [--filtered] NAME COMMAND…: runs the command, adds its tests to the counts and sets `ran` to how many it ran.
# --filtered: the command selects a few tests of the workspace, so the rest do not count as skipped.
step() {
  local filtered=false start=$SECONDS step_passed step_failed step_skipped
  if [ "$1" = --filtered ]; then filtered=true; shift; fi
  local name=$1
  shift
  printf '\n== %s\n' "$name"
  if ! "$@" 2>&1 | tee "$log"; then failed_steps+=("$name"); fi
  read -r step_passed step_failed step_skipped < <(count)
  ran=$((step_passed + step_failed))
  passed=$((passed + step_passed))
  failed=$((failed + step_failed))
  $filtered || skipped=$((skipped + step_skipped))
  took "$name" "$start"
}

has_store_url() { [ -n "${MILLRACE_TEST_STORE_URL:-}" ]; }
has_only_loopback() { [ "$(sed -n 's/^ *\([^ :]*\):.*/\1/p' /proc/net/dev)" = lo ]; }
can_mount_tmpfs() { unshare --user --map-root-user --mount mount -t tmpfs none "${TMPDIR:-/tmp}"; }

# The same places as LIBRARIES in jepsen/src/live/clocks.rs.
has_libfaketime() {
  local dir
  for dir in /usr/lib/{x86_64,aarch64}-linux-gnu /usr/lib64 /usr/lib; do
    [ ! -f "$dir/faketime/libfaketime.so.1" ] || return 0
  done
  return 1
}

# A directory that was named but has no archives makes the test fail.
has_kept_nodes() {
  [ -n "${MILLRACE_KEPT_NODES:-}" ] || [ -n "$(find -L ../shared/compat -name '*.xz' -print -quit)" ]
}

# Whether the program of every kept release is built already, and none is named in its place.
has_released_programs() {
  local release cache="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"
  [ -z "${MILLRACE_RELEASE:-}" ] || return 1
  for release in dev/releases/*/; do
    release=$(git rev-parse --verify --quiet "$(basename "$release")^{commit}") || return 1
    [ -x "$cache/releases/$release/millrace" ] || return 1
  done
}

# Whether reading an uncached temporary file counts as disk I/O.
has_tmp_on_disk() {
  python3 - <<'PYTHON'
import os, re, sys, tempfile
def read_bytes():
    with open("/proc/thread-self/io") as counts:
        return int(re.search(r"^read_bytes: (\d+)", counts.read(), re.M)[1])
with tempfile.NamedTemporaryFile(dir=os.environ.get("TMPDIR", "/tmp")) as file:
    fd, size = file.fileno(), 65536
    os.write(fd, os.urandom(size))
    os.fsync(fd)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    before = read_bytes()
    os.pread(fd, size, 0)
    sys.exit(read_bytes() - before < size)
PYTHON
}

# needs CHECK WHAT TEST…: adds the tests to `runnable` if the check succeeds.
needs() {
  local check=$1 what=$2 name
  shift 2
  if "$check" 2>/dev/null; then
    runnable+=("$@")
  else
    for name in "$@"; do echo "skipped, needs $what: $name"; done
  fi
}

# Sets `runnable` to the ignored tests whose prerequisites this machine has.
find_runnable() {
  runnable=(so_does_the_server_named_by_the_environment)   # this script starts its S3 server
  needs has_store_url MILLRACE_TEST_STORE_URL and_it_lists_more_than_a_page
  needs has_only_loopback "a network with only loopback" google_is_asked_without_credentials_where_the_url_says_so
  needs can_mount_tmpfs "a tmpfs in a user namespace" \
    a_full_disk_refuses_new_objects_harms_no_old_ones_and_goes_on_when_there_is_room \
    a_store_that_took_objects_on_a_nearly_full_disk_does_so_after_a_restart
  needs has_tmp_on_disk "TMPDIR on a disk" replay_reads_the_disk_and_not_the_page_cache
  needs has_kept_nodes MILLRACE_KEPT_NODES larger_nodes_of_earlier_releases_open_whole
  needs has_released_programs "the programs that \`make upgrade\` builds" \
    a_backup_before_finalizing_has_what_earlier_releases_acknowledged \
    a_session_does_not_notice_moves_before_during_and_after_a_rolling_upgrade
  needs has_libfaketime libfaketime \
    clocks_that_are_set_are_those_that_a_node_goes_by_until_they_are_right_again \
    clocks_that_no_process_goes_by_are_no_fault
}

# All steps build for the whole workspace, so that they share one build.
if cargo nextest --version >/dev/null 2>&1; then
  # Many tests mostly wait, so run at least four at once.
  export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) > 4 ? $(nproc) : 4))}
  run=(cargo nextest run --locked)
  crash=(cargo nextest run --locked --workspace --test process --no-capture -E 'test(=crash::acknowledged_records_survive_kill_9)')
  ignored=("${run[@]}" --workspace --run-ignored only --)
  with_docs=true
else
  run=(cargo test --locked --no-fail-fast)
  crash=(cargo test --locked --workspace --test process -- --nocapture --exact crash::acknowledged_records_survive_kill_9)
  ignored=("${run[@]}" --workspace --tests -- --ignored)
  with_docs=false   # cargo test has run them
fi

took "dependencies and RocksDB" 0
if [ $# -gt 0 ]; then
  # Only ignored tests use the S3 server.
  if [[ " $* " = *ignored* ]]; then s3_begin; fi
  # Documentation tests cannot be compiled without running them.
  [[ " $* " = *" --doc "* ]] || step "compile the tests" "${run[@]}" --no-run "$@"
  step "tests $*" "${run[@]}" "$@"
else
  step "compile the tests" "${run[@]}" --no-run --workspace
  step "tests" "${run[@]}" --workspace
  s3_begin
  find_runnable
  step --filtered "tests with prerequisites" "${ignored[@]}" "${runnable[@]}"
  # The step before counted them as skipped.
  skipped=$((skipped > ran ? skipped - ran : 0))
  if [ "$ran" -ne ${#runnable[@]} ]; then
    failed_steps+=("$ran of ${#runnable[@]} tests with prerequisites ran: check the names in dev/scripts/test.sh")
  fi
  if $with_docs; then step "documentation tests" cargo test --locked --workspace --doc --quiet; fi
  # To compile them takes as long again as the tests: `make package` does.
  step "packages" cargo package --locked --workspace --exclude millrace-testkit --allow-dirty --no-verify --quiet
  step "clients in Python and TypeScript" dev/scripts/clients.sh "$CARGO_TARGET_DIR/debug/millrace"
  step "browser tests" dev/scripts/browser.sh "$CARGO_TARGET_DIR/debug/millrace" --grep-invert @slow
  step "runbooks" env MILLRACE_BIN="$CARGO_TARGET_DIR/debug/millrace" python3 -B server/tests/runbooks/test_runbooks.py
  # As the tests have built it: `make sim` has a program that is six times as fast, and takes half an hour to compile.
  step "simulated runs" "$CARGO_TARGET_DIR/debug/millrace-sim" bank --jobs "$(nproc)" --dir jepsen/sim/bank --brief
  export MILLRACE_CRASH_STORE=s3 MILLRACE_CRASH_S3_URL=$MILLRACE_TEST_S3_URL
  step --filtered "kill -9 on an S3 server" "${crash[@]}"
fi

printf '\n== wall time (minutes:seconds)\n'
took total 0 > /dev/null
printf '%s\n' "${times[@]}" ''

[ $((passed + failed)) -gt 0 ] || failed_steps+=("no test ran")
[ ${#failed_steps[@]} -eq 0 ] || printf 'FAILED: %s\n' "${failed_steps[@]}"
echo "$passed passed, $failed failed, $skipped skipped"
[ ${#failed_steps[@]} -eq 0 ]
