//! All that a leader decides about load, as a function of what it sees and of the time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::{ChannelId, StreamId};
use millrace_server_base::config::{Balance, BalanceConfig};
use millrace_server_channel::peer::rendezvous::score;
use tokio::time::Instant;

use super::pace::Pace;
use super::plan::{Busy, Marks, Order, Urgency};
use super::scale::{Scale, Seen, Step};
use crate::leader::{CLASSES, supply};

/// The cell at one moment.
pub struct View {
    /// Open channels of each class that the nodes want.
    pub floor: usize,
    pub channels: Vec<Seen>,
}

/// What is known of single streams.
pub struct Streams<'a> {
    /// The streams that are open on a channel.
    pub of: &'a dyn Fn(ChannelId) -> Vec<StreamId>,
    /// How long ago streams were last moved, or were to be.
    pub moved: &'a HashMap<StreamId, Duration>,
}

impl Streams<'_> {
    fn has_moved_within(&self, stream: StreamId, time: Duration) -> bool {
        self.moved.get(&stream).is_some_and(|ago| *ago < time)
    }
}

/// A stream that is to change its channel.
#[derive(Debug, Clone)]
pub struct Transfer {
    pub stream: StreamId,
    pub from: ChannelId,
    pub to: ChannelId,
    pub why: Arc<str>,
}

pub struct Decision {
    /// Open channels that are to get no streams.
    pub spare: BTreeSet<ChannelId>,
    pub steps: Vec<Step>,
    /// If there are any, no more follow until [`Planner::moved`].
    pub transfers: Vec<Transfer>,
}

/// The memory of one leader.
pub struct Planner {
    config: BalanceConfig,
    pace: Pace,
    /// In the order of [`CLASSES`].
    scales: [Scale; 2],
    /// No stream moves before this; `None` while some do.
    moves_from: Option<Instant>,
    /// The next look for a moderate imbalance.
    regular_from: Instant,
    /// Rounds in a row in which every move failed.
    failures: u32,
}

impl Planner {
    pub fn new(config: BalanceConfig, pace: Pace, view: &View, now: Instant) -> Self {
        let scale = |at| Scale::new(config, pace, &of_class(view, at), now);
        Self {
            config,
            pace,
            scales: std::array::from_fn(scale),
            moves_from: Some(now),
            regular_from: now + pace.watched,
            failures: 0,
        }
    }

    pub fn look(&mut self, view: &View, streams: &Streams<'_>, now: Instant) -> Decision {
        let (mut spare, mut steps) = (BTreeSet::new(), Vec::new());
        for (at, scale) in self.scales.iter_mut().enumerate() {
            let seen = of_class(view, at);
            spare.extend(scale.spare(&seen, now));
            let least = supply::least(view.floor, seen.iter().map(|it| it.phase));
            steps.extend(scale.step(&seen, least, now));
        }
        // A silent node is about to lose its channels, and a closing channel is moving streams itself.
        let is_changing = |it: &Seen| it.is_silent || it.is_unmeasured || it.phase.is_closing();
        let may_move = self.config.mode != Balance::Off
            && self.moves_from.is_some_and(|from| from <= now)
            && steps.is_empty()
            && !view.channels.iter().any(is_changing);
        let mut transfers = Vec::new();
        if may_move {
            transfers = self.transfers(view, &spare, streams, now);
            self.moves_from = self.moves_from.filter(|_| transfers.is_empty());
        }
        Decision {
            spare,
            steps,
            transfers,
        }
    }

    /// The transfers of the last decision are over. If all failed, the pause doubles each time.
    pub fn moved(&mut self, any_succeeded: bool, now: Instant) {
        self.failures = if any_succeeded { 0 } else { self.failures + 1 };
        let pause = match self.failures {
            // Nothing has changed, so the advice would be the same.
            _ if self.config.mode == Balance::Advise => self.pace.stays,
            0 => Duration::ZERO,
            failures => self
                .pace
                .interval
                .saturating_mul(1 << failures.min(6))
                .min(self.pace.stays),
        };
        self.moves_from = Some(now + pause.max(self.pace.settles));
    }

    fn transfers(
        &mut self,
        view: &View,
        spare: &BTreeSet<ChannelId>,
        streams: &Streams<'_>,
        now: Instant,
    ) -> Vec<Transfer> {
        let in_use = view.channels.iter().filter(|it| !spare.contains(&it.channel));
        let in_use: Vec<Busy> = in_use.filter_map(|it| it.busy.clone()).collect();
        let marks = Marks::of(self.config.channel_load);
        let spread = |urgency, stay: Duration| {
            let stays = |stream| streams.has_moved_within(stream, stay);
            name_streams(marks.orders(&in_use, urgency, stays), &in_use, streams, stay)
        };
        let urgent = spread(Urgency::Urgent, self.pace.stays_briefly);
        if !urgent.is_empty() || now < self.regular_from {
            return urgent;
        }
        self.regular_from = now + self.pace.interval;
        let regular = spread(Urgency::Regular, self.pace.stays);
        if !regular.is_empty() {
            return regular;
        }
        let mut gathered = Vec::new();
        for (scale, class) in self.scales.iter_mut().zip(CLASSES) {
            let targets = || in_use.iter().filter(|it| it.class == class).map(|it| it.channel);
            while let Some(from) = scale.take_stray(now) {
                let why: Arc<str> = format!("the load is low, and channel {from} is spare").into();
                for stream in (streams.of)(from) {
                    let to = targets().max_by_key(|to| score(stream, *to));
                    let to = to.filter(|_| !streams.has_moved_within(stream, self.pace.stays));
                    gathered.extend(to.map(|to| Transfer {
                        stream,
                        from,
                        to,
                        why: why.clone(),
                    }));
                }
            }
        }
        gathered
    }
}

/// The channels of the class at this place in [`CLASSES`].
fn of_class(view: &View, at: usize) -> Vec<Seen> {
    let channels = view.channels.iter().filter(|it| it.class == CLASSES[at]);
    channels.cloned().collect()
}

/// Heartbeats name only the heaviest streams. For the rest of an order's load, a like share of the other streams goes:
/// those that prefer the target most, since they are likely to return there after resting.
fn name_streams(
    orders: Vec<Order>,
    channels: &[Busy],
    streams: &Streams<'_>,
    stay: Duration,
) -> Vec<Transfer> {
    // For each channel: how many unnamed streams it has, and those that may still go.
    let mut unnamed: BTreeMap<ChannelId, (usize, Vec<StreamId>)> = BTreeMap::new();
    let mut transfers = Vec::new();
    for mut order in orders {
        let (from, to) = (order.from, order.to);
        if let Some(busy) = channels.iter().find(|it| it.channel == from && order.unnamed > 0) {
            let (count, left) = unnamed.entry(from).or_insert_with(|| {
                let mut all = (streams.of)(from);
                all.retain(|stream| busy.streams.iter().all(|(named, _)| named != stream));
                let count = all.len();
                all.retain(|stream| !streams.has_moved_within(*stream, stay));
                (count, all)
            });
            let share = (*count as f64 * order.unnamed as f64 / busy.unnamed as f64) as usize;
            left.sort_by_cached_key(|stream| Reverse(score(*stream, to)));
            let share = share.min(left.len());
            order.streams.extend(left.drain(..share));
        }
        let why: Arc<str> = order.why.into();
        transfers.extend(order.streams.into_iter().map(|stream| Transfer {
            stream,
            from,
            to,
            why: why.clone(),
        }));
    }
    transfers
}
