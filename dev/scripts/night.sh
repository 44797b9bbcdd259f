#!/usr/bin/env bash
# Searches for some hours: new seeds in the simulator and new rounds of live clusters, in turns. Keeps what fails.
#
#   dev/scripts/night.sh HOURS [DIR]     [default: night/DATE below the cache]
#
# DIR has the programs that were tried, so that a failure can be repeated after others were built:
#
#   failed          a line for each failure, which repeats it; empty if there was none
#   faults          how often each live fault was injected, by turn
#   sim-N.log       what the runs of such a turn have printed
#   live-N/         logs, histories and data of such a turn
#   forwarded-N.log the output of a failed combination of forwarded.sh. Those that `make locations` leaves out run once,
#                   after the first turn
#
# Live clusters alternate between a directory and an S3 server, with and without Express, because some faults need each.
# To repeat a failure on S3, start a server with s3-server.sh. Faults that no passing turn could inject are listed.
# Ends with status 1 if something failed. An interrupt ends the night early.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh
source dev/scripts/s3-scratch.sh
unset MILLRACE_JEPSEN_STORE

hours=${1:?"HOURS is missing"}
dir=${2:-$MILLRACE_CACHE/night/$(date +%Y-%m-%dT%H%M%S)}
# Of one turn, which has about as much time for either; live clusters get less at the end of the night.
seeds=200
minutes_max=10
# Streams move while everything else happens, and nodes flush within a round.
live=(--moves -- --flush-interval 500ms --flush-bytes 1MiB --reader-grace 500ms --housekeeping-interval 1s)
# An earlier release gets only the cuts: it fails beside misbehaving clients.
# shellcheck disable=SC2016 # each line is run by a shell of its own
forwarded=(
  'MILLRACE_FORWARDED_PROXY=haproxy dev/scripts/forwarded.sh '{api,cuts,hostile}
  'MILLRACE_FORWARDED_SUBJECT=owner dev/scripts/forwarded.sh '{stops,hostile}
  'MILLRACE_FORWARDED_SUBJECT=owner MILLRACE_FORWARDED_PROXY=haproxy dev/scripts/forwarded.sh stops'
  'old=$(dev/scripts/release.sh "$PREVIOUS_RELEASE") && MILLRACE_FORWARDED_'{OWNER,FORWARDER}'=$old dev/scripts/forwarded.sh cuts'
)

[ "$EUID" -ne 0 ] || dev/scripts/deps.sh faults
mkdir -p "$dir"
cp "$CARGO_TARGET_DIR"/checks/{millrace,millrace-jepsen,millrace-sim} "$dir/"
: >"$dir/failed"
: >"$dir/faults"
began=$(date +%s)
end=$(awk -v began="$began" -v hours="$hours" 'BEGIN { printf "%d", began + hours * 3600 }')
# A million seeds for each second: no two nights have one in common.
seed=$((began * 1000000))
runs=0 rounds=0 interrupted=
trap s3_end EXIT
trap 'interrupted=1' INT TERM

left() { [ -z "$interrupted" ] && [ "$(date +%s)" -lt "$end" ]; }

tell() {
  local failed
  failed=$(wc -l <"$dir/failed")
  echo "$(date +%H:%M) $runs simulated runs, $rounds turns of live clusters, $failed failures; $dir"
}

run_forwarded() {
  local index command
  for index in "${!forwarded[@]}"; do
    left || { echo "skipped: ${forwarded[index]}"; continue; }
    command="export MILLRACE_BIN=${dir@Q}/millrace MILLRACE_JEPSEN=${dir@Q}/millrace-jepsen; ${forwarded[index]}"
    if bash -c "$command" >"$dir/forwarded-$index.log" 2>&1; then
      rm "$dir/forwarded-$index.log"
    elif [ -z "$interrupted" ]; then
      echo "($command)" >>"$dir/failed"
    fi
  done
}

for ((turn = 1; ; turn++)); do
  left || break
  log=$dir/sim-$turn.log
  if "$dir/millrace-sim" bank --jobs "$(nproc)" --seeds "$seed..$((seed + seeds))" >"$log" 2>&1; then
    rm "$log"
  elif [ -z "$interrupted" ]; then
    grep '^again: ' "$log" | cut -d ' ' -f 2- >>"$dir/failed" || echo "see $log" >>"$dir/failed"
  fi
  seed=$((seed + seeds)) runs=$((runs + seeds))
  left || break
  kept=$dir/live-$turn
  minutes=$(((end - $(date +%s)) / 60 + 1))
  minutes=$((minutes > minutes_max ? minutes_max : minutes))
  case $((turn % 4)) in
    1) s3_begin; stores=(--store "$MILLRACE_TEST_S3_URL" --zones stores) ;;
    2) stores=(--zones disks) ;;
    3) s3_begin; stores=(--store "$MILLRACE_TEST_S3_URL") ;;
    0) stores=() ;;
  esac
  if "$dir/millrace-jepsen" live --minutes "$minutes" --dir "$kept" "${stores[@]}" "${live[@]}" >"$kept.log" 2>&1; then
    sed -n '/^fault  *installed/,/^$/p' "$kept.log" >>"$dir/faults"
    # The directory is gone already.
    rm -f "$kept.log"
  elif [ -z "$interrupted" ]; then
    echo "$dir/millrace-jepsen live --minutes $minutes --seed $(grep -om1 'seed [0-9]*' "$kept.log" | cut -d ' ' -f 2) ${stores[*]@Q} ${live[*]}" >>"$dir/failed"
  fi
  s3_end
  rounds=$((rounds + 1))
  [ "$turn" -gt 1 ] || run_forwarded
  tell
done
tell
# `make upgrade` covers the fault `release`.
awk '$2 ~ /^[0-9]+$/ && $1 != "release" { count[$1] += $2 }
  END { if (!NR) print "skipped: all live faults"; for (name in count) if (!count[name]) print "skipped: the fault " name }' "$dir/faults"
cat "$dir/failed"
[ ! -s "$dir/failed" ]
