//! What the log keeps for members that catch up, and what it does not keep.

use tempfile::TempDir;
use tokio::sync::OwnedMutexGuard;

use super::*;

/// As [`options`] has it.
const KEPT: u64 = 300;

/// A leader whose snapshot for a new learner is held up on its way.
struct Joining {
    wire: Wire,
    leader: Meta,
    joiner: Meta,
    gate: Option<OwnedMutexGuard<()>>,
    /// The snapshot on its way has no later entry.
    sent: u64,
    _dir: TempDir,
}

impl Joining {
    async fn begin(held_log_bytes: u64) -> Self {
        let (dir, wire) = (tempfile::tempdir().unwrap(), Wire::default());
        let mut first = options(&wire, dir.path(), 1, Fresh::GroupOfOne);
        first.held_log_bytes = held_log_bytes;
        let leader = start(&wire, first).await;
        turn_over(&leader).await;
        eventually("the log is purged", async || leader.metrics().purged_index > 0).await;
        let gate = wire.0.lock().snapshot_gate.clone();
        let gate = Some(gate.lock_owned().await);
        let joiner = member(&wire, dir.path(), 2, Fresh::Join).await;
        leader.add_learner(NodeId(2), "member-2").await.unwrap();
        eventually("a snapshot is on its way", async || {
            leader.behind().iter().any(|it| it.gets_snapshot)
        })
        .await;
        Self {
            sent: leader.applied_index(),
            wire,
            leader,
            joiner,
            gate,
            _dir: dir,
        }
    }

    /// Turns the log over, and waits until the leader has decided what to purge of it.
    async fn turn_over(&self) {
        turn_over(&self.leader).await;
        write(&self.leader, 1).await;
        let leader = &self.leader;
        eventually("the leader has looked at its log", async || {
            leader.behind().first().map(|it| it.lag) == leader.lag(NodeId(2))
        })
        .await;
    }

    /// Returns the number of snapshots that it took.
    async fn catch_up(mut self) -> u64 {
        drop(self.gate.take());
        self.wire.0.lock().behind = None;
        let last = self.leader.applied_index();
        eventually("it has caught up", async || self.joiner.applied_index() >= last).await;
        eventually("nothing is kept for it any more", async || {
            self.leader.metrics().purged_index > self.sent && self.leader.behind().is_empty()
        })
        .await;
        let snapshots = self.wire.0.lock().snapshots;
        stop(&self.wire, self.joiner).await;
        stop(&self.wire, self.leader).await;
        snapshots
    }
}

/// Writes until a snapshot is far enough ahead for all earlier entries to be purged.
async fn turn_over(leader: &Meta) {
    let enough = leader.applied_index() + 3 * KEPT;
    while leader.metrics().snapshot_index < enough {
        write(leader, 200).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_is_enough_although_the_log_turns_over_while_it_travels() {
    let joining = Joining::begin(u64::MAX).await;
    joining.turn_over().await;
    assert!(joining.leader.metrics().purged_index <= joining.sent);
    assert_eq!(joining.catch_up().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn beyond_its_size_the_log_is_purged_and_the_leader_says_so() {
    let joining = Joining::begin(1000).await;
    joining.turn_over().await;
    let leader = &joining.leader;
    eventually("the log is purged", async || {
        leader.metrics().purged_index > joining.sent
    })
    .await;
    assert!(leader.behind()[0].is_outrun, "{:?}", leader.behind());
    assert!(joining.catch_up().await >= 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_kept_for_a_member_that_fell_silent_after_its_snapshot() {
    let mut joining = Joining::begin(u64::MAX).await;
    joining.turn_over().await;
    joining.wire.0.lock().behind = Some(2);
    drop(joining.gate.take());
    eventually("the log is purged", async || {
        joining.leader.metrics().purged_index > joining.sent
    })
    .await;
    assert!(joining.catch_up().await >= 2);
}

/// Whether a file below `dir` has these bytes. Files that vanish meanwhile have not.
fn is_on_disk(dir: &Path, bytes: &[u8]) -> bool {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .any(|path| match std::fs::read(&path) {
            Ok(content) => content.windows(bytes.len()).any(|window| window == bytes),
            Err(_) => is_on_disk(&path, bytes),
        })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_leaves_the_disk_of_a_quiet_member() {
    // Without a repetition, so that compression leaves it as it is.
    let secret = "q7Zp2xK9vB4mW8sLd3Yt6Hc1Rn5Jf0Ug";
    let (dir, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    let slow = options(&wire, dir.path(), 1, Fresh::GroupOfOne);
    let mut quick = slow.clone();
    quick.slot = Default::default();
    quick.erase_interval = Duration::ZERO;

    let meta = start(&wire, slow).await;
    let command = millrace_metadata::command::RegisterNode {
        node: NodeId(9),
        incarnation: millrace_api::id::Incarnation(1),
        // Refused for its length, so only the log has it.
        zone: "z".repeat(1000),
        address: secret.into(),
        proves_old_dead: true,
        now_ms: 0,
        replaces: None,
    };
    assert!(matches!(meta.propose(command).await, Err(MetaError::Refused(_))));
    stop(&wire, meta).await;
    assert!(is_on_disk(dir.path(), secret.as_bytes()));

    let meta = start(&wire, quick).await;
    eventually("it is erased", async || {
        !is_on_disk(dir.path(), secret.as_bytes())
    })
    .await;
    write(&meta, 1).await;
    let last = meta.applied_index();
    eventually("the whole log is purged", async || {
        meta.metrics().purged_index == last
    })
    .await;
    stop(&wire, meta).await;
    let meta = member(&wire, dir.path(), 1, Fresh::GroupOfOne).await;
    write(&meta, 1).await;
    assert!(meta.applied_index() > last);
    stop(&wire, meta).await;
}
