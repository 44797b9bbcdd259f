//! The one rule for whether a node is fit for a role.
//!
//! The leader applies it when it assigns channels, chooses a successor, or finds that it should not lead. `/readyz` applies
//! it through the [conditions](super::condition).

use millrace_api::bug::{Bug, planted};

use self::Rank::{Fit, LastResort, SecondChoice, Unfit};

/// What can keep a node from a role. A node can be in several states.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// To the leader, this is any node that sends no heartbeats.
    Starting,
    Stopping,
    Drained,
    /// No voter has reached its forward port since it started.
    Unprobed,
    /// Most other voters have failed to reach its forward port for a while.
    Unreachable,
    ReplicaStalled,
    FlushFailing,
    /// It lost channels in one of the last three states a short time ago.
    Recovering,
    CrashLoop,
}

/// From worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Unfit,
    /// It has the role only while no node has a higher rank.
    LastResort,
    /// Fit nodes get the role first.
    SecondChoice,
    Fit,
}

/// A node's rank for each role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fitness {
    pub leader: Rank,
    pub channels: Rank,
    pub clients: Rank,
}

impl NodeState {
    pub const fn fitness(self) -> Fitness {
        let (leader, channels, clients) = match self {
            Self::Starting | Self::Stopping => (Unfit, Unfit, Unfit),
            Self::Drained => (LastResort, Unfit, Fit),
            Self::Unprobed => (SecondChoice, Unfit, Fit),
            Self::Unreachable => (SecondChoice, LastResort, LastResort),
            Self::ReplicaStalled => (LastResort, LastResort, LastResort),
            Self::FlushFailing => (Fit, LastResort, Fit),
            Self::Recovering => (Fit, SecondChoice, Fit),
            // It keeps its clients, because it serves between the crashes, and another node may fail too.
            Self::CrashLoop => (LastResort, SecondChoice, Fit),
        };
        Fitness {
            leader,
            channels,
            clients,
        }
    }

    fn is_ignored(self) -> bool {
        match self {
            Self::Unprobed => planted(Bug::UnprobedOwns),
            Self::CrashLoop => planted(Bug::CrashLoopOwns),
            _ => false,
        }
    }
}

impl Fitness {
    /// The lowest rank that one of the states has, for each role.
    pub fn of(states: &[NodeState]) -> Self {
        let lowest = |rank: fn(Self) -> Rank| {
            let states = states.iter().filter(|state| !state.is_ignored());
            states.map(|state| rank(state.fitness())).min().unwrap_or(Fit)
        };
        Self {
            leader: lowest(|it| it.leader),
            channels: lowest(|it| it.channels),
            clients: lowest(|it| it.clients),
        }
    }
}

impl Rank {
    /// Whether a node of this rank must leave its role to one of the `other` rank.
    pub fn gives_way_to(self, other: Self) -> bool {
        self <= LastResort && other > self
    }
}
