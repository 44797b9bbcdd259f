//! The wall clock of a node that is alone is set while it runs.

use std::time::Duration;

use tokio::time::sleep;

use crate::cell::{Running, Wire, World, env, stream};
use crate::in_process::segments::{hasty, settled};

/// More than records are kept by default.
const WRONG_MS: i64 = 30 * 24 * 3600 * 1000;
/// Several looks for records that are too old.
const ROUNDS: Duration = Duration::from_secs(2);

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_by_weeks_lets_go_of_nothing() {
    let machine = World::new(0, Wire::default());
    let env = machine.env(env().stores);
    let dir = tempfile::tempdir().unwrap();
    let name = stream("kept");
    let node = Running::start_in(dir.path(), env, hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"kept"]).await.unwrap();
    settled(dir.path()).await;
    for (appended, wrong_ms) in [(2, -WRONG_MS), (3, WRONG_MS)] {
        machine.set_clock(wrong_ms);
        node.append(&name, &[b"kept, too"]).await.unwrap();
        settled(dir.path()).await;
        sleep(ROUNDS).await;
        assert_eq!(node.read_all(&name).await.len(), appended, "{wrong_ms}");
        machine.set_clock(0);
        sleep(ROUNDS).await;
        assert_eq!(
            node.read_all(&name).await.len(),
            appended,
            "{wrong_ms}, and right again"
        );
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn records_from_before_a_late_clock_was_set_outlive_a_restart() {
    let machine = World::new(0, Wire::default());
    let env = machine.env(env().stores);
    let dir = tempfile::tempdir().unwrap();
    let name = stream("young");
    // Its clock stood still while it was off.
    machine.set_clock(-WRONG_MS);
    let node = Running::start_in(dir.path(), env.clone(), hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"young"]).await.unwrap();
    settled(dir.path()).await;
    machine.set_clock(0);
    sleep(ROUNDS).await;
    node.stop().await;
    let node = Running::start_in(dir.path(), env, hasty).await;
    sleep(ROUNDS).await;
    assert_eq!(node.read_all(&name).await.len(), 1);
    node.stop().await;
}
