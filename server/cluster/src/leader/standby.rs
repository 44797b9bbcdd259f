//! Nodes with `channels = 0`. They get channels only while no other node can write them, and give them back with care:
//! one at a time, when every channel is served and the others have room.

use millrace_api::id::{ChannelId, NodeId};
use millrace_metadata::query::{ChannelRecord, NodeRecord};

use super::Term;
use super::placement::{Candidate, Placement};

/// A channel and who has it.
pub(super) struct Held {
    channel: ChannelId,
    /// `None` unless the channel is served.
    server: Option<NodeId>,
    owner: Option<NodeId>,
    load: u64,
}

impl Held {
    pub(super) fn of(record: &ChannelRecord, term: &Term) -> Self {
        let owner = record.owner.map(|owner| owner.node);
        let report = owner.and_then(|node| term.reports.get(&node));
        let mut loads = report.into_iter().flat_map(|report| &report.loads);
        let load = loads.find(|it| it.channel == record.channel.0);
        Self {
            channel: record.channel,
            server: owner.filter(|_| record.activated),
            owner,
            load: load.map_or(0, |it| it.load),
        }
    }
}

/// Whether the node has `channels = 0`.
pub(super) fn is_standby(node: &NodeRecord) -> bool {
    node.duties.is_some_and(|duties| duties.channels == 0)
}

/// Takes the standbys out of the candidates for one class, if another neither lags nor has had trouble writing. Returns the channels
/// that those keep for now.
pub(super) fn set_aside(
    candidates: &mut Vec<Candidate>,
    nodes: &[NodeRecord],
    channels: &[Held],
    channel_load: u64,
) -> Placement {
    let stands_by = |node: NodeId| nodes.iter().any(|it| it.node == node && is_standby(it));
    let sound = candidates
        .iter()
        .filter(|it| !stands_by(it.node) && it.is_preferred());
    let sound: Vec<NodeId> = sound.map(|it| it.node).collect();
    let mut kept = Placement::new();
    if sound.is_empty() {
        return kept;
    }
    let carried = channels
        .iter()
        .filter(|it| it.owner.is_some_and(|owner| sound.contains(&owner)));
    let carried = carried.map(|it| it.load).fold(0, u64::saturating_add);
    let room = channel_load
        .saturating_mul(sound.len() as u64)
        .saturating_sub(carried);
    let one_is_idle = sound
        .iter()
        .any(|node| channels.iter().all(|it| it.owner != Some(*node)));
    let mut may_give = channels.iter().all(|it| it.server.is_some());
    for held in channels {
        let is_kept_here =
            |owner: &NodeId| stands_by(*owner) && candidates.iter().any(|it| it.node == *owner);
        let Some(owner) = held.owner.filter(is_kept_here) else {
            continue;
        };
        if may_give && (one_is_idle || held.load <= room) {
            may_give = false;
        } else {
            kept.entry(owner).or_default().insert(held.channel);
        }
    }
    candidates.retain(|it| !stands_by(it.node));
    kept
}

#[cfg(test)]
mod tests {
    use millrace_api::id::Incarnation;
    use millrace_metadata::query::Duties;

    use super::*;

    const WORKER: u64 = 9;

    fn record(node: u64) -> NodeRecord {
        NodeRecord {
            node: NodeId(node),
            incarnation: Incarnation(1),
            zone: String::new(),
            address: String::new(),
            registered_at_ms: 0,
            expired: false,
            former: Vec::new(),
            frontend: false,
            worker: node == WORKER,
            duties: Some(Duties {
                channels: u32::from(node == WORKER),
                skipped_tasks: 0,
            }),
        }
    }

    fn candidate(node: u64) -> Candidate {
        Candidate {
            node: NodeId(node),
            zone: String::new(),
            avoid: Default::default(),
            could_serve: Default::default(),
            is_lagging: false,
            is_taking_over: false,
        }
    }

    fn held(channel: u32, owner: u64, load: u64) -> Held {
        Held {
            channel: ChannelId(channel),
            server: Some(NodeId(owner)),
            owner: Some(NodeId(owner)),
            load,
        }
    }

    /// The remaining candidates and the channels that standbys keep, if a channel is full at 100.
    fn decide(mut candidates: Vec<Candidate>, channels: &[Held]) -> (Vec<u64>, Vec<u32>) {
        let kept = set_aside(&mut candidates, &[1, 2, WORKER].map(record), channels, 100);
        let left = candidates.iter().map(|it| it.node.0).collect();
        (left, kept.values().flatten().map(|channel| channel.0).collect())
    }

    fn kept(channels: &[Held]) -> Vec<u32> {
        let (left, kept) = decide([1, 2, WORKER].map(candidate).to_vec(), channels);
        assert_eq!(left, [WORKER]);
        kept
    }

    #[test]
    fn standbys_are_candidates_only_if_no_other_node_can_write() {
        assert_eq!(decide(vec![candidate(1), candidate(2)], &[]).0, [1, 2]);
        let mut troubled = candidate(WORKER);
        troubled.avoid.insert(ChannelId(1));
        assert_eq!(decide(vec![candidate(1), troubled], &[]).0, [1, WORKER]);
        let mut lagging = candidate(WORKER);
        lagging.is_lagging = true;
        assert_eq!(decide(vec![candidate(1), lagging], &[]).0, [1, WORKER]);
    }

    #[test]
    fn the_next_channel_is_given_back_when_the_last_is_served() {
        assert_eq!(kept(&[held(1, 1, 0), held(2, 1, 0), held(3, 2, 0)]), [2, 3]);
        let recovering = Held {
            server: None,
            ..held(1, WORKER, 0)
        };
        assert_eq!(kept(&[recovering, held(2, 1, 0), held(3, 2, 0)]), [2, 3]);
        assert_eq!(kept(&[held(1, WORKER, 0), held(2, 1, 0), held(3, 2, 0)]), [3]);
    }

    #[test]
    fn a_worker_gets_its_first_channel_and_then_only_what_it_has_room_for() {
        assert_eq!(kept(&[held(1, 1, 150), held(2, 2, 60)]), [2]);
        assert_eq!(kept(&[held(1, WORKER, 60), held(2, 1, 60), held(3, 2, 40)]), [2]);
    }
}
