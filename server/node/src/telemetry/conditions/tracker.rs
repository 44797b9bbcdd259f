//! Makes conditions, which begin and end, out of what is seen again and again. It knows no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_server_base::lifecycle::condition::{Condition, Rule, Unready};
use tokio::time::Instant;

/// Something that is not as it should be at this moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sighting {
    pub rule: &'static Rule,
    /// Which of several zones, nodes or disks; 0 if there is only one.
    pub of: u64,
    /// How much of it there is. As long as it gets less, the condition does not begin.
    pub amount: u64,
    /// For people.
    pub why: String,
    /// No other node would do better, so this one stays ready.
    pub is_last_resort: bool,
}

impl Sighting {
    pub fn new(rule: &'static Rule, why: impl Into<String>) -> Self {
        Self {
            rule,
            of: 0,
            amount: 0,
            why: why.into(),
            is_last_resort: false,
        }
    }

    pub fn of(self, of: u64) -> Self {
        Self { of, ..self }
    }
}

/// What is worth a line in the log.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    Began {
        rule: &'static Rule,
        why: String,
    },
    Ended {
        rule: &'static Rule,
        why: String,
        /// Since it was first seen.
        lasted: Duration,
    },
}

/// What was seen so far, for one node.
pub struct Tracker {
    alone: bool,
    seen: BTreeMap<(&'static str, u64), Seen>,
}

struct Seen {
    sighting: Sighting,
    since: Instant,
    holds: bool,
}

impl Tracker {
    /// `alone`: there is no other node that could do better.
    pub fn new(alone: bool) -> Self {
        Self {
            alone,
            seen: BTreeMap::new(),
        }
    }

    /// Takes everything that is seen `now`. What is not among it has ended.
    pub fn observe(&mut self, now: Instant, sightings: Vec<Sighting>) -> Vec<Change> {
        let mut before = std::mem::take(&mut self.seen);
        let mut changes = Vec::new();
        for sighting in sightings {
            let key = (sighting.rule.name, sighting.of);
            let known = before.remove(&key);
            let gets_less = |known: &Seen| sighting.amount < known.sighting.amount;
            let since = match &known {
                Some(known) if !gets_less(known) => known.since,
                _ => now,
            };
            let holds = now.duration_since(since) >= sighting.rule.after;
            match known {
                Some(known) if known.holds => changes.extend((!holds).then(|| known.ended(now))),
                _ => changes.extend(holds.then(|| Change::Began {
                    rule: sighting.rule,
                    why: sighting.why.clone(),
                })),
            }
            let seen = Seen {
                sighting,
                since,
                holds,
            };
            self.seen.insert(key, seen);
        }
        let gone = before.into_values().filter(|seen| seen.holds);
        changes.extend(gone.map(|seen| seen.ended(now)));
        changes
    }

    /// Everything that was seen last, the gravest first.
    pub fn conditions(&self) -> Vec<Condition> {
        let mut conditions: Vec<_> = self.seen.values().map(|seen| self.condition(seen)).collect();
        conditions.sort_by_key(|condition| condition.rule.level);
        conditions
    }

    fn condition(&self, seen: &Seen) -> Condition {
        let rule = seen.sighting.rule;
        Condition {
            rule,
            why: seen.sighting.why.clone(),
            holds: seen.holds,
            unready: match rule.unready {
                Unready::Never => false,
                Unready::Alone => self.alone,
                Unready::Always => !seen.sighting.is_last_resort,
            },
        }
    }
}

impl Seen {
    fn ended(self, now: Instant) -> Change {
        Change::Ended {
            rule: self.sighting.rule,
            why: self.sighting.why,
            lasted: now.duration_since(self.since),
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_server_base::lifecycle::condition::{
        DISK_LOW, NO_LEASE, STORE_REFUSES, ZONE_FOREIGN, ZONE_LACKS,
    };

    use super::*;

    fn began(rule: &'static Rule, why: &str) -> Change {
        let why = why.to_owned();
        Change::Began { rule, why }
    }

    fn ended(rule: &'static Rule, why: &str, lasted: u64) -> Change {
        Change::Ended {
            rule,
            why: why.to_owned(),
            lasted: Duration::from_secs(lasted),
        }
    }

    /// A tracker, and a clock that tests turn.
    struct Watched {
        tracker: Tracker,
        start: Instant,
    }

    impl Watched {
        fn new() -> Self {
            Self {
                tracker: Tracker::new(false),
                start: Instant::now(),
            }
        }

        fn at(&mut self, secs: u64, sightings: &[Sighting]) -> Vec<Change> {
            let now = self.start + Duration::from_secs(secs);
            self.tracker.observe(now, sightings.to_vec())
        }

        fn holding(&self) -> Vec<&'static str> {
            let conditions = self.tracker.conditions();
            let holding = conditions.iter().filter(|condition| condition.holds);
            holding.map(|condition| condition.rule.name).collect()
        }
    }

    #[test]
    fn a_condition_begins_when_it_has_lasted_and_is_told_once_at_each_end() {
        let mut node = Watched::new();
        let lost = |why: &str| [Sighting::new(&NO_LEASE, why)];
        assert_eq!(node.at(0, &lost("nobody leads")), []);
        assert_eq!(node.at(9, &lost("nobody leads")), []);
        assert!(node.holding().is_empty());
        assert_eq!(node.tracker.conditions().len(), 1, "it is seen all the same");
        assert_eq!(
            node.at(10, &lost("node 1 leads")),
            [began(&NO_LEASE, "node 1 leads")]
        );
        assert_eq!(node.holding(), ["no_lease"]);
        assert_eq!(
            node.at(11, &lost("nobody leads")),
            [],
            "another reason is no news"
        );
        assert_eq!(node.at(30, &[]), [ended(&NO_LEASE, "nobody leads", 30)]);
        assert_eq!(node.at(31, &[]), []);
        assert!(node.tracker.conditions().is_empty());
    }

    #[test]
    fn what_passes_in_time_is_never_told() {
        let mut node = Watched::new();
        let lost = [Sighting::new(&NO_LEASE, "")];
        for second in 0..100 {
            let seen: &[Sighting] = if second % 10 == 9 { &[] } else { &lost };
            assert_eq!(node.at(second, seen), []);
        }
    }

    #[test]
    fn each_of_several_has_a_condition_of_its_own() {
        let mut node = Watched::new();
        let zone = |number| Sighting::new(&ZONE_FOREIGN, format!("zone {number}")).of(number);
        assert_eq!(node.at(0, &[zone(1)]), [began(&ZONE_FOREIGN, "zone 1")]);
        assert_eq!(node.at(1, &[zone(1), zone(3)]), [began(&ZONE_FOREIGN, "zone 3")]);
        assert_eq!(node.holding(), ["zone_foreign", "zone_foreign"]);
        assert_eq!(node.at(2, &[zone(3)]), [ended(&ZONE_FOREIGN, "zone 1", 2)]);
    }

    #[test]
    fn what_gets_less_is_being_cured() {
        let mut node = Watched::new();
        let lacks = |amount| {
            [Sighting {
                amount,
                ..Sighting::new(&ZONE_LACKS, "")
            }]
        };
        let half_an_hour = 1800;
        assert_eq!(node.at(0, &lacks(50)), []);
        assert_eq!(node.at(half_an_hour - 1, &lacks(49)), []);
        assert_eq!(node.at(half_an_hour, &lacks(49)), []);
        assert_eq!(node.at(2 * half_an_hour - 2, &lacks(60)), []);
        let began_at = 2 * half_an_hour - 1;
        assert_eq!(node.at(began_at, &lacks(60)), [began(&ZONE_LACKS, "")]);
        assert_eq!(
            node.at(began_at + 1, &lacks(59)),
            [ended(&ZONE_LACKS, "", half_an_hour + 1)]
        );
        assert!(node.holding().is_empty());
    }

    #[test]
    fn the_gravest_comes_first_and_only_a_node_that_is_alone_is_unready_without_its_store() {
        for alone in [true, false] {
            let mut tracker = Tracker::new(alone);
            let seen = [&DISK_LOW, &STORE_REFUSES].map(|rule| Sighting::new(rule, ""));
            tracker.observe(Instant::now(), seen.into());
            let conditions = tracker.conditions();
            let conditions = conditions.iter().map(|seen| (seen.rule.name, seen.unready));
            let expected = [("store_refuses", alone), ("disk_low", false)];
            assert!(conditions.eq(expected));
        }
    }
}
