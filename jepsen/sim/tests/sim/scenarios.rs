//! Executions that once broke a draft of the protocols, one by one: faults at given times, and the workload for which
//! they matter. Each run is judged as any other; besides, its trace must show that it was the execution that is meant.

use std::process::Command;

/// What the run prints, with streams on one store. Panics if anything was wrong.
fn trace(seed: u64, workload: &str, schedule: &str) -> String {
    trace_of("standard", seed, workload, schedule)
}

fn trace_of(class: &str, seed: u64, workload: &str, schedule: &str) -> String {
    trace_with(&["--class", class], seed, workload, schedule)
}

fn trace_with(args: &[&str], seed: u64, workload: &str, schedule: &str) -> String {
    let out = tempfile::tempdir().expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_millrace-sim"))
        .args(["run", "--seed", &seed.to_string(), "--workload", workload])
        .args(["--schedule", schedule, "--tenants", "false"])
        .args(args)
        .arg("--out")
        .arg(out.path())
        .output()
        .expect("the simulator");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{}", tail(&printed));
    printed
}

fn tail(text: &str) -> String {
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(60)..].join("\n")
}

fn count(trace: &str, what: &str) -> usize {
    trace.lines().filter(|line| line.contains(what)).count()
}

/// The same from the first fault on.
fn disturbed(trace: &str, what: &str) -> usize {
    let from = trace.find(" fault: ").unwrap_or(trace.len());
    count(&trace[from..], what)
}

/// Its chunk arrives where a seal stands.
#[test]
#[ignore = "slow"]
fn an_owner_that_is_suspended_before_a_create_and_wakes_after_the_seal_acknowledges_nothing() {
    let trace = trace(3, "plain", "store-hold:owner:0.9-13,hold:owner:1-13");
    assert!(
        disturbed(&trace, "took over the channel") >= 1,
        "nobody took over"
    );
    let ended = disturbed(&trace, "registering again with no channels")
        + disturbed(&trace, "this node no longer acknowledges its appends");
    assert!(ended >= 1, "the owner never heard that it was one no more");
}

/// Its chunk arrives when what it would have followed is in segments, and all that is left of its epoch is the seal.
#[test]
#[ignore = "slow"]
fn an_owner_that_wakes_after_flush_and_sweep_acknowledges_nothing() {
    let schedule = "hold:follower:1-14,store-hold:follower:1-11";
    let args = ["--class", "standard", "--haste", "true", "--pause-ms", "20"];
    let trace = trace_with(&args, 2, "watched", schedule);
    let lines: Vec<_> = trace.lines().collect();
    let after = |from: usize, what: &str| {
        let found = lines[from..].iter().position(|line| line.contains(what));
        from + found.unwrap_or_else(|| panic!("there is no {what:?} from line {from} on"))
    };
    let taken = after(after(0, " fault: "), "took over the channel");
    let woken = after(after(taken, "orphan sweep finished removed="), " over: ");
    after(woken, "this node no longer acknowledges its appends");
}

#[test]
#[ignore = "slow"]
fn a_process_that_is_suspended_for_longer_than_its_lease_goes_on_without_harm() {
    let trace = trace(4, "plain", "pause:owner:1-12,pause:leader:14-22");
    assert!(
        disturbed(&trace, "took over the channel") >= 1,
        "nobody took over"
    );
}

/// Seconds are those of the simulation.
#[test]
#[ignore = "slow"]
fn express_serves_as_soon_as_its_zones_are_known() {
    let trace = trace_of("express", 6, "plain", "zone-slow:1:4-5");
    let calm = &trace[..trace.find(" fault: ").expect("a fault")];
    let late = |line: &&str| line.contains("is not verified") && time(line) > 2.0;
    let late: Vec<_> = calm.lines().filter(late).collect();
    assert!(late.is_empty(), "{late:#?}");
}

fn time(line: &str) -> f64 {
    let first = line.split_whitespace().next().and_then(|word| word.parse().ok());
    first.unwrap_or_default()
}

#[test]
#[ignore = "slow"]
fn owners_come_and_go_while_a_zone_is_dark_and_then_another() {
    let schedule = "zone-dark:1:1-8,crash:owner:2-4,zone-dark:2:9-16,pause:owner:10-15,zones-dark:1:17-20";
    let trace = trace_of("express", 5, "plain", schedule);
    assert!(
        disturbed(&trace, "took over the channel") >= 2,
        "nobody took over"
    );
}

/// Whoever takes over dies while it recovers, twice.
#[test]
#[ignore = "slow"]
fn two_recoveries_in_a_row_that_crash_leave_nothing_behind_that_harms_the_third() {
    let schedule = "store-slow:1:0.8-20,crash:owner:1-3,crash:owner:7.5-9,crash:owner:14-15";
    let trace = trace(6, "sessions", schedule);
    assert!(count(&trace, "fault: crash") == 3);
    assert!(disturbed(&trace, "epoch sealed") >= 2, "nothing was recovered");
}

/// It was sent before the node was given up, and arrives after.
#[test]
#[ignore = "slow"]
fn a_heartbeat_that_arrives_after_its_node_was_expired_grants_nothing() {
    let trace = trace(8, "many", "hold:owner:1-12");
    assert!(count(&trace, "releasing its channels") >= 1, "nobody was expired");
    assert!(
        count(&trace, "registering again with no channels") >= 1,
        "the node never heard of it"
    );
}

#[test]
fn an_owner_that_is_silent_for_less_than_its_lease_keeps_its_channels() {
    let args = ["--class", "standard", "--haste", "false"];
    let trace = trace_with(&args, 13, "plain", "hold:follower:2-3.6");
    assert_eq!(disturbed(&trace, "releasing its channels"), 0, "it was expired");
    assert_eq!(disturbed(&trace, "took over the channel"), 0);
}

/// The stream was made while only the first node served. Nobody reaches it until it rests; when clients are back that node
/// is dead, its channels are nobody's yet, and the stream wakes on another.
#[test]
#[ignore = "slow"]
fn a_token_is_in_force_when_its_stream_woke_on_another_channel_whose_owner_dies() {
    let schedule = "hold-clients:1:4-9,hold-clients:2:4-9,hold-clients:3:4-9,crash:1:8-11,crash:owner:13-14";
    // With these seeds streams rest within 2 s. Which channel a stream prefers depends on its random ID.
    let args = ["--class", "standard", "--haste", "false"];
    let is_meant = |seed| {
        let trace = trace_with(&args, seed, "fenced", schedule);
        let woken = trace.find(", and woke on ");
        woken.is_some_and(|woken| count(&trace[woken..], "fault: crash of node") == 1)
    };
    assert!(
        [1, 6, 13].into_iter().any(is_meant),
        "it never woke on another channel whose owner then died"
    );
}

#[test]
#[ignore = "slow"]
fn a_stream_that_is_deleted_and_created_again_behind_the_back_of_its_owner_is_a_new_one() {
    let schedule = "hold:owner:1.2-3.5,hold:owner:5-7.2,pause:owner:9-11.5,hold:2:13-15";
    let trace = trace(9, "recreate", schedule);
    assert!(count(&trace, "fault: ") == 4);
}

#[test]
#[ignore = "slow"]
fn machines_that_lose_power_in_turn_lose_nothing_that_was_acknowledged() {
    let schedule = "power-loss:leader:1-2,power-loss:owner:4-5,power-loss-all:1:8-9,power-loss-all:1:12-12.5";
    let trace = trace(10, "fenced", schedule);
    let lost: u64 = trace
        .lines()
        .filter_map(|line| {
            line.split(" lost ")
                .nth(1)?
                .strip_suffix(" bytes")?
                .parse::<u64>()
                .ok()
        })
        .sum();
    assert!(lost > 0, "there was nothing to lose");
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_with_a_change_of_membership_is_no_end_of_service() {
    let trace = trace(11, "sessions", "restart-rolling:1:1-12,membership:2:3-9");
    assert!(count(&trace, "has stopped") >= 3, "not all were restarted");
    assert!(count(&trace, ": done") >= 1, "the membership did not change");
}

/// What the operator does is told in `millrace cluster zones replace --help`.
#[test]
#[ignore = "slow"]
fn a_zone_that_is_replaced_under_load_while_another_is_slow_loses_nothing() {
    let schedule = "zone-slow:2:0.5-9,zone-replaced:1:1-8";
    let trace = trace_of("express", 12, "plain", schedule);
    assert!(
        count(&trace, "has stopped") >= 3,
        "not all nodes were given its URL"
    );
    assert!(
        count(&trace, "nothing is left in its former store") == 1,
        "it was not replaced"
    );
}

/// The first owner of the new lives dies while what only two former stores have is still to be flushed.
#[test]
#[ignore = "slow"]
fn a_zone_that_is_lost_and_replaced_while_owners_come_and_go_loses_nothing() {
    let schedule = "zone-replaced:3:1-6,crash:owner:2-3,zone-dark:2:4-5,crash:owner:6-7";
    let trace = trace_of("express", 16, "sessions", schedule);
    assert!(count(&trace, "fault: crash") == 2);
    assert!(count(&trace, "zone 3 is replaced, which was lost") >= 1);
    assert!(
        count(&trace, "nothing is left in its former store") == 1,
        "it was not replaced"
    );
}

/// The second one is refused until the first one is complete.
#[test]
#[ignore = "slow"]
fn two_zones_are_replaced_by_url_without_a_restart_and_without_a_standard_store() {
    let schedule = "zone-relocated:1:2-2.1,zone-relocated:2:2.2-8";
    let trace = trace_with(&["--layout", "zones"], 12, "plain", schedule);
    assert_eq!(
        count(&trace, "nothing is left in its former store"),
        2,
        "{}",
        tail(&trace)
    );
    assert_eq!(disturbed(&trace, "has stopped"), 0, "a node was restarted");
}

#[test]
#[ignore = "slow"]
fn the_survivor_of_a_lost_majority_has_every_record_and_the_others_refuse_to_start() {
    let args = ["--class", "standard", "--recover", "true"];
    let trace = trace_with(&args, 2, "sessions", "crash:owner:1-2");
    assert_eq!(count(&trace, " is recovered"), 1, "{}", tail(&trace));
    assert_eq!(count(&trace, "recover reports a loss"), 0, "{}", tail(&trace));
    assert_eq!(count(&trace, " was superseded"), 2, "{}", tail(&trace));
}

/// The target writes chunks for two seconds, and gives up. The stream then moves there after all, and they are replayed.
#[test]
#[ignore = "slow"]
fn the_frames_of_a_withdrawn_offer_never_count() {
    let schedule = "segment-hold@offered:source:1-4,moves:owner:1-5,crash:target:5.2-5.5";
    let trace = trace(2, "sessions", schedule);
    assert_eq!(count(&trace, " triggers SegmentHold"), 1, "{}", tail(&trace));
    assert_eq!(count(&trace, " withdrawn offers, "), 1, "{}", tail(&trace));
    assert_eq!(count(&trace, " speculative moves, "), 1, "{}", tail(&trace));
}

/// The channel is told to stop while a chunk is under way that will never be stored.
#[test]
#[ignore = "slow"]
fn a_channel_that_stops_gives_up_on_its_last_chunk() {
    let args = ["--class", "standard", "--haste", "false"];
    let trace = trace_with(&args, 1, "plain", "chunk-cut:owner:1-22,drain:owner:1.5-22");
    let during = &trace[..trace.find(" over: ").expect("the faults end")];
    assert!(
        during.contains("released a channel that this node cannot write to"),
        "{}",
        tail(during)
    );
}

/// With the metadata in the store. Its next slot holds the takeover, and the slots around that are gone.
#[test]
#[ignore = "slow"]
fn a_process_that_wakes_after_its_successor_has_cleaned_up_ends_as_superseded() {
    let schedule = "store-hold:owner:1-12,takeover:bystander:1.2-1.3";
    let trace = trace_with(&["--metadata", "store"], 1, "many", schedule);
    assert_eq!(disturbed(&trace, " was superseded"), 1, "{}", tail(&trace));
    assert_eq!(count(&trace, " slots, "), 1, "{}", tail(&trace));
    assert_eq!(count(&trace, " slots, 0 deleted"), 0, "nothing was cleaned up");
}

/// With this workload and seed, the flush interval is a minute.
#[test]
#[ignore = "slow"]
fn a_watch_reports_appends_without_a_flush() {
    let args = ["--class", "standard", "--haste", "false", "--watches", "true"];
    let trace = trace_with(&args, 1, "mixed", "move:owner:5-5.1");
    for streams in ["write-once/", "mixed-"] {
        let events = count(&trace, &format!("reported before its first flush: {streams}"));
        assert!(events >= 4, "{events} prompt events for {streams}");
    }
}
