//! The wall clock of a node that is alone is set while it runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use millrace_server_base::env::{Ambient, Env};
use tokio::time::sleep;

use crate::in_process::fixture::{Running, stream};
use crate::in_process::segments::{hasty, read_all, settled};

/// More than records are kept by default.
const WRONG_MS: i64 = 30 * 24 * 3600 * 1000;
/// Several looks for records that are too old.
const ROUNDS: Duration = Duration::from_secs(2);

/// A machine whose wall clock is wrong by so many milliseconds.
#[derive(Default)]
struct Machine(AtomicI64);

impl Ambient for Machine {
    fn now_ms(&self) -> u64 {
        let wrong_ms = self.0.load(Ordering::Relaxed);
        Env::system().now_ms().saturating_add_signed(wrong_ms)
    }

    fn boot(&self) -> Duration {
        Env::system().boot()
    }

    fn random_u128(&self) -> u128 {
        Env::system().random_u128()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_by_weeks_lets_go_of_nothing() {
    let machine = Arc::new(Machine::default());
    let env = Env {
        ambient: machine.clone(),
        ..Env::system()
    };
    let dir = tempfile::tempdir().unwrap();
    let name = stream("kept");
    let node = Running::start_in(dir.path(), env, hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"kept"]).await.unwrap();
    settled(dir.path()).await;
    for (appended, wrong_ms) in [(2, -WRONG_MS), (3, WRONG_MS)] {
        machine.0.store(wrong_ms, Ordering::Relaxed);
        node.append(&name, &[b"kept, too"]).await.unwrap();
        settled(dir.path()).await;
        sleep(ROUNDS).await;
        assert_eq!(read_all(&node, &name).await.len(), appended, "{wrong_ms}");
        machine.0.store(0, Ordering::Relaxed);
        sleep(ROUNDS).await;
        assert_eq!(
            read_all(&node, &name).await.len(),
            appended,
            "{wrong_ms}, and right again"
        );
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_from_before_a_late_clock_was_set_outlive_a_restart() {
    let machine = Arc::new(Machine::default());
    let env = Env {
        ambient: machine.clone(),
        ..Env::system()
    };
    let dir = tempfile::tempdir().unwrap();
    let name = stream("young");
    // Its clock stood still while it was off.
    machine.0.store(-WRONG_MS, Ordering::Relaxed);
    let node = Running::start_in(dir.path(), env.clone(), hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"young"]).await.unwrap();
    settled(dir.path()).await;
    machine.0.store(0, Ordering::Relaxed);
    sleep(ROUNDS).await;
    node.stop().await;
    let node = Running::start_in(dir.path(), env, hasty).await;
    sleep(ROUNDS).await;
    assert_eq!(read_all(&node, &name).await.len(), 1);
    node.stop().await;
}
