//! Pins the use of openraft by which voters replace a suspected leader. No timeout of the library ends in these tests.

use super::*;

/// Each member sends over a wire of its own. The first leads.
async fn patient_voters(dir: &Path) -> ([Meta; 3], [Wire; 3]) {
    let wires: [Wire; 3] = Default::default();
    let mut members = Vec::new();
    for (node, wire) in (1..).zip(&wires) {
        let fresh = if node == 1 { Fresh::GroupOfOne } else { Fresh::Join };
        let mut options = options(wire, dir, node, fresh);
        options.timing.election_timeout_min = Duration::from_secs(1800);
        options.timing.election_timeout_max = Duration::from_secs(3600);
        let meta = Meta::open(options).await.unwrap();
        for wire in &wires {
            wire.0.lock().reachable.insert(node, meta.clone());
        }
        members.push(meta);
    }
    for node in [2, 3] {
        let address = format!("member-{node}");
        members[0].add_learner(NodeId(node), &address).await.unwrap();
        eventually("it answers", async || members[0].answers(NodeId(node))).await;
    }
    members[0].change_voters(voters([1, 2, 3])).await.unwrap();
    for wire in &wires[1..] {
        eventually("it has probed the leader", async || {
            wire.0.lock().identified.contains(&1)
        })
        .await;
    }
    (members.try_into().ok().unwrap(), wires)
}

fn suspects(meta: &Meta) -> BTreeSet<NodeId> {
    meta.suspects().borrow().iter().map(|it| it.node).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_replace_a_lost_leader_without_waiting_for_its_lease() {
    let dir = tempfile::tempdir().unwrap();
    let ([first, second, third], wires) = patient_voters(dir.path()).await;
    first.shutdown().await;
    wires.iter().for_each(|wire| drop(wire.cut(1)));
    eventually("another leads", async || leads(&second) || leads(&third)).await;
    eventually("it commits", async || second.propose(noop(1)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_that_lose_the_leader_at_different_times_keep_it() {
    let dir = tempfile::tempdir().unwrap();
    let (members, wires) = patient_voters(dir.path()).await;
    let term = members[0].metrics().term;
    for node in [2, 3] {
        let (voter, wire) = (&members[node as usize - 1], &wires[node as usize - 1]);
        drop((wire.cut(1), wires[0].cut(node)));
        eventually("it has asked for pre-votes", async || {
            wire.0.lock().pre_votes >= 3
        })
        .await;
        assert_eq!(suspects(voter), voters([1]));
        wire.0.lock().reachable.insert(1, members[0].clone());
        wires[0].0.lock().reachable.insert(node, voter.clone());
        let appends = || wires[0].0.lock().appended.get(&node).copied();
        let before = appends();
        eventually("it follows again", async || {
            suspects(voter).is_empty() && appends() > before
        })
        .await;
    }
    assert_eq!(members.each_ref().map(|it| it.metrics().term), [term; 3]);
}
