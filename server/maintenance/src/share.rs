//! Divides background work among the nodes.
//!
//! Each task is divided among the live nodes that run it and are able to: see `runs` and [`Task::needs_channel`].
//!
//! Nodes may disagree for a moment, because one has heard of a third node and another has not. Then some work is done
//! twice or a little later, and nothing worse happens.
//!
//! A node that keeps crashing stays registered, but may never get to its work. So for a while after a restart, the node
//! before it also does its share.

use std::collections::BTreeSet;
use std::iter::successors;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{BasinId, ChannelId, Incarnation, NodeId, StreamId};
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::NodeRecord;
use millrace_raft::reader::StateReader;
use millrace_server_base::config::{Task, Tasks};

/// How long after a restart a node has a stand-in. Its gc begins only after `reader-grace`.
const STAND_IN_MS: u64 = 10 * 60 * 1000;

/// One of several equal parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    index: u64,
    of: u64,
}

/// The nodes that work is divided among, at one moment.
pub struct Crew {
    /// In the order of their numbers.
    living: Vec<NodeRecord>,
    /// Those with an active channel.
    owners: BTreeSet<NodeId>,
}

impl Crew {
    pub fn read(state: &StateReader) -> Result<Self, StoreError> {
        let active = state.channels()?.into_iter().filter(|channel| channel.activated);
        let owners = active.filter_map(|channel| Some(channel.owner?.node));
        Ok(Self::new(state.nodes()?, owners.collect()))
    }

    fn new(mut nodes: Vec<NodeRecord>, owners: BTreeSet<NodeId>) -> Self {
        nodes.retain(|it| !it.expired && !it.frontend);
        nodes.sort_unstable_by_key(|it| it.node);
        Self {
            living: nodes,
            owners,
        }
    }

    /// The processes that may write to the stores.
    pub fn registrations(&self) -> Vec<(NodeId, Incarnation)> {
        self.living.iter().map(|it| (it.node, it.incarnation)).collect()
    }

    /// The node's share of the task, if it has one.
    pub fn share(&self, task: Task, node: NodeId) -> Option<Share> {
        let holders = self.holders(task);
        let index = holders.iter().position(|it| it.node == node)?;
        Some(Share {
            index: index as u64,
            of: holders.len() as u64,
        })
    }

    /// The node's share of a task that needs no channel, and those of the recently restarted nodes that follow it. A wrong
    /// clock can only repeat work, or leave it to its holder.
    pub fn shares_with_stand_ins(&self, task: Task, node: NodeId, now_ms: u64) -> Vec<Share> {
        self.shares_standing_in_for(STAND_IN_MS, task, node, now_ms)
    }

    /// The same for nodes that restarted less than `window_ms` ago.
    pub fn shares_standing_in_for(
        &self,
        window_ms: u64,
        task: Task,
        node: NodeId,
        now_ms: u64,
    ) -> Vec<Share> {
        let holders = self.holders(task);
        let has_restarted = |share: &Share| {
            let holder = holders[share.index as usize];
            !holder.former.is_empty() && holder.registered_at_ms.abs_diff(now_ms) < window_ms
        };
        let own = self.share(task, node);
        // A node that needs a stand-in is none itself.
        let most = if own.as_ref().is_some_and(has_restarted) {
            1
        } else {
            holders.len()
        };
        let shares = successors(own, |share| Some(share.next()).filter(has_restarted));
        shares.take(most).collect()
    }

    fn holders(&self, task: Task) -> Vec<&NodeRecord> {
        let holds = |it: &&NodeRecord| runs(it, task) && self.is_able(task, it.node);
        self.living.iter().filter(holds).collect()
    }

    fn is_able(&self, task: Task, node: NodeId) -> bool {
        !task.needs_channel() || self.owners.contains(&node) || planted(Bug::ShareWithoutChannel)
    }

    /// The tasks that no node has a share of. While no channel is active, those that need one are left out.
    pub fn unassigned(&self) -> Vec<Task> {
        let possible = Task::ALL
            .into_iter()
            .filter(|task| !task.needs_channel() || !self.owners.is_empty());
        possible.filter(|task| self.holders(*task).is_empty()).collect()
    }
}

/// Whether the node's role and its `tasks` setting include the task.
fn runs(node: &NodeRecord, task: Task) -> bool {
    let skipped = node.duties.map_or(0, |duties| duties.skipped_tasks);
    let suits = !node.worker || task.suits_workers() || planted(Bug::SweepsOnWorkers);
    suits && Tasks { skipped }.contains(task)
}

pub fn is_among(stream: StreamId, shares: &[Share]) -> bool {
    shares.iter().any(|share| share.has_stream(stream))
}

/// The ranges of stream ids that the shares cover together, in order and without overlap. See [`Share::streams`].
pub fn ranges(shares: impl Iterator<Item = Share>) -> Vec<(StreamId, Option<StreamId>)> {
    let mut all: Vec<_> = shares.map(Share::streams).collect();
    all.sort_unstable();
    let mut joined: Vec<(StreamId, Option<StreamId>)> = Vec::new();
    for (first, end) in all {
        match joined.last_mut() {
            Some((_, before)) if before.is_none_or(|before| first <= before) => {
                *before = before.zip(end).map(|(before, end)| before.max(end));
            }
            _ => joined.push((first, end)),
        }
    }
    joined
}

impl Share {
    /// See [`Crew::shares_with_stand_ins`].
    pub fn of_task(
        task: Task,
        node: NodeId,
        state: &StateReader,
        now_ms: u64,
    ) -> Result<Vec<Self>, StoreError> {
        Ok(Crew::read(state)?.shares_with_stand_ins(task, node, now_ms))
    }

    #[cfg(test)]
    pub fn part(index: u64, of: u64) -> Self {
        Self { index, of }
    }

    /// The first share follows the last.
    pub fn next(self) -> Self {
        Self {
            index: (self.index + 1) % self.of,
            ..self
        }
    }

    /// The first stream id of the share, and the first one after it; `None` for the last share.
    pub fn streams(self) -> (StreamId, Option<StreamId>) {
        let at = |index: u64| StreamId(u128::MAX / u128::from(self.of) * u128::from(index));
        let end = (self.index + 1 < self.of).then(|| at(self.index + 1));
        (at(self.index), end)
    }

    pub fn has_stream(self, stream: StreamId) -> bool {
        let (first, end) = self.streams();
        first <= stream && end.is_none_or(|end| stream < end)
    }

    pub fn has_basin(self, basin: BasinId) -> bool {
        // Ids are random.
        basin.0 % u128::from(self.of) == u128::from(self.index)
    }

    pub fn has_channel(self, channel: ChannelId) -> bool {
        u64::from(channel.0) % self.of == self.index
    }

    /// Whether it includes the work that any node could do.
    pub fn is_first(self) -> bool {
        self.index == 0
    }

    pub fn has_object(self, object: SegmentObjectId) -> bool {
        (u64::from(object.channel.0) + object.seq.0) % self.of == self.index
    }
}

#[cfg(test)]
mod tests {
    use millrace_metadata::query::Duties;

    use super::*;

    fn node(node: u64) -> NodeRecord {
        NodeRecord {
            node: NodeId(node),
            incarnation: Incarnation(1),
            zone: String::new(),
            address: String::new(),
            registered_at_ms: 0,
            expired: false,
            former: Vec::new(),
            frontend: false,
            worker: false,
            duties: None,
        }
    }

    fn running(number: u64, tasks: &[Task]) -> NodeRecord {
        let duties = Some(Duties {
            channels: 1,
            skipped_tasks: Tasks::only(tasks).skipped,
        });
        NodeRecord {
            duties,
            ..node(number)
        }
    }

    fn crew(nodes: &[NodeRecord], owners: &[u64]) -> Crew {
        Crew::new(nodes.to_vec(), owners.iter().copied().map(NodeId).collect())
    }

    /// The nodes with a share. Fails unless their shares cover every stream.
    #[track_caller]
    fn holders(crew: &Crew, task: Task) -> Vec<u64> {
        let shares = |node: &u64| crew.share(task, NodeId(*node));
        let holders: Vec<u64> = (1..10).filter(|node| shares(node).is_some()).collect();
        assert_eq!(ranges(holders.iter().filter_map(shares)), [(StreamId(0), None)]);
        holders
    }

    #[test]
    fn nodes_that_cannot_do_a_task_leave_no_share_undone() {
        let nodes = [
            node(1),
            node(2),
            running(3, &[Task::Sweep]),
            NodeRecord {
                expired: true,
                ..node(4)
            },
            NodeRecord {
                frontend: true,
                ..node(5)
            },
            NodeRecord {
                worker: true,
                ..node(6)
            },
        ];
        // Node 2 is drained.
        let crew = crew(&nodes, &[1, 3, 6]);
        assert_eq!(holders(&crew, Task::Retention), [1, 2, 6]);
        assert_eq!(holders(&crew, Task::Manifests), [1, 6]);
        assert_eq!(holders(&crew, Task::Shortening), [1, 6]);
        assert_eq!(holders(&crew, Task::Sweep), [1, 2, 3]);
        assert!(crew.unassigned().is_empty());
    }

    #[test]
    fn a_task_is_unassigned_if_no_node_both_runs_it_and_is_able_to() {
        let others = [
            Task::Retention,
            Task::Deletion,
            Task::Shortening,
            Task::Gc,
            Task::Repair,
        ];
        let worker = NodeRecord {
            worker: true,
            ..running(2, &others)
        };
        let nodes = [running(1, &[Task::Manifests]), worker];
        assert_eq!(crew(&nodes, &[2]).unassigned(), [Task::Manifests, Task::Sweep]);
        assert_eq!(crew(&nodes, &[]).unassigned(), [Task::Sweep]);
    }

    #[test]
    fn the_shares_of_restarted_nodes_are_also_done_by_the_node_before_them() {
        let restarted = |number, registered_at_ms| NodeRecord {
            former: vec![Incarnation(2)],
            registered_at_ms,
            ..node(number)
        };
        let nodes = [
            restarted(1, STAND_IN_MS),
            restarted(2, 0),
            node(3),
            restarted(4, STAND_IN_MS),
        ];
        let crew = crew(&nodes, &[]);
        let indexes = |now_ms| {
            [1, 2, 3, 4, 5].map(|node| {
                let shares = crew.shares_with_stand_ins(Task::Gc, NodeId(node), now_ms);
                Vec::from_iter(shares.iter().map(|it| it.index))
            })
        };
        assert_eq!(
            indexes(STAND_IN_MS),
            [vec![0], vec![1], vec![2, 3, 0], vec![3], vec![]]
        );
        assert_eq!(
            indexes(2 * STAND_IN_MS),
            [vec![0], vec![1], vec![2], vec![3], vec![]]
        );
    }

    #[test]
    fn overlapping_shares_are_walked_once() {
        let (half, last) = (Share::part(0, 2), Share::part(4, 5));
        let shares = [last, Share::part(1, 5), half, half];
        assert_eq!(ranges(shares.into_iter()), [half.streams(), last.streams()]);
    }

    #[test]
    fn every_stream_is_in_one_share() {
        for of in 1..6 {
            let shares: Vec<_> = (0..of).map(|index| Share { index, of }).collect();
            let edges = shares.iter().flat_map(|share| {
                let (first, end) = share.streams();
                [
                    first.0,
                    first.0 + 1,
                    first.0.wrapping_sub(1),
                    end.map_or(u128::MAX, |end| end.0),
                ]
            });
            for stream in edges.chain([0, u128::MAX]) {
                let holders = shares.iter().filter(|share| share.has_stream(StreamId(stream)));
                assert_eq!(holders.count(), 1, "{stream:x} of {of}");
            }
        }
    }
}
