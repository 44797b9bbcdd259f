#!/usr/bin/env bash
# Searches for some hours: new seeds in the simulator and new rounds of live clusters, in turns. Keeps what fails.
#
#   dev/scripts/night.sh HOURS [DIR]     [default: night/DATE below the cache]
#
# DIR has the programs that were tried, so that a failure can be repeated after others were built:
#
#   failed          a line for each failure, which repeats it; empty if there was none
#   sim-N.log       what the runs of such a turn have printed
#   live-N/         logs, histories and data of such a turn
#
# Ends with status 1 if something failed. An interrupt ends the night early.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source dev/scripts/env.sh

hours=${1:?"HOURS is missing"}
dir=${2:-$MILLRACE_CACHE/night/$(date +%Y-%m-%dT%H%M%S)}
# Of one turn, which has about as much time for either; live clusters get less at the end of the night.
seeds=200
minutes_max=10
# Streams move while everything else happens, and nodes flush within a round.
live=(--moves -- --flush-interval 500ms --flush-bytes 1MiB --reader-grace 500ms --housekeeping-interval 1s)

mkdir -p "$dir"
cp "$CARGO_TARGET_DIR"/checks/{millrace,millrace-jepsen,millrace-sim} "$dir/"
: >"$dir/failed"
began=$(date +%s)
end=$(awk -v began="$began" -v hours="$hours" 'BEGIN { printf "%d", began + hours * 3600 }')
# A million seeds for each second: no two nights have one in common.
seed=$((began * 1000000))
runs=0 rounds=0 interrupted=
trap 'interrupted=1' INT TERM

left() { [ -z "$interrupted" ] && [ "$(date +%s)" -lt "$end" ]; }

tell() {
  local failed
  failed=$(wc -l <"$dir/failed")
  echo "$(date +%H:%M) $runs simulated runs, $rounds turns of live clusters, $failed failures; $dir"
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
  if "$dir/millrace-jepsen" live --minutes "$minutes" --dir "$kept" "${live[@]}" >"$kept.log" 2>&1; then
    # The directory is gone already.
    rm -f "$kept.log"
  elif [ -z "$interrupted" ]; then
    echo "$dir/millrace-jepsen live --minutes $minutes --seed $(grep -om1 'seed [0-9]*' "$kept.log" | cut -d ' ' -f 2) ${live[*]}" >>"$dir/failed"
  fi
  rounds=$((rounds + 1))
  tell
done
tell
cat "$dir/failed"
[ ! -s "$dir/failed" ]
