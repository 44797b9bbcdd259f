//! The series that tempt a cluster to delete early. [`expiry`](crate::expiry) judges them.

use std::time::Duration;

use rand::Rng;

use super::series::Drawing;
use super::{Faults, Kind};
use crate::schedule::Whom;

impl Drawing<'_> {
    pub(super) fn wrong_clock(&mut self) {
        self.whom = Whom::Leader;
        let (set, deaf, down) = (self.ms(2_000..4_000), self.ms(5_000..8_000), self.ms(300..3_000));
        let unheard = set + self.ms(0..1_500);
        let restarts = unheard + deaf + self.ms(500..2_000);
        let corrected = restarts + down + self.ms(3_000..5_000);
        self.add(Kind::ClockWrong, set, corrected - set);
        // It goes on leading over its own connections, but gets no heartbeats.
        self.add(Kind::ClusterCut, unheard, deaf);
        let kind = [Kind::Crash, Kind::CrashAll][self.rng.random_range(0..2)];
        self.add(kind, restarts, down);
        if self.rng.random() {
            // The wrong clock is one of a bare majority.
            (self.number, self.whom) = (1, Whom::Bystander);
            let lasts = self.ms(3_000..5_000);
            self.add(Kind::Crash, restarts + down + Duration::from_millis(10), lasts);
        }
    }

    pub(super) fn outage(&mut self, nodes: u64) {
        let (after, lasts) = (self.ms(6_000..9_000), self.ms(4_000..9_000));
        self.whom = Whom::Owner;
        match self.rng.random_range(0..6) {
            0 => _ = self.add(Kind::Pause, after, lasts),
            1 => _ = self.add(Kind::PowerLossAll, after, lasts),
            2 => _ = self.add(Kind::CrashAll, after, lasts),
            _ => {
                let first = self.rng.random_range(0..nodes);
                for number in 0..nodes.div_ceil(2) {
                    (self.number, self.whom) = (number as usize, Whom::Node((first + number) % nodes + 1));
                    self.add(Kind::Crash, after, lasts);
                }
            }
        }
    }

    /// Neither fault is an outage: heartbeats arrive, and channels keep their owners.
    pub(super) fn slow_commit(&mut self, nodes: u64) {
        // After four seconds a store would count as unavailable.
        let (after, held) = (self.ms(5_000..7_000), self.ms(3_600..3_900));
        for node in 1..=nodes {
            (self.number, self.whom) = (node as usize, Whom::Node(node));
            self.add(Kind::ChunkHold, after, held);
        }
        // Its replica stands still, so its renewals queue behind one whose commit it does not see.
        (self.number, self.whom) = (0, Whom::Bystander);
        let (between, stalled) = (self.ms(1_000..3_000), self.ms(5_000..7_000));
        self.add(Kind::ClusterCut, after + held + between, stalled);
    }
}

impl Faults {
    pub fn is_paused(&self, node: u64) -> bool {
        self.installed
            .iter()
            .any(|fault| fault.kind == Kind::Pause && fault.node == node)
    }

    /// Whether a fault may now keep requests from reaching the node, or its heartbeats from reaching the leader.
    pub fn may_cut_off(&self, node: u64) -> bool {
        self.installed.iter().any(|fault| match fault.kind {
            Kind::Pause | Kind::HoldClients => fault.node == node,
            Kind::Hold | Kind::Partition | Kind::OneWay | Kind::Lag => true,
            // Heartbeats need only the leader's port.
            Kind::ClusterCut => fault.whom != Some(Whom::Bystander),
            _ => false,
        })
    }
}
