//! Whole runs, each in a process of its own.

use std::process::{Command, Output};

fn simulator(args: &[&str]) -> Output {
    let out = tempfile::tempdir().expect("a directory");
    Command::new(env!("CARGO_BIN_EXE_millrace-sim"))
        .args(args)
        .arg("--out")
        .arg(out.path())
        .output()
        .expect("the simulator")
}

fn printed(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    text(&output.stdout) + &text(&output.stderr)
}

/// The hash of a run's events. The rest of the summary line names the seed, so it always differs between seeds.
fn hash(output: &Output) -> u64 {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let summary = stdout.lines().rfind(|line| line.starts_with("seed "));
    let Some((_, hash)) = summary.and_then(|line| line.rsplit_once(", hash ")) else {
        panic!("the simulator printed no hash: {}", printed(output));
    };
    u64::from_str_radix(hash, 16).expect("a hexadecimal hash")
}

#[test]
fn a_run_that_reaches_its_limit_fails() {
    let output = simulator(&["run", "--seed", "1", "--seconds", "3600", "--limit", "1"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        printed(&output).contains("is not over after"),
        "{}",
        printed(&output)
    );
}

#[test]
#[ignore = "slow"]
fn one_seed_is_one_run() {
    let twice = simulator(&["meta", "--seed", "7", "--seconds", "6"]);
    assert!(twice.status.success(), "{}", printed(&twice));
}

#[test]
#[ignore = "takes minutes"]
fn one_seed_is_one_run_of_two_locations() {
    let twice = simulator(&["meta", "--seed", "7", "--seconds", "6", "--locations"]);
    assert!(twice.status.success(), "{}", printed(&twice));
}

#[test]
#[ignore = "takes minutes"]
fn two_seeds_are_two_runs() {
    let run = |seed: &str| hash(&simulator(&["run", "--seed", seed, "--seconds", "1", "--quiet"]));
    assert_ne!(run("1"), run("2"));
}

#[test]
#[ignore = "takes minutes"]
fn a_few_seeds_find_nothing_wrong() {
    let bank = simulator(&["bank", "--seeds", "1..7", "--seconds", "8", "--metadata", "disk"]);
    assert!(bank.status.success(), "{}", printed(&bank));
    assert!(
        reported(&bank, " backups restored") > Some(0),
        "{}",
        printed(&bank)
    );
}

/// These seeds draw a handover, a reopening, the series `scaling`, and the series `speculation`. Backups and
/// lifetimes would only take time.
#[test]
#[ignore = "takes minutes"]
fn ordinary_seeds_move_streams_retire_channels_and_have_workers_and_caches() {
    let run = |seed: &str| {
        let run = simulator(&[
            "run",
            "--seed",
            seed,
            "--seconds",
            "8",
            "--backups",
            "false",
            "--lifetimes",
            "false",
            "--quiet",
        ]);
        assert!(run.status.success(), "{}", printed(&run));
        printed(&run)
    };
    let printed = ["8", "18", "31", "69"].map(run).concat();
    for what in [
        "speculative moves",
        "withdrawn offers",
        "retirements",
        "reopenings",
        "workers",
        "cache hits",
    ] {
        // A count of zero is not printed.
        assert!(printed.contains(what), "no {what}: {printed}");
    }
}

#[test]
#[ignore = "takes minutes"]
fn one_seed_is_one_run_with_workers_and_caches() {
    let twice = simulator(&["meta", "--seed", "7", "--seconds", "4", "--series", "scaling"]);
    assert!(twice.status.success(), "{}", printed(&twice));
}

/// The number before `what` in the last line that has it.
fn reported(output: &Output, what: &str) -> Option<u64> {
    let printed = printed(output);
    let (before, _) = printed.rsplit_once(what)?;
    before.rsplit(' ').next()?.parse().ok()
}

#[test]
#[ignore = "takes minutes"]
fn backups_finish_and_are_restored_in_every_kind_of_deployment() {
    for deployment in [
        "--faults crash --class standard",
        "--faults crash --layout zones",
        "--faults crash --layout disks",
        "--faults store-flaky --metadata store",
    ] {
        let args = format!("run --seed 3 --seconds 6 --backups true --quiet {deployment}");
        let run = simulator(&args.split(' ').collect::<Vec<_>>());
        assert!(run.status.success(), "{}", printed(&run));
        // One of them is taken after the last fault.
        assert!(reported(&run, " backups, ") > Some(1), "{}", printed(&run));
    }
}

#[test]
#[ignore = "takes minutes"]
fn one_seed_is_one_run_with_backups_and_a_recovery() {
    let args = [
        "meta",
        "--seed",
        "7",
        "--seconds",
        "3",
        "--faults",
        "none",
        "--layout",
        "zones",
    ];
    let twice = simulator(&[&args[..], &["--backups", "true", "--recover", "true"]].concat());
    assert!(twice.status.success(), "{}", printed(&twice));
}

#[test]
#[ignore = "slow"]
fn the_log_over_three_zones_loses_nothing() {
    let logs = simulator_of_logs(&["--seeds", "1..7"]);
    assert!(logs.status.success(), "{}", printed(&logs));
}

#[test]
fn one_seed_is_one_run_of_the_log() {
    let run = |seed: &str| simulator_of_logs(&["--seed", seed, "--seconds", "5"]);
    let first = run("7");
    assert_eq!(first.stdout, run("7").stdout);
    assert_ne!(hash(&first), hash(&run("8")));
}

fn simulator_of_logs(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_millrace-sim"))
        .arg("log")
        .args(args)
        .output()
        .expect("the simulator")
}

/// One seed is enough: it takes an owner that is cut off, lives on, and is written to.
#[test]
#[ignore = "slow"]
fn a_store_that_replaces_what_stands_there_is_found() {
    let args =
        "bank --seconds 15 --workload many --faults store-lies,hold --class standard --tenants false --seeds";
    let finds = |seed: u64| {
        let seeds = format!("{seed}..{}", seed + 1);
        let bank = simulator(&args.split(' ').chain([seeds.as_str()]).collect::<Vec<_>>());
        bank.status.code() == Some(1) && printed(&bank).contains("not linearizable")
    };
    assert!((21..31).any(finds));
}

/// Three seeds, of which one is enough: it takes every node to have the later release, and one that goes back then.
#[test]
#[ignore = "takes minutes"]
fn a_cluster_is_upgraded_and_its_nodes_cannot_go_back_afterwards() {
    let run = |seed: &str| {
        let faults = ["--faults", "release", "--workload", "plain"];
        let run = simulator(&[&["run", "--seed", seed, "--seconds", "20"][..], &faults].concat());
        assert!(run.status.success(), "{}", printed(&run));
        printed(&run)
    };
    let lines = [
        "not finalised: node",
        "the cluster has version 7",
        "cannot go back to the earlier release",
    ];
    let mut runs = ["1", "2", "3"].into_iter().map(run);
    assert!(runs.any(|run| lines.iter().all(|line| run.contains(line))));
}

/// Two seeds, one for each version that an upgrade begins at.
#[test]
#[ignore = "takes minutes"]
fn an_upgrade_builds_the_stream_index_in_many_steps_with_crashes_between_them() {
    let run = |seed: &str| {
        let args =
            "run --lifetimes true --faults release --class standard --workload plain --seconds 5 --seed";
        let run = simulator(&args.split(' ').chain([seed]).collect::<Vec<_>>());
        assert!(run.status.success(), "{}", printed(&run));
        let printed = printed(&run);
        assert!(printed.contains("of the stream index is complete"), "{printed}");
        printed
    };
    let printed = ["1", "2"].map(run).concat();
    assert!(printed.matches("of the stream index goes on").count() > 4);
    assert!(printed.contains("is killed during a build"));
    assert!(printed.contains("deleting an empty stream"));
}

#[test]
#[ignore = "takes minutes"]
fn one_seed_is_one_run_with_short_lifetimes() {
    let args = "meta --seed 7 --seconds 4 --faults crash --lifetimes true --tenants true";
    let twice = simulator(&args.split(' ').collect::<Vec<_>>());
    assert!(twice.status.success(), "{}", printed(&twice));
}

#[test]
fn one_seed_is_one_run_with_the_metadata_in_the_store() {
    let twice = simulator(&["meta", "--seed", "7", "--seconds", "6", "--metadata", "store"]);
    assert!(twice.status.success(), "{}", printed(&twice));
}

#[test]
fn faults_of_a_cluster_are_refused_for_a_standalone_node() {
    let run = simulator(&[
        "run",
        "--seed",
        "1",
        "--metadata",
        "store",
        "--faults",
        "membership",
    ]);
    assert_eq!(run.status.code(), Some(2), "{}", printed(&run));
    assert!(printed(&run).contains("Membership"), "{}", printed(&run));
}
