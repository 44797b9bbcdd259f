//! Several members in one process, over a transport that hands bytes from one to another.

mod early_election;
mod joining;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{FutureExt, StreamExt};
use millrace_api::id::{BasinId, Incarnation, NodeId};
use millrace_api::name::BasinName;
use millrace_metadata::command::{CreateBasin, CreateMode, PurgeBasin, RegisterNode, SetVersion};
use millrace_metadata::refused::Refused;
use millrace_metadata::version::{VERSION_MAX, Version};
use millrace_raft::error::MetaError;
use millrace_raft::group::{Fresh, Meta, MetaOptions, Role, Timing};
use millrace_raft::network::{Call, Peer, Pieces, Transport, TransportError};
use millrace_testkit::wait::eventually;
use parking_lot::Mutex;

use crate::support::{leads, register};

#[derive(Debug, Clone, Default)]
struct Wire(Arc<Mutex<Members>>);

#[derive(Default)]
struct Members {
    reachable: BTreeMap<u64, Meta>,
    /// Gets no entries of the log, but everything else.
    behind: Option<u64>,
    /// Longer requests are lost.
    request_len_max: Option<usize>,
    /// Requests arrive, and their answers do not.
    loses_answers: bool,
    snapshots: u64,
    /// These count the calls that were answered.
    pre_votes: u64,
    identified: BTreeSet<u64>,
    appended: BTreeMap<u64, u64>,
    /// Snapshots wait on their way while somebody holds it.
    snapshot_gate: Arc<tokio::sync::Mutex<()>>,
}

impl std::fmt::Debug for Members {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.reachable.keys().fmt(f)
    }
}

impl Wire {
    fn to(&self, peer: &Peer) -> Result<Meta, TransportError> {
        let members = self.0.lock();
        members
            .reachable
            .get(&peer.node.0)
            .filter(|_| peer.address != "nowhere")
            .cloned()
            .ok_or(TransportError::Unreachable("cut".into()))
    }

    fn cut(&self, node: u64) -> Option<Meta> {
        self.0.lock().reachable.remove(&node)
    }
}

fn failed(error: MetaError) -> TransportError {
    TransportError::Failed(error.to_string())
}

#[async_trait]
impl Transport for Wire {
    async fn call(
        &self,
        peer: &Peer,
        call: Call,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        assert_eq!(Call::from_number(call as u8), Some(call));
        if call == Call::Append && self.0.lock().behind == Some(peer.node.0) {
            return Err(TransportError::Unreachable("behind".into()));
        }
        if self
            .0
            .lock()
            .request_len_max
            .is_some_and(|max| request.len() > max)
        {
            return Err(TransportError::Unreachable("too long".into()));
        }
        let to = self.to(peer)?;
        match tokio::time::timeout(timeout, to.serve(call, &request)).await {
            Ok(_) if self.0.lock().loses_answers => Err(TransportError::Failed("lost".into())),
            Ok(answer) => {
                let mut members = self.0.lock();
                match call {
                    Call::PreVote => members.pre_votes += 1,
                    Call::Identify => drop(members.identified.insert(peer.node.0)),
                    Call::Append => *members.appended.entry(peer.node.0).or_default() += 1,
                    _ => {}
                }
                answer.map_err(failed)
            }
            Err(_) => Err(TransportError::Failed("time-out".into())),
        }
    }

    async fn send_snapshot(
        &self,
        peer: &Peer,
        opening: Vec<u8>,
        mut pieces: Pieces,
    ) -> Result<Vec<u8>, TransportError> {
        let to = self.to(peer)?;
        let gate = self.0.lock().snapshot_gate.clone();
        drop(gate.lock().await);
        let mut incoming = to.receive_snapshot(&opening).await.map_err(failed)?;
        while let Some(piece) = pieces.next().await {
            let piece = piece.map_err(|error| TransportError::Failed(error.to_string()))?;
            incoming = incoming.accept(piece).await.map_err(failed)?;
        }
        self.0.lock().snapshots += 1;
        incoming.finish().await.map_err(failed)
    }
}

fn options(wire: &Wire, dir: &Path, node: u64, fresh: Fresh) -> MetaOptions {
    let mut options = MetaOptions::new(dir.join(node.to_string()), NodeId(node));
    options.transport = Arc::new(wire.clone());
    options.fresh = fresh;
    options.address = format!("member-{node}");
    options.snapshot_entries = 300;
    options.timing = Timing {
        heartbeat_interval: Duration::from_millis(50),
        election_timeout_min: Duration::from_millis(300),
        election_timeout_max: Duration::from_millis(600),
        propose_timeout: Duration::from_secs(5),
    };
    options
}

/// A member of the release that knows no version but the first.
fn old(wire: &Wire, dir: &Path, node: u64) -> MetaOptions {
    let mut options = options(wire, dir, node, Fresh::Join);
    options.release.version_max = Version::FIRST;
    options
}

async fn start(wire: &Wire, options: MetaOptions) -> Meta {
    let node = options.node.0;
    let meta = Meta::open(options).await.unwrap();
    wire.0.lock().reachable.insert(node, meta.clone());
    meta
}

async fn member(wire: &Wire, dir: &Path, node: u64, fresh: Fresh) -> Meta {
    start(wire, options(wire, dir, node, fresh)).await
}

async fn stop(wire: &Wire, meta: Meta) {
    drop(wire.cut(meta.node().0));
    meta.shutdown().await;
}

fn noop(n: u128) -> PurgeBasin {
    PurgeBasin { basin: BasinId(n) }
}

async fn write(meta: &Meta, count: u128) {
    let all = (0..count).map(|n| meta.propose(noop(n)));
    for written in futures::future::join_all(all).await {
        written.unwrap();
    }
}

fn voters(nodes: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    nodes.into_iter().map(NodeId).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_agree_through_a_snapshot_and_a_lost_leader() {
    let dir = tempfile::tempdir().unwrap();
    let wire = Wire::default();
    let first = member(&wire, dir.path(), 1, Fresh::GroupOfOne).await;
    for _ in 0..10 {
        write(&first, 200).await;
    }
    eventually("the log is purged", async || first.metrics().purged_index > 0).await;

    let second = member(&wire, dir.path(), 2, Fresh::Join).await;
    let third = member(&wire, dir.path(), 3, Fresh::Join).await;
    for node in [2, 3] {
        first
            .add_learner(NodeId(node), &format!("member-{node}"))
            .await
            .unwrap();
        eventually("the learner has caught up", async || {
            first.lag(NodeId(node)).is_some_and(|lag| lag < 10)
        })
        .await;
    }
    assert!(wire.0.lock().snapshots >= 2, "they began with a snapshot");
    first.change_voters(voters([1, 2, 3])).await.unwrap();
    write(&first, 50).await;
    for member in [&second, &third] {
        // What the member before has proposed counts too: which entry a state is of is part of it.
        let index = first.linearize().await.unwrap();
        member.wait_applied(index).await.unwrap();
        assert_eq!(
            member.state().checksum().unwrap(),
            first.state().checksum().unwrap()
        );
        member.propose(noop(1)).await.unwrap();
        assert!(member.linearize().await.unwrap() >= index);
        match member.confirm_leadership().await {
            Err(error @ MetaError::Retry(_)) => assert!(!error.may_have_happened()),
            other => panic!("a follower says that it leads: {other:?}"),
        }
    }

    drop(wire.cut(1));
    first.shutdown().await;
    assert!(matches!(first.propose(noop(1)).await, Err(MetaError::Closed(_))));
    drop(first);
    let lead = |meta: &Meta| meta.metrics().role == Role::Leader;
    eventually("another leads", async || lead(&second) || lead(&third)).await;
    let leader = if lead(&second) { &second } else { &third };
    let written = eventually("the new leader takes a command", async || {
        match leader.propose(noop(1)).await {
            Err(MetaError::Retry(why)) => Err(why),
            written => Ok(written),
        }
    })
    .await;
    written.unwrap();

    let first = member(&wire, dir.path(), 1, Fresh::GroupOfOne).await;
    let index = leader.linearize().await.unwrap();
    first.wait_applied(index).await.unwrap();
    assert_eq!(
        first.state().checksum().unwrap(),
        leader.state().checksum().unwrap()
    );
    assert_ne!(first.metrics().role, Role::Learner);
}

/// Three voters that have applied the same entries. The first leads, and sends over a wire of its own.
async fn three_voters(dir: &Path, wire: &Wire, from_first: &Wire) -> [Meta; 3] {
    let first = start(wire, options(from_first, dir, 1, Fresh::GroupOfOne)).await;
    let second = member(wire, dir, 2, Fresh::Join).await;
    let third = member(wire, dir, 3, Fresh::Join).await;
    for (node, meta) in [(2, &second), (3, &third)] {
        from_first.0.lock().reachable.insert(node, meta.clone());
        let address = format!("member-{node}");
        first.add_learner(NodeId(node), &address).await.unwrap();
        eventually("it answers", async || first.answers(NodeId(node))).await;
    }
    first.change_voters(voters([1, 2, 3])).await.unwrap();
    let agreed = first.linearize().await.unwrap();
    third.wait_applied(agreed).await.unwrap();
    second.wait_applied(agreed).await.unwrap();
    [first, second, third]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_gets_no_answers_lets_the_others_elect_one() {
    let (dir, wire, from_first) = (tempfile::tempdir().unwrap(), Wire::default(), Wire::default());
    let [_first, second, third] = three_voters(dir.path(), &wire, &from_first).await;
    from_first.0.lock().loses_answers = true;
    drop(wire.cut(1));
    eventually("another leads", async || leads(&second) || leads(&third)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_voter_elects_its_last_leader_without_waiting_for_that_ones_lease() {
    let (dir, wire, from_first) = (tempfile::tempdir().unwrap(), Wire::default(), Wire::default());
    let members = three_voters(dir.path(), &wire, &from_first).await;
    from_first.0.lock().reachable.clear();
    for member in members.into_iter().rev() {
        stop(&wire, member).await;
    }
    let mut patient = options(&wire, dir.path(), 2, Fresh::Join);
    patient.timing.election_timeout_max = Duration::from_secs(3600);
    patient.timing.election_timeout_min = Duration::from_secs(1800);
    let _second = start(&wire, patient).await;
    let first = member(&wire, dir.path(), 1, Fresh::GroupOfOne).await;
    eventually("it leads again", async || leads(&first)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_corrects_its_address_although_its_own_replica_has_the_right_one() {
    let (dir, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    let [first, _second, mut third] = three_voters(dir.path(), &wire, &wire).await;
    wire.0.lock().behind = Some(3);
    for address in ["elsewhere", "member-3"] {
        stop(&wire, third).await;
        let mut moved = options(&wire, dir.path(), 3, Fresh::Join);
        moved.address = address.into();
        third = start(&wire, moved).await;
        eventually("the leader has the address", async || {
            first.members().iter().any(|it| it.address == address)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_leaves_it_to_another_to_accept_an_own_address_that_it_cannot_reach() {
    let (dir, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    for member in three_voters(dir.path(), &wire, &wire).await.into_iter().rev() {
        stop(&wire, member).await;
    }
    let mut patient = options(&wire, dir.path(), 2, Fresh::Join);
    patient.timing.election_timeout_max = Duration::from_secs(3600);
    patient.timing.election_timeout_min = Duration::from_secs(1800);
    let second = start(&wire, patient).await;
    let mut moved = options(&wire, dir.path(), 1, Fresh::GroupOfOne);
    moved.address = "nowhere".into();
    let first = start(&wire, moved).await;
    let is_accepted = || first.members().iter().any(|it| it.address == "nowhere");
    eventually("it decides", async || leads(&second) || is_accepted()).await;
    assert!(!is_accepted());
}

/// The first entry of the deposed leader's term is at an index that an idle group never reaches.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_ends_although_the_entries_of_the_leader_that_confirmed_it_are_replaced() {
    let (dir, wire, from_first) = (tempfile::tempdir().unwrap(), Wire::default(), Wire::default());
    let start_first = || start(&wire, options(&from_first, dir.path(), 1, Fresh::GroupOfOne));
    let [mut first, _second, third] = three_voters(dir.path(), &wire, &from_first).await;
    let agreed = first.applied_index();
    drop(from_first.cut(3));
    stop(&wire, third).await;

    // Heartbeats and votes pass, but not this entry, nor those that each later term adds after it.
    from_first.0.lock().request_len_max = Some(500);
    let long = RegisterNode {
        zone: "z".repeat(1000),
        ..register(NodeId(9), Incarnation(1))
    };
    tokio::select! {
        ended = first.propose(long) => panic!("it cannot be committed: {ended:?}"),
        _ = eventually("it is logged", async || first.metrics().last_log_index > agreed) => {}
    }
    for _ in 0..3 {
        stop(&wire, first).await;
        first = start_first().await;
        eventually("it leads again", async || leads(&first)).await;
    }

    let replace = async {
        // Time for the confirmation.
        tokio::time::sleep(Duration::from_millis(200)).await;
        drop(from_first.cut(2));
        member(&wire, dir.path(), 3, Fresh::Join).await
    };
    let (read, _third) = tokio::join!(first.linearize(), replace);
    assert!(read.unwrap() > agreed);
}

/// Whoever is refused looks up why: the state that it looks at must have it.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_told_where_the_state_shows_why() {
    let dir = tempfile::tempdir().unwrap();
    let wire = Wire::default();
    let first = member(&wire, dir.path(), 1, Fresh::GroupOfOne).await;
    let second = member(&wire, dir.path(), 2, Fresh::Join).await;
    first.add_learner(NodeId(2), "member-2").await.unwrap();
    let name = BasinName::new("taken-basin").unwrap();
    let create = |id| CreateBasin {
        name: name.clone(),
        id: BasinId(id),
        config: Default::default(),
        class_name: None,
        location: None,
        mode: CreateMode::CreateOnly { request_key: None },
        now_ms: 1,
    };
    let has_it = |meta: &Meta| meta.state().basin(&name).unwrap().is_some();
    second.propose(noop(1)).await.unwrap();

    wire.0.lock().behind = Some(2);
    first.propose(create(1)).await.unwrap();
    let refused = second.propose(create(2)).await.unwrap_err();
    assert!(!has_it(&second), "it is behind");
    assert!(matches!(refused, MetaError::Retry(_)), "{refused:?}");

    wire.0.lock().behind = None;
    let refused = second.propose(create(2)).await.unwrap_err();
    assert!(
        matches!(refused, MetaError::Refused(Refused::BasinExists(_))),
        "{refused:?}"
    );
    assert!(has_it(&second));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_does_not_know_the_version_takes_nothing_until_it_runs_a_later_release() {
    let dir = tempfile::tempdir().unwrap();
    let wire = Wire::default();
    let first = member(&wire, dir.path(), 1, Fresh::GroupOfOne).await;
    let third = start(&wire, old(&wire, dir.path(), 3)).await;
    first.add_learner(NodeId(3), "member-3").await.unwrap();
    write(&first, 10).await;
    let before = first.linearize().await.unwrap();
    third.wait_applied(before).await.unwrap();

    let version = Version(2);
    first.propose(SetVersion { version }).await.unwrap();
    write(&first, 10).await;
    eventually("it is told", async || third.left_behind().borrow().is_some()).await;
    assert_eq!(
        (third.applied_index(), third.version().unwrap()),
        (before, Version::FIRST)
    );
    assert!(third.failed().now_or_never().is_none(), "it stays up");
    stop(&wire, third).await;

    let third = member(&wire, dir.path(), 3, Fresh::Join).await;
    third
        .wait_applied(first.linearize().await.unwrap())
        .await
        .unwrap();
    assert_eq!(third.version().unwrap(), version);
    stop(&wire, third).await;
    // A message that was on its way to the member can keep its directory locked for a moment.
    eventually("the version is refused", async || {
        match Meta::open(old(&wire, dir.path(), 3)).await {
            Err(MetaError::Unusable(why)) => why.contains("version 2").then_some(()).ok_or(why),
            Err(other) => panic!("{other:?}"),
            Ok(_) => panic!("there is no way back"),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_is_finalised_once_every_member_answers_and_knows_the_version() {
    let dir = tempfile::tempdir().unwrap();
    let wire = Wire::default();
    let first = member(&wire, dir.path(), 1, Fresh::GroupOfOne).await;
    let second = member(&wire, dir.path(), 2, Fresh::Join).await;
    let third = start(&wire, old(&wire, dir.path(), 3)).await;
    for node in [2, 3] {
        first
            .add_learner(NodeId(node), &format!("member-{node}"))
            .await
            .unwrap();
    }
    eventually("the second knows all", async || second.members().len() == 3).await;
    let too_old = second.finalize().await.unwrap_err();
    assert!(
        matches!(&too_old, MetaError::Refused(why) if why.to_string().contains("node 3 runs a release")),
        "{too_old:?}"
    );
    stop(&wire, third).await;
    let silent = second.finalize().await.unwrap_err();
    assert!(
        matches!(&silent, MetaError::Retry(why) if why.contains("node 3")),
        "{silent:?}"
    );
    assert_eq!(first.version().unwrap(), Version::FIRST);

    let third = member(&wire, dir.path(), 3, Fresh::Join).await;
    for member in [&second, &first] {
        assert_eq!(member.finalize().await.unwrap(), VERSION_MAX);
    }
    third
        .wait_applied(first.linearize().await.unwrap())
        .await
        .unwrap();
    assert!(third.upgrade().await.unwrap().to_do().is_empty());

    let _fourth = start(&wire, old(&wire, dir.path(), 4)).await;
    let refused = first.add_learner(NodeId(4), "member-4").await.unwrap_err();
    assert!(refused.to_string().contains("too old"), "{refused:?}");
}
