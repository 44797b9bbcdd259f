//! Knows the states of the nodes, and takes channels away from one that sends heartbeats but cannot serve them.
//!
//! - It loses them only if another node is better. Otherwise it keeps them, and is the last to get more.
//! - If it does not release them, it gets no lease any more and expires. A stalled replica may not know what it owns.
//! - A node that has lost channels is the last to get any for a while after its handicap has ended. The time doubles
//!   whenever that happens again, so that channels do not go back and forth.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, NodeId};
use millrace_server_base::lifecycle::fitness::{Fitness, NodeState, Rank};
use millrace_server_channel::peer::pb::{Handicap, Sidelined};
use tokio::time::Instant;

use super::placement::Candidate;

/// Time for a node to release its channels.
const RELEASE_WITHIN: Duration = Duration::from_secs(15);
/// The first wait after a handicap.
const WAIT: Duration = Duration::from_secs(30);
/// The same after failing flushes. Nothing shows whether they would still fail on a node without channels.
const FLUSH_WAIT: Duration = Duration::from_secs(300);
/// The longest wait. Earlier ones are forgotten after as long again.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// What a live node said in its last heartbeat, or nothing if that is not recent.
pub struct Said<'a> {
    pub node: NodeId,
    pub votes: bool,
    pub states: &'a [NodeState],
    pub handicap: Handicap,
    pub unreachable: &'a [u64],
}

/// What one leader knows of handicaps.
#[derive(Default)]
pub struct Sidelines {
    said: BTreeMap<NodeId, Vec<NodeState>>,
    present: BTreeMap<NodeId, Handicap>,
    /// Nodes with a handicap that some other node is better than.
    outdone: BTreeSet<NodeId>,
    /// Those of them that still own channels.
    holding: BTreeSet<NodeId>,
    waits: BTreeMap<NodeId, Wait>,
    /// Nodes that own channels which they are to release, and until when they have time for that.
    release_by: BTreeMap<NodeId, Instant>,
}

/// Of a node that has lost channels.
struct Wait {
    handicap: Handicap,
    length: Duration,
    until: Instant,
    /// The handicap has ended since it last lost channels.
    has_recovered: bool,
}

impl Sidelines {
    /// A node is unreachable if most of the other voters say so.
    pub fn hear(&mut self, all: &[Said<'_>], now: Instant) {
        let handicap = |said: &Said<'_>| {
            let judges = || all.iter().filter(|it| it.votes && it.node != said.node);
            let failed = judges().filter(|it| it.unreachable.contains(&said.node.0));
            match said.handicap {
                _ if 2 * failed.count() > judges().count() && !planted(Bug::UnreachableKeeps) => {
                    Some((said.node, Handicap::Unreachable))
                }
                Handicap::None => None,
                own => Some((said.node, own)),
            }
        };
        self.present = all.iter().filter_map(handicap).collect();
        self.said = all.iter().map(|it| (it.node, it.states.to_vec())).collect();
        self.outdone.clear();
        self.holding.clear();
        self.waits.retain(|node, wait| {
            if !self.present.contains_key(node) {
                wait.has_recovered = true;
            } else if !wait.has_recovered {
                wait.until = now + wait.length;
            }
            now < wait.until + WAIT_MAX
        });
    }

    /// A node that has expired or never registered counts as starting.
    pub fn states(&self, node: NodeId, now: Instant) -> Vec<NodeState> {
        let mut states = self.said.get(&node).cloned().unwrap_or(vec![NodeState::Starting]);
        match self.present.get(&node) {
            Some(Handicap::Unreachable) => {
                // The probes have failed. If they do for all nodes, each still serves its own clients.
                states.retain(|it| *it != NodeState::Unprobed);
                states.push(NodeState::Unreachable);
            }
            Some(Handicap::ReplicaStalled) => states.push(NodeState::ReplicaStalled),
            Some(Handicap::FlushFailing) => states.push(NodeState::FlushFailing),
            Some(Handicap::None) | None => {
                states.extend(self.waits_for(node, now).map(|_| NodeState::Recovering));
            }
        }
        states
    }

    pub fn fitness(&self, node: NodeId, now: Instant) -> Fitness {
        Fitness::of(&self.states(node, now))
    }

    /// Removes or demotes candidates for the channels of one class, which are given with their owners.
    pub fn apply(
        &mut self,
        candidates: &mut Vec<Candidate>,
        channels: &[(ChannelId, Option<NodeId>)],
        now: Instant,
    ) {
        if channels.is_empty() {
            return;
        }
        let rank = |node| self.fitness(node, now).channels;
        let is_better = |other: &Candidate, node: NodeId, than: Handicap| {
            let waits_for = self.waits_for(other.node, now);
            let may_fail_alike = than == Handicap::FlushFailing && waits_for == Some(than);
            other.avoid.is_empty() && rank(node).gives_way_to(rank(other.node)) && !may_fail_alike
        };
        let mut outdone = self.present.clone();
        outdone.retain(|node, handicap| candidates.iter().any(|other| is_better(other, *node, *handicap)));
        candidates.retain(|it| !outdone.contains_key(&it.node));
        for (node, handicap) in outdone {
            self.outdone.insert(node);
            if channels.iter().any(|(_, owner)| *owner == Some(node)) {
                self.begin_wait(node, handicap, now);
                self.holding.insert(node);
            }
        }
        for it in candidates {
            let rank = self.fitness(it.node, now).channels;
            for (channel, _) in channels {
                if rank < Rank::Fit && it.avoid.insert(*channel) && rank == Rank::SecondChoice {
                    it.could_serve.insert(*channel);
                }
            }
        }
    }

    /// To be called after [`apply`](Self::apply) for all classes. `owns` tells whether a node has any channel.
    pub fn watch_releases(&mut self, owns: impl Fn(NodeId) -> bool, now: Instant) {
        // A node without a lease is not heard, so its handicap is not seen any more.
        let holding = &self.holding;
        self.release_by
            .retain(|node, by| holding.contains(node) || (*by <= now && owns(*node)));
        for node in holding {
            self.release_by.entry(*node).or_insert(now + RELEASE_WITHIN);
        }
    }

    /// Whether the node's lease is to run out.
    pub fn is_overdue(&self, node: NodeId, now: Instant) -> bool {
        self.release_by.get(&node).is_some_and(|by| *by <= now)
    }

    fn begin_wait(&mut self, node: NodeId, handicap: Handicap, now: Instant) {
        let first = match handicap {
            Handicap::FlushFailing => FLUSH_WAIT,
            _ => WAIT,
        };
        let length = match self.waits.get(&node) {
            Some(last) if !last.has_recovered => return,
            Some(last) => (2 * last.length).clamp(first, WAIT_MAX),
            None => first,
        };
        tracing::warn!(%node, handicap = handicap.as_str_name(), "the node cannot serve its channels; moving them to other nodes");
        let wait = Wait {
            handicap,
            length,
            until: now + length,
            has_recovered: false,
        };
        self.waits.insert(node, wait);
    }

    fn waits_for(&self, node: NodeId, now: Instant) -> Option<Handicap> {
        let wait = self.waits.get(&node).filter(|wait| now < wait.until)?;
        Some(wait.handicap)
    }

    /// What the node is told.
    pub fn of(&self, node: NodeId, now: Instant) -> Option<Sidelined> {
        let present = self.present.get(&node).copied();
        Some(Sidelined {
            handicap: present.or(self.waits_for(node, now))?.into(),
            is_past: present.is_none(),
            is_last_resort: present.is_some() && !self.outdone.contains(&node),
        })
    }
}

#[cfg(test)]
mod tests {
    use Handicap::{FlushFailing, ReplicaStalled};

    use super::*;
    use crate::leader::placement::{Placement, place};

    const FINE: Handicap = Handicap::None;

    fn candidate(node: u64) -> Candidate {
        Candidate {
            node: NodeId(node),
            zone: String::new(),
            avoid: BTreeSet::new(),
            could_serve: BTreeSet::new(),
            is_lagging: false,
            is_taking_over: false,
        }
    }

    /// Three voters and one channel, which node 1 has at first.
    struct Cell {
        sidelines: Sidelines,
        /// What each node knows by itself.
        states: [&'static [NodeState]; 3],
        owner: u64,
        now: Instant,
    }

    impl Cell {
        fn new() -> Self {
            Self {
                sidelines: Sidelines::default(),
                states: [&[]; 3],
                owner: 1,
                now: Instant::now(),
            }
        }

        /// One second, in which each node says this. Returns the owner afterwards.
        fn step(&mut self, said: [(Handicap, &[u64]); 3]) -> u64 {
            self.now += Duration::from_secs(1);
            let all = (1..).zip(said).map(|(node, (handicap, unreachable))| Said {
                node: NodeId(node),
                votes: true,
                states: self.states[node as usize - 1],
                handicap,
                unreachable,
            });
            self.sidelines.hear(&all.collect::<Vec<_>>(), self.now);
            for owner in [Some(NodeId(self.owner)), None] {
                let (mut candidates, channels) = ([1, 2, 3].map(candidate).into(), [(ChannelId(1), owner)]);
                self.sidelines.apply(&mut candidates, &channels, self.now);
                let placed = place(&candidates, &channels, &Placement::new(), usize::MAX);
                if let Some((node, _)) = placed.iter().find(|(_, channels)| !channels.is_empty()) {
                    self.owner = node.0;
                    return node.0;
                }
            }
            panic!("the channel has no owner");
        }
    }

    #[test]
    fn a_node_is_unreachable_if_most_other_voters_say_so() {
        let mut cell = Cell::new();
        assert_eq!(cell.step([(FINE, &[]), (FINE, &[1, 3]), (FINE, &[])]), 1);
        assert_eq!(cell.step([(FINE, &[]), (FINE, &[1]), (FINE, &[1])]), 2);
        let told = cell.sidelines.of(NodeId(1), cell.now).unwrap();
        assert_eq!(
            (told.handicap(), told.is_last_resort),
            (Handicap::Unreachable, false)
        );
    }

    #[test]
    fn a_node_in_a_crash_loop_comes_after_fit_ones_and_before_unreachable_ones() {
        let mut cell = Cell::new();
        cell.states = [&[NodeState::CrashLoop], &[NodeState::CrashLoop], &[]];
        assert_eq!(cell.step([(FINE, &[]); 3]), 3);
        assert_eq!(cell.step([(FINE, &[3]), (FINE, &[3]), (FINE, &[])]), 1);
    }

    #[test]
    fn every_node_that_can_serve_a_channel_comes_before_one_that_cannot_write_it() {
        for states in [&[][..], &[NodeState::Recovering], &[NodeState::CrashLoop]] {
            for (is_lagging, avoid) in [(false, None), (true, None), (true, Some(ChannelId(2)))] {
                let mut cell = Cell::new();
                cell.states = [states; 3];
                cell.step([(FINE, &[]); 3]);
                let mut nodes = vec![candidate(1), candidate(2)];
                nodes[0].avoid.insert(ChannelId(1));
                nodes[1].avoid.extend(avoid);
                nodes[1].is_lagging = is_lagging;
                let channels = [(ChannelId(1), None), (ChannelId(2), Some(NodeId(2)))];
                cell.sidelines.apply(&mut nodes, &channels, cell.now);
                let placed = place(&nodes, &channels, &Placement::new(), usize::MAX);
                assert!(
                    placed[&NodeId(2)].contains(&ChannelId(1)),
                    "{states:?}: {nodes:?}"
                );
            }
        }
    }

    #[test]
    fn an_unprobed_node_is_unfit_until_the_voters_have_given_up_on_it() {
        let mut cell = Cell::new();
        cell.states = [&[], &[NodeState::Unprobed], &[]];
        let mut rank_after = |unreachable: &[u64]| {
            cell.step([(FINE, unreachable), (FINE, &[]), (FINE, unreachable)]);
            cell.sidelines.fitness(NodeId(2), cell.now).channels
        };
        assert_eq!(rank_after(&[]), Rank::Unfit);
        assert_eq!(rank_after(&[2]), Rank::LastResort);
    }

    #[test]
    fn a_node_keeps_its_channels_if_no_other_is_better() {
        let mut cell = Cell::new();
        assert_eq!(cell.step([(FINE, &[2, 3]), (FINE, &[1, 3]), (FINE, &[1, 2])]), 1);
        assert!(cell.sidelines.of(NodeId(1), cell.now).unwrap().is_last_resort);
        assert_eq!(cell.step([(ReplicaStalled, &[]); 3]), 1);
    }

    #[test]
    fn a_node_that_has_recovered_waits_but_is_better_than_one_that_has_not() {
        let mut cell = Cell::new();
        let stalled = (ReplicaStalled, &[][..]);
        assert_eq!(cell.step([stalled, (FINE, &[]), (FINE, &[])]), 2);
        assert_eq!(cell.step([(FINE, &[]), stalled, (FINE, &[])]), 3);
        assert!(cell.sidelines.of(NodeId(1), cell.now).unwrap().is_past);
        assert_eq!(cell.step([(FINE, &[]), stalled, stalled]), 1);
    }

    #[test]
    fn flushes_that_fail_on_every_node_move_a_channel_ever_more_rarely() {
        let (mut cell, mut owned_for, mut moves) = (Cell::new(), 0, Vec::new());
        for second in 0..4 * 3600 {
            let mut said = [(FINE, &[][..]); 3];
            let before = cell.owner;
            if owned_for >= 60 {
                said[before as usize - 1].0 = FlushFailing;
            }
            owned_for += 1;
            if cell.step(said) != before {
                owned_for = 0;
                moves.push(second);
            }
        }
        let in_last_hour = moves.iter().filter(|second| **second >= 3 * 3600).count();
        assert!((1..=3).contains(&in_last_hour), "{moves:?}");
    }

    #[test]
    fn a_node_that_does_not_release_its_channels_gets_no_lease_until_it_has_none() {
        let (mut cell, node) = (Cell::new(), NodeId(1));
        for second in 0..=RELEASE_WITHIN.as_secs() {
            assert!(!cell.sidelines.is_overdue(node, cell.now), "after {second} s");
            cell.owner = 1;
            cell.step([(ReplicaStalled, &[]), (FINE, &[]), (FINE, &[])]);
            cell.sidelines.watch_releases(|_| true, cell.now);
        }
        cell.step([(FINE, &[]); 3]);
        for owns in [true, false] {
            cell.sidelines.watch_releases(|_| owns, cell.now);
            assert_eq!(cell.sidelines.is_overdue(node, cell.now), owns);
        }
    }
}
