//! Faults within and between the clusters of an account.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use super::{Fault, Faults, Kind};

impl Faults {
    /// Draws faults for a cluster whose nodes have these numbers.
    pub fn within(
        kinds: &[Kind],
        nodes: &[u64],
        from: Duration,
        until: Duration,
        rng: &mut SmallRng,
    ) -> Self {
        let mut faults = Self::draw(kinds, None, nodes.len() as u64, from, until, rng);
        for fault in &mut faults.coming {
            for number in fault.others.iter_mut().chain([&mut fault.node]) {
                *number = nodes[*number as usize - 1];
            }
        }
        faults
    }

    /// Draws network faults between two clusters. Each separates most or all nodes of one from the other.
    pub fn between(clusters: &[Vec<u64>; 2], from: Duration, until: Duration, rng: &mut SmallRng) -> Self {
        let kinds = [Kind::Hold, Kind::Partition, Kind::OneWay, Kind::Lag];
        let mut coming = Vec::new();
        for fault in Self::draw(&kinds, None, 2, from, until, rng).coming {
            let side = fault.node as usize - 1;
            let nodes = clusters[side].iter().filter(|_| rng.random_ratio(5, 6));
            coming.extend(nodes.map(|node| Fault {
                node: *node,
                whom: None,
                others: clusters[1 - side].clone(),
                ..fault.clone()
            }));
        }
        Self::new(coming, until)
    }
}
