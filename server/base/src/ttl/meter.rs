//! Turns the reports of all nodes into uptime, on the leader or on a standalone node. Plain state, without I/O.
//!
//! | Uptime | Stops for |
//! |---|---|
//! | Full | Anything that could make a client fail or reconnect, on any node |
//! | Standard | An election, a failing store, a class without a served channel, no serving node, or a backlog of renewals |
//! | Express | The same, and failing replica stores |
//!
//! The uptime of a class is sampled and ignores single nodes, so expiry adds a margin to it.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::{Incarnation, NodeId};
use millrace_metadata::query::ChannelRecord;
use millrace_metadata::record::Period;
use tokio::time::Instant;

use super::state::{BACKLOG_MS, RELAY_AFTER_MS};

/// A larger step of the cluster time is an outage of every class.
const CLOCK_STEP_MAX_MS: u64 = 1000;
/// Interruptions that are at most this far apart are one holdup.
const HOLDUP_GAP_MAX: Duration = Duration::from_secs(30);
/// A shorter holdup is an ordinary restart or failover.
const HOLDUP_MIN: Duration = Duration::from_secs(60);

/// The classes whose stores fail a node's writes. A full store does not count, because expiry is what frees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailingStores {
    pub standard: bool,
    pub express: bool,
}

impl FailingStores {
    pub fn contains(self, class: StorageClass) -> bool {
        match class {
            StorageClass::Standard => self.standard,
            StorageClass::Express => self.express,
        }
    }
}

/// A node's state when it sent a heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// It could serve all streams throughout, and has committed their renewals. `None` until it accepts requests.
    pub period: Option<Period>,
    /// It accepts requests and has a lease.
    pub is_serving: bool,
    /// A use has not been committed for `BACKLOG_MS`.
    pub has_backlog: bool,
    pub failing: FailingStores,
}

impl Report {
    /// For a release that sends only its period. Any lag may be a backlog.
    pub fn of_period(period: Option<Period>, now_ms: u64) -> Self {
        let has_backlog = period.is_some_and(|it| it.until_ms.saturating_add(BACKLOG_MS) < now_ms);
        Self {
            period,
            is_serving: period.is_some() && !has_backlog,
            has_backlog,
            failing: FailingStores::default(),
        }
    }
}

/// A node whose registration has not expired.
#[derive(Debug, Clone, Copy)]
pub struct LivingNode<'a> {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Its last report, and the age of that.
    pub heard: Option<(Report, Duration)>,
    /// Empty on a standalone node.
    pub address: &'a str,
}

impl fmt::Display for LivingNode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            "" => f.write_str("this node"),
            address => write!(f, "node {} ({address})", self.node),
        }
    }
}

/// The current period of each kind of uptime. `None` during an outage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Periods {
    pub full: Option<Period>,
    pub standard: Option<Period>,
    pub express: Option<Period>,
}

/// Starts anew with each term of a leader.
pub struct Meter {
    /// A node that has not reported for this long is silent.
    patience: Duration,
    living: BTreeSet<(NodeId, Incarnation)>,
    /// Since when clients have had no reason to reconnect. `None` after an interruption.
    stable_since_ms: Option<u64>,
    interrupted_until: Option<Instant>,
    /// The cluster time of the last observation, and when that was.
    observed: Option<(u64, Instant)>,
    periods: Periods,
    holdup: Option<Holdup>,
}

struct Holdup {
    since: Instant,
    last: Instant,
    why: String,
    /// The kind of `why`, and when it was last seen.
    named: (Trouble, Instant),
}

/// Each kind can be a consequence of a later one: a lost node leaves channels unserved, which stops every node's period.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    Period,
    Channel,
    Node,
    Outage,
}

impl Meter {
    pub fn new(patience: Duration) -> Self {
        Self {
            patience,
            living: BTreeSet::new(),
            stable_since_ms: None,
            interrupted_until: None,
            observed: None,
            periods: Periods::default(),
            holdup: None,
        }
    }

    /// A node was heard for the first time, or after a silence.
    pub fn interrupt(&mut self) {
        self.stable_since_ms = None;
    }

    /// No full uptime counts before this time.
    pub fn interrupt_until(&mut self, until: Instant) {
        self.interrupted_until = self.interrupted_until.max(Some(until));
    }

    /// Call this at least once per `patience`, or the time in between is an outage.
    pub fn observe(
        &mut self,
        nodes: &[LivingNode<'_>],
        channels: &[ChannelRecord],
        now_ms: u64,
        now: Instant,
    ) -> Periods {
        let is_continuous = self
            .observed
            .replace((now_ms, now))
            .is_some_and(|(last_ms, last)| {
                let passed = now.duration_since(last);
                passed <= self.patience
                    && now_ms.abs_diff(last_ms + passed.as_millis() as u64) <= CLOCK_STEP_MAX_MS
            });
        let extend = |before: Option<Period>| Period {
            since_ms: before.filter(|_| is_continuous).map_or(now_ms, |it| it.since_ms),
            until_ms: now_ms,
        };
        // Express streams need the standard store too, for their segments. Without one, all streams are Express.
        let express = self.class_outage(StorageClass::Express, nodes, channels);
        let has_standard = channels.iter().any(|it| it.class == StorageClass::Standard);
        let standard = self
            .cluster_outage(nodes)
            .or_else(|| self.class_outage(StorageClass::Standard, nodes, channels))
            .or_else(|| express.clone().filter(|_| !has_standard));
        let living: BTreeSet<_> = nodes.iter().map(|it| (it.node, it.incarnation)).collect();
        let lost = self.living.difference(&living).next().map(|(node, _)| *node);
        self.living = living;
        // The last time is the first observation that is not before its end.
        let is_interrupted = self.interrupted_until.is_some();
        self.interrupted_until.take_if(|until| *until <= now);
        if lost.is_some() || is_interrupted {
            self.interrupt();
        }
        self.periods = Periods {
            full: self.full_period(nodes, now_ms),
            standard: standard.is_none().then(|| extend(self.periods.standard)),
            express: (standard.is_none() && express.is_none()).then(|| extend(self.periods.express)),
        };
        let trouble = match (standard, express) {
            (Some(cause), _) => Some((
                Trouble::Outage,
                format!("no stream with a TTL expires, because {cause}"),
            )),
            (None, Some(cause)) => Some((
                Trouble::Outage,
                format!("no Express stream with a TTL expires, because {cause}"),
            )),
            (None, None) => lost
                .map(|node| (Trouble::Node, format!("node {node} has stopped or restarted")))
                .or_else(|| self.disturbance(nodes, channels, now_ms))
                .map(|(kind, cause)| (kind, format!("streams with a TTL expire late, because {cause}"))),
        };
        if let Some((kind, why)) = trouble {
            self.note_trouble(kind, why, now);
        }
        self.periods
    }

    fn note_trouble(&mut self, kind: Trouble, why: String, now: Instant) {
        let is_recent = |at: Instant| now.duration_since(at) <= HOLDUP_GAP_MAX;
        let before = self.holdup.take().filter(|it| is_recent(it.last));
        self.holdup = Some(match before {
            Some(before) if before.named.0 > kind && is_recent(before.named.1) => {
                Holdup { last: now, ..before }
            }
            _ => Holdup {
                since: before.map_or(now, |it| it.since),
                last: now,
                why,
                named: (kind, now),
            },
        });
    }

    /// What has been holding up expiry for a minute or more, for operators.
    pub fn holdup(&self, now: Instant) -> Option<String> {
        let holdup = self.holdup.as_ref()?;
        let is_recent = now.duration_since(holdup.last) <= HOLDUP_GAP_MAX;
        (is_recent && holdup.last - holdup.since >= HOLDUP_MIN).then(|| holdup.why.clone())
    }

    /// The period that every node vouches for. `None` until each has reported and one serves.
    fn full_period(&mut self, nodes: &[LivingNode<'_>], now_ms: u64) -> Option<Period> {
        let mut since_ms = self.stable_since_ms.unwrap_or(now_ms).min(now_ms);
        self.stable_since_ms = Some(since_ms);
        let (mut until_ms, mut is_served) = (u64::MAX, false);
        for node in nodes {
            let (report, age) = node.heard?;
            is_served |= report.period.is_some();
            // A starting node had no clients when it reported.
            let period = report.period.unwrap_or(Period {
                since_ms: 0,
                until_ms: now_ms.saturating_sub(age.as_millis() as u64),
            });
            (since_ms, until_ms) = (since_ms.max(period.since_ms), until_ms.min(period.until_ms));
        }
        is_served.then_some(Period { since_ms, until_ms })
    }

    fn recent_report(&self, node: &LivingNode<'_>) -> Option<Report> {
        let (report, age) = node.heard?;
        (age < self.patience).then_some(report)
    }

    fn cluster_outage(&self, nodes: &[LivingNode<'_>]) -> Option<String> {
        let find =
            |holds: fn(Report) -> bool| nodes.iter().find(|it| self.recent_report(it).is_some_and(holds));
        if let Some(node) = find(|it| it.has_backlog) {
            return Some(format!(
                "the metadata does not commit the TTL renewals of {node} in time"
            ));
        }
        let is_served = find(|it| it.is_serving).is_some();
        (!is_served).then(|| "no node accepts requests".to_owned())
    }

    /// A store that fails only for one node is no outage once the others have taken that node's channels.
    fn class_outage(
        &self,
        class: StorageClass,
        nodes: &[LivingNode<'_>],
        channels: &[ChannelRecord],
    ) -> Option<String> {
        let channels = || {
            channels
                .iter()
                .filter(|it| it.class == class && !it.phase.is_retired())
        };
        let is_failing = |node: &&LivingNode<'_>| {
            self.recent_report(node)
                .is_some_and(|it| it.failing.contains(class))
                && channels()
                    .any(|it| it.is_unserved() || it.owner.is_some_and(|owner| owner.node == node.node))
        };
        if let Some(node) = nodes.iter().find(is_failing) {
            return Some(match class {
                StorageClass::Standard => format!("{node} cannot write to the store"),
                StorageClass::Express => format!("{node} cannot write to enough replica stores"),
            });
        }
        let is_unserved = channels().next().is_some() && channels().all(ChannelRecord::is_unserved);
        is_unserved.then(|| format!("no {} channel is served", class.name()))
    }

    /// What stops the full uptime although no class has an outage.
    fn disturbance(
        &self,
        nodes: &[LivingNode<'_>],
        channels: &[ChannelRecord],
        now_ms: u64,
    ) -> Option<(Trouble, String)> {
        let patience_ms = self.patience.as_millis() as u64;
        let of_nodes = nodes.iter().filter_map(|node| {
            let (kind, trouble) = match self.recent_report(node) {
                None => (Trouble::Node, "sends no heartbeats"),
                Some(report) => {
                    let period = report.period?;
                    if !report.is_serving {
                        (Trouble::Node, "runs but accepts no requests")
                    } else if now_ms.saturating_sub(period.until_ms) > RELAY_AFTER_MS.max(patience_ms) {
                        (
                            Trouble::Period,
                            "has stalled metadata or cannot commit its TTL renewals",
                        )
                    } else if now_ms.saturating_sub(period.since_ms) < patience_ms {
                        (Trouble::Period, "keeps restarting or stalling")
                    } else {
                        return None;
                    }
                }
            };
            Some((kind, format!("{node} {trouble}")))
        });
        let unserved = channels.iter().find(|it| it.is_unserved());
        let unserved = unserved.map(|it| (Trouble::Channel, format!("channel {} is not served", it.channel)));
        of_nodes.chain(unserved).max_by_key(|(kind, _)| *kind)
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChannelId, ChunkSeq, Epoch, FlushSeq};
    use millrace_metadata::query::{ChannelPhase, Owner, Slot};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(3);

    /// Nodes 1 and 2 own a Standard channel each, and node 1 owns the Express channel. Node 3 owns none.
    struct Cluster {
        meter: Meter,
        nodes: Vec<LivingNode<'static>>,
        channels: Vec<ChannelRecord>,
        now_ms: u64,
        now: Instant,
    }

    type Change = fn(&mut Cluster);

    fn channel(number: u32, class: StorageClass, owner: u64) -> ChannelRecord {
        ChannelRecord {
            channel: ChannelId(number),
            class,
            phase: ChannelPhase::Open,
            owner: Some(Owner {
                node: NodeId(owner),
                incarnation: Incarnation(1),
            }),
            epoch: Epoch(1),
            activated: true,
            sealed_through: Epoch(0),
            checkpoint: Slot {
                epoch: Epoch(1),
                slot: ChunkSeq(0),
            },
            flush_seq: FlushSeq(0),
            merge_seq: FlushSeq(0),
            pack_seq: FlushSeq(0),
            gens: Vec::new(),
            epochs: Vec::new(),
        }
    }

    impl Cluster {
        /// It has been healthy from 100 s to 101 s.
        fn new() -> Self {
            let mut cluster = Self {
                meter: Meter::new(PATIENCE),
                nodes: Vec::new(),
                channels: Vec::new(),
                now_ms: 99_000,
                now: Instant::now(),
            };
            cluster.second(|_| ());
            cluster.second(|_| ());
            cluster
        }

        /// A second passes, and everything is healthy but for `change`.
        fn second(&mut self, change: impl FnOnce(&mut Self)) -> Periods {
            self.now_ms += 1000;
            self.now += Duration::from_secs(1);
            let period = Period {
                since_ms: 0,
                until_ms: self.now_ms,
            };
            let report = Report::of_period(Some(period), self.now_ms);
            let node = |number| LivingNode {
                node: NodeId(number),
                incarnation: Incarnation(1),
                heard: Some((report, Duration::ZERO)),
                address: "host",
            };
            self.nodes = (1..=3).map(node).collect();
            self.channels = vec![
                channel(1, StorageClass::Standard, 1),
                channel(2, StorageClass::Standard, 2),
                channel(3, StorageClass::Express, 1),
            ];
            change(self);
            self.meter
                .observe(&self.nodes, &self.channels, self.now_ms, self.now)
        }

        fn report(&mut self, node: usize) -> &mut Report {
            &mut self.nodes[node - 1].heard.as_mut().unwrap().0
        }

        fn silence(&mut self, node: usize) {
            self.nodes[node - 1].heard.as_mut().unwrap().1 = PATIENCE;
        }
    }

    #[test]
    fn the_full_period_is_the_part_that_all_nodes_share() {
        let period = |since_ms, until_ms| Some(Period { since_ms, until_ms });
        let cases: [(Change, _); 8] = [
            (|_| (), period(100_000, 102_000)),
            (
                |it| {
                    it.report(3).period = Some(Period {
                        since_ms: 100_500,
                        until_ms: 101_500,
                    });
                },
                period(100_500, 101_500),
            ),
            // A starting node vouches for the time until its report.
            (
                |it| it.nodes[2].heard = Some((Report::default(), Duration::from_millis(400))),
                period(100_000, 101_600),
            ),
            (|it| it.nodes[2].heard = None, None),
            (|it| (1..=3).for_each(|node| it.report(node).period = None), None),
            (|it| it.nodes.truncate(2), period(102_000, 102_000)),
            (
                |it| it.nodes[2].incarnation = Incarnation(2),
                period(102_000, 102_000),
            ),
            (|it| it.meter.interrupt(), period(102_000, 102_000)),
        ];
        for (at, (change, full)) in cases.into_iter().enumerate() {
            assert_eq!(Cluster::new().second(change).full, full, "case {at}");
        }
    }

    #[test]
    fn a_class_has_an_outage_only_if_its_streams_depend_on_what_fails() {
        let cases: [(Change, _); 18] = [
            (|it| it.nodes.truncate(2), [true, true]),
            (|it| it.nodes[2].heard = None, [true, true]),
            (|it| it.silence(1), [true, true]),
            (|it| it.report(1).is_serving = false, [true, true]),
            (|it| it.channels[0].activated = false, [true, true]),
            (|it| it.report(3).failing.standard = true, [true, true]),
            (|it| it.report(2).failing.express = true, [true, true]),
            (|it| it.channels.truncate(2), [true, true]),
            (|it| it.report(1).failing.express = true, [true, false]),
            (|it| it.channels[2].owner = None, [true, false]),
            (|it| it.report(2).failing.standard = true, [false, false]),
            (
                |it| (it.report(3).failing.standard, it.channels[0].owner) = (true, None),
                [false, false],
            ),
            (
                |it| {
                    it.channels.drain(..2);
                    it.report(1).failing.express = true;
                },
                [false, false],
            ),
            (|it| it.report(3).has_backlog = true, [false, false]),
            (
                |it| (1..=3).for_each(|node| it.report(node).is_serving = false),
                [false, false],
            ),
            (|it| (1..=3).for_each(|node| it.silence(node)), [false, false]),
            (|it| it.now_ms += 2000, [false, false]),
            (
                |it| (it.now_ms, it.now) = (it.now_ms + 3000, it.now + PATIENCE),
                [false, false],
            ),
        ];
        for (at, (change, goes_on)) in cases.into_iter().enumerate() {
            let mut cluster = Cluster::new();
            for periods in [cluster.second(change), cluster.second(|_| ())] {
                let is_unbroken = |period: Option<Period>| period.is_some_and(|it| it.since_ms == 100_000);
                assert_eq!(
                    [periods.standard, periods.express].map(is_unbroken),
                    goes_on,
                    "case {at}"
                );
            }
        }
    }

    #[test]
    fn the_lag_of_an_earlier_release_counts_as_a_backlog() {
        let period = Some(Period {
            since_ms: 0,
            until_ms: 5,
        });
        assert!(!Report::of_period(period, 5 + BACKLOG_MS).has_backlog);
        assert!(Report::of_period(period, 6 + BACKLOG_MS).has_backlog);
    }

    #[test]
    fn a_crash_loop_is_a_holdup_and_a_single_crash_is_not() {
        for (crashes, is_holdup) in [(1, false), (4, true)] {
            let mut cluster = Cluster::new();
            for _ in 0..crashes {
                (0..20).for_each(|_| _ = cluster.second(|_| ()));
                (0..5).for_each(|_| _ = cluster.second(|it| it.silence(3)));
                // The consequences are not blamed.
                cluster.second(|it| it.channels[0].activated = false);
                cluster.second(|it| it.report(1).period.as_mut().unwrap().since_ms = u64::MAX);
            }
            let why = "streams with a TTL expire late, because node 3 (host) sends no heartbeats";
            assert_eq!(
                cluster.meter.holdup(cluster.now).as_deref(),
                is_holdup.then_some(why)
            );
            (0..31).for_each(|_| _ = cluster.second(|_| ()));
            assert_eq!(cluster.meter.holdup(cluster.now), None);
        }
    }
}
