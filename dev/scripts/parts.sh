#!/usr/bin/env bash
# The parts of `make verify`, in the order in which it runs them. Each is a function with a description after `##`.
#
#   dev/scripts/parts.sh PART [ARGUMENTS]      the same as: make PART ARGS="ARGUMENTS"
#
#   PROGRAM   test this `millrace` instead of building one, in the parts that start it as a process
#   ARM_PROGRAM   the same for the ARM64 build in `arm`
#   ROUNDS    kills of `crash`, `bucket`, `stores`, `watch-kills` and `durable-*`; rounds of `jepsen`, `locations` and `upgrade`; random cuts of `power`
#   SEEDS     A..B for `sim`, instead of the saved runs
#   RELEASE   the commit that `upgrade` starts from; default: the previous release
#   ROLLS     how often `upgrade` switches all nodes back and forth
#
# A part that cannot run on this machine prints why, and exits with status 77.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh
source dev/scripts/s3-scratch.sh
source dev/scripts/ignored-tests.sh

work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-part.XXXXXX")
trap 's3_end; rm -rf "$work"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

jepsen=$CARGO_TARGET_DIR/checks/millrace-jepsen
sim=$CARGO_TARGET_DIR/checks/millrace-sim

skip() { echo "$*"; exit 77; }
no_arguments() { [ $# -eq 0 ] || { echo "parts.sh: this part takes no arguments (got $*)" >&2; exit 2; }; }
need_root() { [ "$EUID" -eq 0 ] || skip "needs root"; }
need_namespace() { unshare -rn true || skip "needs permission to create a network namespace (unshare -rn)"; }

# These two build the programs of a profile, and set MILLRACE_BIN to the server to test.
use_dev() {
  dev/scripts/deps.sh build
  [ -n "${PROGRAM:-}" ] || with_commit build_dev "$@"
  MILLRACE_BIN=$(realpath "${PROGRAM:-$CARGO_TARGET_DIR/debug/millrace}")
  export MILLRACE_BIN
}

use_checks() {
  dev/scripts/deps.sh build
  with_commit build_checks
  MILLRACE_BIN=$(realpath "${PROGRAM:-$CARGO_TARGET_DIR/checks/millrace}")
  export MILLRACE_BIN
}

# For parts that need only the server: with PROGRAM, nothing is built.
use_server() { if [ -n "${PROGRAM:-}" ]; then MILLRACE_BIN=$(realpath "$PROGRAM"); else use_checks; fi; }

# Partitions and clock faults need root anyway. Without it they are reported as skipped.
install_fault_tools() { [ "$EUID" -ne 0 ] || dev/scripts/deps.sh faults; }

part_check() { ## Formatting, lints, types and licenses
  local status=0 lint
  dev/scripts/deps.sh build
  cargo fmt --all -- --check || status=1
  # It uses only one core.
  dev/scripts/lint.sh > "$work/lint" 2>&1 &
  lint=$!
  dev/scripts/same-features.sh || status=1
  python3 -B dev/scripts/layers_test.py || status=1
  python3 dev/scripts/layers.py || status=1
  check_ignore_reasons || status=1
  clippy --locked -- -D warnings || status=1
  wait "$lint" || status=1
  cat "$work/lint"
  return $status
}

part_test() { ## Unit tests, the API through every transport, and a few simulator runs
  dev/scripts/test.sh "$@"
}

part_slow-tests() { ## Clusters, real processes, short live faults, models, and tests that need an S3 server
  local status=0 reasons
  dev/scripts/deps.sh s3 openssl
  install_fault_tools
  use_dev
  dev/scripts/test.sh --test cluster --test process --test jepsen --test model "$@" || status=1
  # Arguments select tests of those programs only.
  [ $# -eq 0 ] || return $status
  s3_begin
  mapfile -t reasons < <(available_prerequisites)
  run_ignored_tests slow "${reasons[@]}" || status=1
  MILLRACE_CRASH_STORE=s3 MILLRACE_CRASH_S3_URL=$MILLRACE_TEST_S3_URL \
    dev/scripts/test.sh --test process -- --exact crash::acknowledged_records_survive_kill_9 || status=1
  return $status
}

part_doc-tests() { ## [ci] Examples in Rust documentation, warnings in the client's, and that every crate can be packaged
  no_arguments "$@"
  use_dev
  RUSTDOC=$PWD/dev/scripts/rustdoc.sh dev/scripts/test.sh --doc --quiet
  dev/scripts/package.sh crates --no-verify --quiet
}

part_clients() { ## [ci] S2's Python and TypeScript SDKs, our packages, the scenarios of all workers, and the examples in the docs
  no_arguments "$@"
  use_dev --example quickstart --example first_records --example scenario_worker
  dev/scripts/clients.sh "$MILLRACE_BIN"
}

part_fixtures() { ## [ci] The pytest fixture, the npm package's start(), and the examples of the testing guide
  no_arguments "$@"
  use_dev
  dev/scripts/deps.sh check-npm
  bash dev/scripts/dist/check/unpacked.sh "$MILLRACE_BIN"
}

part_durable-streams() { ## [ci] The Durable Streams conformance suite and real clients, also behind proxies and during restarts; arguments go to Vitest
  # CI must fail rather than skip the suite.
  [ "${CI:-}" = true ] || need_namespace
  use_dev
  dev/scripts/clients.sh "$MILLRACE_BIN" durable "$@"
}

part_browser() { ## The console, read links and the agent example in Chromium; arguments go to Playwright
  use_dev
  [ $# -gt 0 ] || set -- --grep-invert @slow
  dev/scripts/browser.sh "$MILLRACE_BIN" "$@"
}

part_rustdoc() { ## `cargo doc` has no warnings in any crate
  dev/scripts/deps.sh build
  JEMALLOC_OVERRIDE=/dev/null RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --all-features --no-deps --keep-going "$@"
}

part_bench-tests() { ## Tests of the benchmark runner
  dev/scripts/deps.sh wrk redis
  python3 -B -m unittest discover -s dev/bench "$@"
}

part_long-tests() { ## Rust tests that take minutes
  no_arguments "$@"
  run_ignored_tests "takes minutes"
}

part_model() { ## Every interleaving of the protocol models; "seal --drop RULE" disables one rule
  dev/scripts/deps.sh build
  cargo build "${DEV_BUILD[@]}" --bin millrace-model
  "$CARGO_TARGET_DIR/debug/millrace-model" "$@"
}

part_checks-build() { ## The optimized programs that the following parts share
  no_arguments "$@"
  use_checks
}

part_counts() { ## Allocations per request, and metadata rows and entries per stream, stay within their limits; also prints instructions
  use_checks
  MILLRACE=$MILLRACE_BIN python3 -B dev/bench/run.py counts "$@"
}

part_sim() { ## All saved simulator runs, or SEEDS=100..200
  use_checks
  local runs=(--dir jepsen/sim/bank)
  [ -z "${SEEDS:-}" ] || runs=(--seeds "$SEEDS")
  "$sim" bank --jobs "$(nproc)" "${runs[@]}" "$@"
}

part_new-seeds() { ## 100 simulator runs that were never tried before
  local first=$(($(date +%s) * 1000000))
  SEEDS=${SEEDS:-$first..$((first + 100))} part_sim "$@"
}

part_bugs() { ## The simulator finds each planted bug; --only NAME selects
  use_checks
  "$sim" bugs --jobs "$(nproc)" "$@"
}

part_jepsen() { ## A live cluster under kills, pauses, partitions, and clock and disk faults
  install_fault_tools
  use_checks
  "$jepsen" live --millrace "$MILLRACE_BIN" ${ROUNDS:+--rounds "$ROUNDS"} "$@"
}

part_upgrade() { ## Rolling upgrades and rollbacks under load, from the previous release
  [ -z "${MILLRACE_RELEASE:-}" ] || : "${RELEASE:?must name the commit of MILLRACE_RELEASE}"
  use_checks
  local old
  old=$(dev/scripts/release.sh "${RELEASE:-$PREVIOUS_RELEASE}")
  "$jepsen" live --also "$old" --nemesis release --workload followers,sessions --rounds "${ROUNDS:-2}" --moves "$@"
  "$jepsen" measure upgrade --also "$old" --rolls "${ROLLS:-4}" --moves
  [ -n "${RELEASE:-}" ] || run_ignored_tests "needs the programs of earlier releases"
}

part_crash() { ## kill -9 of a standalone node under load, on a directory and on an S3 server
  use_checks
  dev/scripts/deps.sh s3
  local crash=("$jepsen" crash --jobs 2 "$@") left
  env -u MILLRACE_JEPSEN_STORE "${crash[@]}" --kills "${ROUNDS:-50}"
  # A new server for every 50 kills bounds the disk space.
  for ((left = ${ROUNDS:-50}; left > 0; left -= 50)); do
    s3_begin
    "${crash[@]}" --store "$MILLRACE_TEST_S3_URL" --kills $((left < 50 ? left : 50))
    s3_end
  done
}

part_power() { ## Power cuts under nodes, backups, restores and recovery; -k NAME selects
  use_checks
  server/tests/power/run.sh "$@"
}

part_bucket() { ## Kills and takeovers of a node with --metadata store, on an S3 server
  use_checks
  s3_begin
  MILLRACE_JEPSEN_STORE=$MILLRACE_TEST_S3_URL "$jepsen" bucket --kills "${ROUNDS:-20}" "$@"
}

part_stores() { ## Store conformance, kills and backups on MinIO, SeaweedFS, Azurite, Moto and s3rver; an argument selects one
  need_namespace
  use_checks
  dev/scripts/stores.sh "$@"
}

part_hostile() { ## Misbehaving clients beside a well-behaved tenant; --only KIND selects
  use_checks
  "$jepsen" hostile "$@"
}

part_memory() { ## A node with 256 MiB takes 10 GiB and serves them to 100 readers; needs 12 GiB of disk
  use_checks
  "$jepsen" memory "$@"
}

part_scale() { ## Autoscaling from 3 to 8 to 3 nodes under load and kills; --plot FILE.svg draws it
  use_checks
  "$jepsen" scale "$@"
}

part_cli() { ## S2's command line against `millrace server`, and with S2's SDKs against `millrace lite`
  no_arguments "$@"
  use_dev
  S2=$(dev/scripts/s2.sh --debug)
  export S2
  dev/scripts/clients.sh "$MILLRACE_BIN" command
  dev/scripts/clients.sh "$MILLRACE_BIN" lite
}

part_integrations() { ## The examples of "Use it with…": AI frameworks, StreamDB, Yjs and a log shipper
  no_arguments "$@"
  need_namespace
  command -v apt-get > /dev/null || skip "needs APT, for syslog-ng"
  use_server
  dev/scripts/clients.sh "$MILLRACE_BIN" integrations
}

part_durable-kills() { ## Durable Streams clients with ten kills per response, every cut behind nginx and ten rolling restarts, and the conformance suite behind nginx
  need_namespace
  use_checks
  FULL=1 ROUNDS=${ROUNDS:-10} TIMING_RETRIES=0 dev/scripts/clients.sh "$MILLRACE_BIN" durable "$@"
}

part_watch-kills() { ## Four workers of a queue and a consumer of a watch handle 100,000 streams, and alarms fire, while workers and nodes are killed and suspended; --streams N sets the size
  use_server
  dev/scripts/clients.sh "$MILLRACE_BIN" watch-kills ${ROUNDS:+--kills "$ROUNDS"} "$@"
}

part_locations() { ## Two clusters of one account: other suites through a forwarder, kills, a cut link, upgrades, and joining old data; arguments go to Vitest
  local status=0 earlier old_account
  need_namespace
  dev/scripts/deps.sh netns faults
  use_server
  earlier=$(dev/scripts/release.sh 6a192bc)
  old_account=$(dev/scripts/release.sh "$PREVIOUS_RELEASE")
  ROUNDS=${ROUNDS:-1} EARLIER_BIN=$earlier OLD_ACCOUNT_BIN=$old_account \
    dev/scripts/clients.sh "$MILLRACE_BIN" durable --mode locations "$@" || status=1
  [ $# -eq 0 ] || return $status
  dev/scripts/clients.sh "$MILLRACE_BIN" forwarded || status=1
  MILLRACE_BIN=$MILLRACE_BIN dev/scripts/forwarded.sh cuts || status=1
  if [ -n "${PROGRAM:-}" ]; then
    echo "skipped: the API tests and misbehaving clients through a forwarder, because nothing is built with PROGRAM"
  else
    dev/scripts/forwarded.sh api || status=1
    MILLRACE_JEPSEN=$jepsen dev/scripts/forwarded.sh hostile || status=1
  fi
  return $status
}

part_copy() { ## `millrace copy` from `s2 lite` under writes and kills
  use_checks
  S2=$(dev/scripts/s2.sh --debug)
  export S2
  MILLRACE=$MILLRACE_BIN MILLRACE_JEPSEN=$jepsen python3 -B dev/bench/run.py copy-kills "$@"
}

part_slow-browser() { ## The browser tests that take minutes, and the console's screenshots
  use_checks
  dev/scripts/browser.sh "$MILLRACE_BIN" --grep @slow --workers 1 "$@"
}

part_monitoring() { ## Alerts and dashboard queries, on a Prometheus that scrapes a cluster
  no_arguments "$@"
  use_server
  dev/scripts/monitoring.sh "$MILLRACE_BIN"
}

part_systemd() { ## The Debian package and the deploy, backup and runbook pages on systemd hosts; -k NAME selects
  dev/scripts/sandbox.sh true
  use_server
  strip -o "$work/millrace" "$MILLRACE_BIN"
  DPKG_DEB_COMPRESSOR_TYPE=none dev/scripts/dist/build.sh "$work/millrace" "$work/dist" deb
  server/tests/systemd/run.sh "$work"/dist/*.deb "$@"
}

part_chart() { ## The Helm chart and its manual page on three kubelets; Values, Standalone, Cluster or Restore selects
  dev/scripts/sandbox.sh true
  command -v micromamba > /dev/null || skip "needs micromamba"
  dev/scripts/deps.sh chart
  use_server
  dev/scripts/chart.sh "$MILLRACE_BIN" "$@"
}

part_fuzz() { ## Each fuzz target for 20 seconds, or as many as the argument says; TARGET FILE repeats one input
  dev/scripts/fuzz.sh "${@:-20}"
}

part_crates() { ## Each crate builds from its package
  no_arguments "$@"
  dev/scripts/package.sh crates
}

part_install() { ## `cargo install --git --debug` of the last commit gives a working program
  no_arguments "$@"
  # Without debug assertions, this compiles the same code as a release.
  CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false INSTALL_OPTIONS=--debug dev/scripts/dist/check.sh dist cargo
}

part_packages() { ## The tarball, wheel, npm package, client packages, Debian package and image, installed and used
  need_root
  use_server
  [ $# -gt 0 ] || set -- tarball wheel npm client deb image compose
  strip -o "$work/millrace" "$MILLRACE_BIN"
  dev/scripts/dist/build.sh "$work/millrace" "$work/dist"
  # Compressed, this build is about 7 MiB larger than a release, which `make dist-check` holds to 30 MiB.
  IMAGE_MIB_MAX=${IMAGE_MIB_MAX:-37} dev/scripts/dist/check.sh "$work/dist" "$@"
}

part_arm() { ## A cross build for ARM64 and its packages under QEMU, also on data that x86-64 wrote
  no_arguments "$@"
  [ "$(uname -m)" = x86_64 ] || skip "needs x86-64; on ARM64 the other parts test the same"
  unshare -rm mount -t binfmt_misc none /proc/sys/fs/binfmt_misc || skip "needs user namespaces and Linux 6.7"
  if [ -z "${ARM_PROGRAM:-}" ]; then
    dev/scripts/deps.sh cross || skip "needs the cross compilers: rustup target add aarch64-unknown-linux-gnu"
    # Unlike build_dev, this includes jemalloc.
    (target_arm64 && with_commit cargo build --locked -p millrace-server)
  fi
  use_dev
  dev/scripts/deps.sh qemu
  strip -o "$work/millrace-amd" "$MILLRACE_BIN"
  aarch64-linux-gnu-strip -o "$work/millrace" "${ARM_PROGRAM:-$CARGO_TARGET_DIR/aarch64-unknown-linux-gnu/debug/millrace}"
  DPKG_DEB_COMPRESSOR_LEVEL=0 dev/scripts/dist/build.sh "$work/millrace-amd:$work/millrace" "$work/dist"
  dev/scripts/dist/check.sh "$work/dist" arm
}

part_macos() { ## The code and its tests compile for macOS, and its paths pass the store and crash tests on Linux
  no_arguments "$@"
  command -v micromamba > /dev/null || skip "needs micromamba"
  dev/scripts/deps.sh build
  dev/scripts/macos-scripts.sh
  local clippy=(dev/scripts/macos-cross.sh clippy --locked --workspace --exclude millrace-sim)
  "${clippy[@]}" --all-targets -- -D warnings
  "${clippy[@]}" --test '*' -- -D warnings
  local portable=(dev/scripts/test.sh --features millrace-server-base/portable)
  "${portable[@]}" -p millrace-wal -p millrace-server-base --lib -- zone:: socket:: env::
  "${portable[@]}" --test process crash::
}

declare -F "part_${1:-}" > /dev/null || { echo "parts.sh: no part named \"${1:-}\"; see make verify ARGS=--list" >&2; exit 2; }
"part_$1" "${@:2}"
