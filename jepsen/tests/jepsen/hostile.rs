//! Short runs of misbehaving clients against one real node.

#![cfg(target_os = "linux")]

use std::time::Duration;

use millrace_jepsen::hostile::{MEMORY_BOUND_MIB, Run};

use crate::live::program;

fn run(dir: &tempfile::TempDir) -> Run {
    Run {
        program: program(),
        dir: dir.path().to_owned(),
        nodes: 1,
        lasts: Duration::from_secs(15),
        // The scripts take minutes without optimization.
        only: ["stall", "flood", "idle", "unread"].map(Into::into).into(),
        rate: 1000,
        memory_bound_mib: MEMORY_BOUND_MIB,
        seed: 7,
        further: Vec::new(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn a_tenant_sees_no_error_beside_clients_that_stall_flood_idle_and_never_read() {
    let dir = tempfile::tempdir().unwrap();
    let report = match run(&dir).run(|phase| println!("{phase}")).await {
        Ok(report) if report.findings.is_empty() => report,
        Ok(report) => panic!("{report}\nfiles in {}", dir.keep().display()),
        Err(error) => panic!("{error:#}\nfiles in {}", dir.keep().display()),
    };
    println!("{report}");
    assert_eq!(report.phases.len(), 5);
    assert!(report.phases.iter().all(|phase| phase.tenant_steps > 0));
    assert!(report.clients.iter().all(|client| client.tally.connections > 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_that_the_tenant_sees_is_a_finding() {
    let dir = tempfile::tempdir().unwrap();
    let limits = dir.path().join("limits.toml");
    std::fs::write(&limits, "[basins.jepsen-basin]\nstreams = 1\n").unwrap();
    let run = Run {
        only: vec!["stall-preface".into()],
        further: vec![format!("--limits={}", limits.display())],
        ..run(&dir)
    };
    let report = run.run(|_| {}).await.unwrap();
    let mut findings = report.findings.iter();
    assert!(
        findings.any(|it| it.starts_with("the tenant saw an error")),
        "{report}"
    );
}
