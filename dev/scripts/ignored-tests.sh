# shellcheck shell=bash
# Sourced by parts.sh: runs the Rust tests that are marked #[ignore = "REASON"], selected by their reason.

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
has_kept_nodes() { [ -n "${MILLRACE_KEPT_NODES:-}" ]; }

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

# On each line, a check and the reason that it satisfies.
PREREQUISITES='true needs a store in MILLRACE_TEST_STORE_URL or MILLRACE_TEST_S3_URL
has_only_loopback needs a network with only loopback
can_mount_tmpfs needs permission to mount a tmpfs
has_tmp_on_disk needs a temporary directory on a disk
has_kept_nodes needs archives of nodes in MILLRACE_KEPT_NODES
has_libfaketime needs libfaketime'

# Prints the reasons whose prerequisites this machine has. The caller starts the S3 server.
available_prerequisites() {
  local check reason
  while read -r check reason; do
    if "$check" 2> /dev/null; then echo "$reason"; else echo "skipped: the tests marked \"$reason\"" >&2; fi
  done <<< "$PREREQUISITES"
}

# Prints the names of the tests whose reason starts with the argument.
ignored_tests() {
  git grep --untracked -h -F -A 4 "#[ignore = \"$1" -- '*.rs' \
    | awk '/^ *#\[ignore = / { wanted = 1 } wanted && match($0, /fn [a-z0-9_]+/) { print substr($0, RSTART + 3, RLENGTH - 3); wanted = 0 }'
}

# run_ignored_tests REASON…: runs the tests whose reason starts with one of these. Each must match a test.
run_ignored_tests() {
  local reason names=() found others
  for reason in "$@"; do
    found=$(ignored_tests "$reason")
    [ -n "$found" ] || { echo "no test is marked #[ignore = \"$reason…\"]" >&2; return 1; }
    mapfile -t -O ${#names[@]} names <<< "$found"
  done
  # A name also selects the longer names that contain it.
  mapfile -t others < <(ignored_tests "" | grep -F "$(printf '%s\n' "${names[@]}")" | grep -vxF "$(printf '%s\n' "${names[@]}")")
  for found in "${others[@]}"; do names+=(--skip "$found"); done
  dev/scripts/test.sh --lib --bins --test '*' -- --ignored "${names[@]}"
}

# Fails if a test is ignored for a reason that no part runs, unless it is a measurement or a helper.
check_ignore_reasons() {
  local known=(slow "takes minutes" "needs the programs of earlier releases" "needs a store in MILLRACE_TEST_STORE_URL"
    "a measurement" "prints measurements" "the test below runs it" "writes what dev/scripts/keep.sh keeps")
  mapfile -t -O ${#known[@]} known < <(cut -d ' ' -f 2- <<< "$PREREQUISITES")
  git grep -n --untracked '^ *#\[ignore' -- '*.rs' | grep -vF "$(printf '#[ignore = "%s\n' "${known[@]}")" || return 0
  echo "No part of make verify runs these tests. Use a reason from dev/scripts/ignored-tests.sh."
  return 1
}
