//! How many workers the cell needs. Starting and stopping them is left to an autoscaler.
//!
//! The leader computes the number and repeats it in every grant, so all nodes export the same one. Their heartbeats carry
//! it back, and the next leader continues from there.

use std::cmp::Ordering;
use std::time::Duration;

use millrace_metadata::query::NodeRecord;
use millrace_server_base::metrics::Registry;
use millrace_server_channel::peer::pb;
use tokio::time::Instant;

use super::standby::is_standby;
use super::{Control, Term};

/// The part of `channel-load` that each node is meant to carry.
const TARGET_PERCENT: u64 = 60;
/// The number falls by one in this part of `scale-down-after`.
const FALLS_PART: u32 = 3;
/// The number rises when the load has lasted this long, unless it falls more quickly than that.
const RISES_AFTER: Duration = Duration::from_secs(20);

impl Control {
    /// What a leader last told this node; `None` before the first one has.
    pub fn workers_wanted(&self) -> Option<u32> {
        *self.shared.workers_wanted.lock()
    }

    /// Takes the number from a grant. Without one, the last stays.
    pub fn hear_workers_wanted(&self, wanted: Option<u32>) {
        let mut known = self.shared.workers_wanted.lock();
        *known = wanted.or(*known);
    }

    /// `control` is `None` on a standalone node.
    pub fn register(control: Option<Self>, registry: &mut Registry) {
        let help = "Workers that the cluster needs so that each node that owns channels carries 60% of \
                    channel-load. Every node of a cluster reports the same value";
        registry
            .computed(control)
            .gauge_if_known("workers_wanted", help, |control| {
                control.as_ref()?.workers_wanted().map(u64::from)
            });
    }

    /// Brings the term's number up to date.
    pub(super) fn count_workers(&self, term: &mut Term, nodes: &[NodeRecord]) {
        let (now, balance) = (Instant::now(), self.shared.balance);
        if now.duration_since(term.since) < self.patience() {
            return;
        }
        let reports = &term.reports;
        let living = || nodes.iter().filter(|node| !node.expired);
        let is_drained = |node: &NodeRecord| reports.get(&node.node).is_some_and(|report| report.draining);
        let carriers = living().filter(|node| !node.is_transient() && !is_standby(node) && !is_drained(node));
        let loads = living().filter_map(|node| reports.get(&node.node));
        let loads = loads.flat_map(|report| &report.loads);
        let needed = needed(loads, carriers.count(), balance.channel_load);
        let pace = term.pace.get_or_insert_with(|| {
            let before = reports.values().filter_map(|report| report.workers_wanted).max();
            // After a restart of all nodes, the workers that run are the best guess.
            let running = living().filter(|node| node.worker).count() as u32;
            Pace::new(before.unwrap_or(running.max(needed)), balance.scale_down_after)
        });
        pace.observe(needed, now);
    }
}

/// The workers that this load needs beside `carriers` other nodes that own channels.
///
/// A stream cannot be divided, so it counts for one node at most. Without carriers, one worker is always needed.
fn needed<'a>(
    channels: impl Iterator<Item = &'a pb::ChannelLoad>,
    carriers: usize,
    channel_load: u64,
) -> u32 {
    let target = (channel_load.saturating_mul(TARGET_PERCENT) / 100).max(1);
    let divisible = |channel: &pb::ChannelLoad| {
        let excess = channel.streams.iter().map(|it| it.load.saturating_sub(target));
        excess.fold(channel.load, u64::saturating_sub)
    };
    let load = channels.map(divisible).fold(0, u64::saturating_add);
    let workers = load.div_ceil(target).max(1).saturating_sub(carriers as u64);
    u32::try_from(workers).unwrap_or(u32::MAX)
}

/// Follows the needed number: up soon, and down slowly.
pub(super) struct Pace {
    wanted: u32,
    falls_after: Duration,
    /// Since when more are needed without a break, and the least that were needed since.
    above: Option<(Instant, u32)>,
    /// Since when fewer are needed without a break.
    below: Option<Instant>,
}

impl Pace {
    fn new(wanted: u32, scale_down_after: Duration) -> Self {
        Self {
            wanted,
            falls_after: scale_down_after / FALLS_PART,
            above: None,
            below: None,
        }
    }

    pub(super) fn wanted(&self) -> u32 {
        self.wanted
    }

    fn observe(&mut self, needed: u32, now: Instant) {
        let (above, below) = (self.above.take(), self.below.take());
        match needed.cmp(&self.wanted) {
            Ordering::Equal => {}
            Ordering::Greater => {
                let (since, least) = above.map_or((now, needed), |(since, least)| (since, least.min(needed)));
                if now.duration_since(since) >= RISES_AFTER.min(self.falls_after) {
                    self.wanted = least;
                } else {
                    self.above = Some((since, least));
                }
            }
            Ordering::Less => {
                let since = below.unwrap_or(now);
                let is_due = now.duration_since(since) >= self.falls_after;
                self.wanted -= u32::from(is_due);
                self.below = Some(if is_due { now } else { since });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a `channel-load` of 1000, and each channel's load as that of its named streams plus the rest.
    fn workers(channels: &[(&[u64], u64)], carriers: usize) -> u32 {
        let stream = |load: &u64| pb::StreamLoad {
            load: *load,
            ..pb::StreamLoad::default()
        };
        let channel = |(streams, rest): &(&[u64], u64)| pb::ChannelLoad {
            load: streams.iter().sum::<u64>() + rest,
            streams: streams.iter().map(stream).collect(),
            ..pb::ChannelLoad::default()
        };
        let channels: Vec<_> = channels.iter().map(channel).collect();
        needed(channels.iter(), carriers, 1000)
    }

    #[test]
    fn workers_carry_what_the_other_nodes_do_not() {
        assert_eq!(workers(&[], 3), 0);
        assert_eq!(workers(&[(&[], 900), (&[], 900)], 3), 0);
        assert_eq!(workers(&[(&[], 900), (&[], 901)], 3), 1);
        assert_eq!(workers(&[(&[], 4800)], 3), 5);
        assert_eq!(workers(&[(&[], 4800)], 0), 8);
        assert_eq!(workers(&[], 0), 1, "no other node wants channels");
    }

    #[test]
    fn one_stream_needs_one_node_however_heavy_it_is() {
        assert_eq!(workers(&[(&[50_000], 0)], 1), 0);
        assert_eq!(workers(&[(&[50_000, 700], 100)], 1), 2);
    }

    /// What is wanted at each second, with the default `scale-down-after`.
    fn paced(first: u32, seconds: u64, needed: impl Fn(u64) -> u32) -> Vec<u32> {
        let (mut pace, start) = (Pace::new(first, Duration::from_secs(900)), Instant::now());
        let wanted = |second| {
            pace.observe(needed(second), start + Duration::from_secs(second));
            pace.wanted()
        };
        (0..seconds).map(wanted).collect()
    }

    #[test]
    fn the_number_rises_within_a_minute_but_not_for_a_burst() {
        let ramp = paced(0, 60, |second| second.min(8) as u32);
        assert_eq!((ramp[10], ramp[59]), (0, 8));
        let bursts = paced(2, 600, |second| if second % 30 < 10 { 9 } else { 2 });
        assert!(bursts.iter().all(|wanted| *wanted == 2));
    }

    #[test]
    fn the_number_falls_by_one_in_five_minutes_but_not_for_a_pause() {
        let idle = paced(3, 1300, |_| 0);
        assert_eq!(
            [299, 300, 599, 600, 900, 1299].map(|at| idle[at]),
            [3, 2, 2, 1, 0, 0]
        );
        let pauses = paced(3, 2000, |second| if second % 200 == 0 { 3 } else { 0 });
        assert!(pauses.iter().all(|wanted| *wanted == 3));
    }
}
