//! A short live run: three real processes, one of them killed and one paused, and every promise kept.
//!
//! `MILLRACE_BIN` names the program to test; without it, it is the one that was built beside this test, as it is when
//! the whole workspace is tested.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use millrace_jepsen::live::cluster::{Cluster, Plan};
use millrace_jepsen::live::network::Network;
use millrace_jepsen::live::run::{Run, Until};
use millrace_jepsen::nemesis::{Nemesis, Outcome};
use millrace_jepsen::workload::Workload;
use millrace_testkit::wait::{PATIENCE, eventually};
use rand::SeedableRng;
use rand::rngs::SmallRng;

pub(crate) fn program() -> PathBuf {
    if let Some(program) = std::env::var_os("MILLRACE_BIN") {
        return program.into();
    }
    let test = std::env::current_exe().expect("a test knows where it is");
    let built = test
        .parent()
        .and_then(|deps| deps.parent())
        .expect("tests are in target/<profile>/deps");
    let program = built.join("millrace");
    assert!(
        program.is_file(),
        "there is no {}: build it with `cargo build -p millrace-server`, or name one in MILLRACE_BIN",
        program.display()
    );
    program
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_see_one_stream_while_a_node_is_killed_and_one_is_paused() {
    let dir = tempfile::tempdir().unwrap();
    let run = Run {
        plan: Plan {
            program: program(),
            also: None,
            dir: dir.path().to_owned(),
            nodes: 3,
            election_timeout: Duration::from_millis(1000),
            store: None,
            zones: None,
            clocks: false,
            channels: 1,
            further: Vec::new(),
        },
        workloads: vec![Workload::Plain, Workload::Durable],
        nemeses: vec![Nemesis::KillOwner, Nemesis::PauseLeader],
        until: Until::Rounds(2),
        rounds_per_cluster: 2,
        seed: 5,
        pause: Duration::from_millis(10),
        loopback: true,
        keep: true,
        moves: true,
    };
    let report = run.run(|round| println!("{round}")).await;
    let good = report.as_ref().is_ok_and(|report| report.is_good());
    if !good {
        let kept = dir.keep();
        panic!("files in {}: {report:?}", kept.display());
    }
    let report = report.unwrap();
    assert!(
        report.rounds.iter().all(|round| round.fault.state == "installed"),
        "{report}"
    );
    assert!(
        report.rounds.iter().all(|round| round.outcomes["appended"] > 0),
        "{report}"
    );
}

/// One node. Its wall clock can be set if `clocks` is true and libfaketime is installed.
async fn alone(dir: &Path, program: PathBuf, clocks: bool) -> Cluster {
    let plan = Plan {
        program,
        also: None,
        dir: dir.to_owned(),
        nodes: 1,
        election_timeout: Duration::from_millis(1000),
        store: None,
        zones: None,
        clocks,
        channels: 1,
        further: Vec::new(),
    };
    let started = Cluster::start(plan, Network::loopback("a test"), PATIENCE).await;
    started.expect("a node")
}

/// One response is not enough: each server thread caches its `Date` header until the clock passes it again.
async fn wait_for_correct_clock(cluster: &Cluster) {
    let is_correct = async || cluster.ahead_ms(0).await.is_ok_and(|ahead| ahead.abs() < 2000);
    eventually("the clock of the node is correct", is_correct).await;
}

/// Installs the clock fault.
async fn set_clocks(cluster: &mut Cluster) -> Outcome {
    let mut rng = SmallRng::seed_from_u64(3);
    Nemesis::Clock.install(cluster, &mut rng).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn clocks_that_are_set_are_those_that_a_node_goes_by_until_they_are_right_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = alone(dir.path(), program(), true).await;
    assert_eq!(cluster.clocks.obstacle(), None);
    wait_for_correct_clock(&cluster).await;
    let outcome = set_clocks(&mut cluster).await;
    let Outcome::Installed(fault) = outcome else {
        panic!("{outcome:?}");
    };
    assert!(fault.target.contains("node 1 "), "{fault:?}");
    fault.heal(&mut cluster).await.expect("clocks are right again");
    wait_for_correct_clock(&cluster).await;
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn clocks_that_no_process_goes_by_are_no_fault() {
    let dir = tempfile::tempdir().unwrap();
    // As with a program that does not load libraries.
    let script = format!(
        "#!/bin/sh\nunset LD_PRELOAD\nexec '{}' \"$@\"\n",
        program().display()
    );
    let deaf = dir.path().join("deaf");
    std::fs::write(&deaf, script).unwrap();
    std::fs::set_permissions(&deaf, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut cluster = alone(dir.path(), deaf, true).await;
    assert_eq!(cluster.clocks.obstacle(), None);
    let outcome = set_clocks(&mut cluster).await;
    let Outcome::Skipped(why) = &outcome else {
        panic!("nobody follows: {outcome:?}");
    };
    assert!(why.contains("node 1 was set +4000 ms and tells"), "{why}");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_clock_fault_is_skipped_without_libfaketime() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = alone(dir.path(), program(), false).await;
    let obstacle = cluster.clocks.obstacle().expect("the library is not loaded");
    let outcome = set_clocks(&mut cluster).await;
    assert!(
        matches!(&outcome, Outcome::Skipped(why) if why == obstacle),
        "{outcome:?} in spite of this: {obstacle}"
    );
    cluster.kill_all().await;
}
