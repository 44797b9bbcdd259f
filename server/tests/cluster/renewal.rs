//! The certificates and the authority of a cluster are replaced while its nodes run.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::cell::{PATIENCE, free_ports};
use crate::certificates::{identity, make, spawn, status};

/// Waits until an operator with a certificate from `dir` finds the cluster healthy.
async fn healthy(port: u16, dir: &Path) {
    let deadline = Instant::now() + 2 * PATIENCE;
    loop {
        let seen = status(port, &identity(dir, "operator")).await;
        if seen.status.success() {
            return;
        }
        assert!(Instant::now() < deadline, "not in time: {seen:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_nodes_take_new_certificates_and_a_new_authority_in_both_directions() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let swap = |to: &str| {
        std::os::unix::fs::symlink(to, at("next")).unwrap();
        fs::rename(at("next"), at("current")).unwrap();
    };
    let names = [
        "node-1=localhost",
        "node-2=localhost",
        "node-3=localhost",
        "operator",
    ];
    make(&at("old"), &names);
    make(&at("new"), &names);
    swap("old");
    let ports = free_ports(6);
    let start = |node| spawn(dir.path(), &at("current"), &ports, node);
    let (_first, _second, third) = (start(0), start(1), start(2));
    healthy(ports[0], &at("old")).await;

    swap("new");
    // From now on it knows only the new authority, and its connections in both directions are new.
    drop(third);
    let _third = start(2);
    for node in [2, 1, 0] {
        healthy(ports[node], &at("new")).await;
    }
    let former = status(ports[0], &identity(&at("old"), "operator")).await;
    assert!(!former.status.success(), "{former:?}");
}
