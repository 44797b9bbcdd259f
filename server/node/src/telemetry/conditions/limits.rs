//! The limits file: whether it can be reloaded, and whether all nodes have the same.

use std::collections::BTreeMap;

use millrace_api::id::NodeId;
use millrace_server_base::lifecycle::condition::{LIMITS_DIFFER, LIMITS_INVALID};

use super::Watch;
use super::tracker::Sighting;

impl Watch {
    pub(super) fn see_limits(&self) -> impl Iterator<Item = Sighting> {
        let digests = self.of.control.as_ref().map(|control| control.observed_limits());
        let invalid = self.of.limits.trouble().map(|why| invalid(&why));
        invalid.into_iter().chain(differ(&digests.unwrap_or_default()))
    }
}

fn invalid(why: &str) -> Sighting {
    // A parser's message has several lines.
    let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
    let why = format!(
        "the limits file is invalid, so the previous limits apply and the next start will fail; correct {why}"
    );
    Sighting::new(&LIMITS_INVALID, why)
}

fn differ(digests: &BTreeMap<NodeId, u64>) -> Option<Sighting> {
    let mut groups: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
    for (node, digest) in digests {
        groups.entry(*digest).or_default().push(*node);
    }
    if groups.len() < 2 {
        return None;
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort();
    let listed = |nodes: &Vec<NodeId>| {
        nodes
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let groups: Vec<_> = groups.iter().map(listed).collect();
    let why = format!(
        "nodes have different limits; give every node the same limits file. Nodes that agree: ({})",
        groups.join("), (")
    );
    Some(Sighting::new(&LIMITS_DIFFER, why))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::super::tracker::Tracker;
    use super::*;

    #[test]
    fn different_limits_are_a_condition_only_if_they_last() {
        let seen = |digests: [u64; 3]| Vec::from_iter(differ(&(1..).map(NodeId).zip(digests).collect()));
        assert!(seen([7, 7, 7]).is_empty());
        assert!(seen([7, 5, 7])[0].why.ends_with("(1, 3), (2)"));

        let (mut tracker, start) = (Tracker::new(false), Instant::now());
        let mut changes = |secs, digests| {
            tracker
                .observe(start + Duration::from_secs(secs), seen(digests))
                .len()
        };
        assert_eq!(
            changes(0, [5, 7, 7]) + changes(120, [5, 5, 7]) + changes(180, [5, 5, 5]),
            0
        );
        assert_eq!(changes(200, [5, 7, 5]) + changes(499, [5, 7, 5]), 0);
        assert_eq!(changes(500, [5, 7, 5]), 1);
        assert!(!tracker.conditions()[0].unready);
    }
}
