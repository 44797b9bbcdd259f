//! Decides how many channels of one class are in use, and how many exist.
//!
//! | load for each channel | decision |
//! |---|---|
//! | above 1/4 of `channel-load`, on those in use | a spare one is used, at once |
//! | below 1/8 for `scale-down-after`, with one less in use | that one becomes spare |
//! | full for minutes, on all | one is added |
//! | below 60 % for `scale-down-after`, with one less | one closes, unless the nodes want it |
//!
//! The gaps are wide because a stream that moves is counted twice for a moment. A stream cannot be divided, so it counts
//! for one channel at most.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, NodeId};
use millrace_metadata::query::ChannelPhase;
use millrace_server_base::config::{Balance, BalanceConfig};
use tokio::time::Instant;

use super::pace::{Pace, Peak};
use super::plan::{Busy, Marks};

/// A closing channel is reopened after this time without progress if no open one is served.
const UNSERVED_MAX: Duration = Duration::from_secs(15);

/// A channel, as the leader sees it.
#[derive(Debug, Clone)]
pub struct Seen {
    pub channel: ChannelId,
    pub class: StorageClass,
    pub phase: ChannelPhase,
    /// What it carries. `None` unless it is served by a node that answers and is not leaving.
    pub busy: Option<Busy>,
    /// Its owner has stopped sending heartbeats.
    pub is_silent: bool,
    /// It has streams, and its owner has not measured them yet.
    pub is_unmeasured: bool,
    /// Its open streams, counted only while it is closing.
    pub streams_left: usize,
}

impl Seen {
    pub fn load(&self) -> u64 {
        self.busy.as_ref().map_or(0, |busy| busy.load)
    }

    fn node(&self) -> Option<NodeId> {
        self.busy.as_ref().map(|busy| busy.node)
    }
}

/// A change of the channels, and its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Add(StorageClass, String),
    Close(ChannelId, String),
    Reopen(ChannelId, String),
}

/// What one leader remembers of one class. Its methods take all channels of that class.
pub struct Scale {
    config: BalanceConfig,
    pace: Pace,
    in_use: BTreeSet<ChannelId>,
    /// Channels that the load needed in use, channels that it needed at all, and channels that the nodes wanted.
    used: Peak,
    needed: Peak,
    wanted: Peak,
    /// Open channels at the last look.
    open: usize,
    full_since: Option<Instant>,
    /// Spare channels with load, and since when.
    strays: BTreeMap<ChannelId, Instant>,
    /// The fewest streams that each closing channel had, and since when.
    closing: BTreeMap<ChannelId, (usize, Instant)>,
    /// The last channel that failed to close. Another one is tried first.
    stalled: Option<ChannelId>,
}

impl Scale {
    /// Continues with the channels that have load, which are those that the last leader used.
    pub fn new(config: BalanceConfig, pace: Pace, seen: &[Seen], now: Instant) -> Self {
        Self {
            config,
            pace,
            in_use: open(seen)
                .filter(|it| it.load() > 0)
                .map(|it| it.channel)
                .collect(),
            used: Peak::new(now, pace.low),
            needed: Peak::new(now, pace.low),
            wanted: Peak::new(now, pace.lasting),
            open: 0,
            full_since: None,
            strays: BTreeMap::new(),
            closing: BTreeMap::new(),
            stalled: None,
        }
    }

    /// The open channels that are to get no streams. Spare ones stand in for those in use that are not served.
    pub fn spare(&mut self, seen: &[Seen], now: Instant) -> BTreeSet<ChannelId> {
        self.choose_in_use(seen, now);
        let mut used = self.in_use.clone();
        let unserved = open(seen).filter(|it| used.contains(&it.channel) && it.busy.is_none());
        for _ in 0..unserved.count() {
            let stand_in = next_to_use(seen, &used).filter(|it| it.busy.is_some());
            used.extend(stand_in.map(|it| it.channel));
        }
        let spare = || open(seen).filter(|it| it.is_silent || !used.contains(&it.channel));
        let since = |it: &Seen| (it.channel, self.strays.get(&it.channel).copied().unwrap_or(now));
        let strays = spare().filter(|it| it.load() > 0).map(since).collect();
        self.strays = strays;
        spare().map(|it| it.channel).collect()
    }

    fn choose_in_use(&mut self, seen: &[Seen], now: Instant) {
        self.in_use
            .retain(|channel| open(seen).any(|it| it.channel == *channel));
        // Without moves, streams that pile up on one channel would stay there.
        let least = if self.config.mode == Balance::On {
            self.config.channels_in_use_min
        } else {
            usize::MAX
        };
        let full = self.config.channel_load;
        while self.in_use.len() < needed(seen, full / 4).max(least)
            && let Some(next) = next_to_use(seen, &self.in_use)
        {
            self.in_use.insert(next.channel);
        }
        let Some(keep) = self.used.with(now, needed(seen, full / 8).max(least)) else {
            return;
        };
        while self.in_use.len() > keep {
            let in_use = open(seen).filter(|it| self.in_use.contains(&it.channel));
            let Some(lightest) = in_use.min_by_key(|it| (it.load(), Reverse(it.channel))) else {
                return;
            };
            self.in_use.remove(&lightest.channel);
        }
    }

    /// A spare channel whose streams are due to be gathered. It is due again after the same time.
    pub fn take_stray(&mut self, now: Instant) -> Option<ChannelId> {
        let lasting = self.pace.lasting;
        let mut strays = self.strays.iter_mut();
        let (channel, since) = strays.find(|(_, since)| now.duration_since(**since) >= lasting)?;
        *since = now;
        Some(*channel)
    }

    /// The next change, if one is due. The nodes want at least `least` open channels.
    pub fn step(&mut self, seen: &[Seen], least: usize, now: Instant) -> Option<Step> {
        let count = open(seen).count();
        // A channel that was just added or reopened is not taken away again.
        if count > std::mem::replace(&mut self.open, count) {
            self.needed = Peak::new(now, self.pace.low);
        }
        let needed = self
            .needed
            .with(now, needed(seen, self.config.channel_load / 5 * 3));
        let wanted = self.wanted.with(now, least);
        let is_closing = |channel: &ChannelId| {
            seen.iter()
                .any(|it| it.channel == *channel && it.phase.is_closing())
        };
        self.closing.retain(|channel, _| is_closing(channel));
        let full_since = self.full_since.take();
        if seen.iter().any(|it| it.phase.is_closing()) {
            let mut closing = seen.iter().filter(|it| it.phase.is_closing());
            return closing.find_map(|it| self.watch(it, seen, now));
        }
        if self.config.mode == Balance::Off || open(seen).any(|it| it.is_unmeasured) {
            return None;
        }
        let busy: Option<Vec<Busy>> = open(seen).map(|it| it.busy.clone()).collect();
        let marks = Marks::of(self.config.channel_load);
        if let Some(class) = marks.all_full(&busy?, self.config.channels_max) {
            self.full_since = Some(full_since.unwrap_or(now));
            self.full_since
                .take_if(|since| now.duration_since(*since) >= self.pace.full)?;
            return Some(Step::Add(
                class,
                format!("all {} channels are full", class.name()),
            ));
        }
        if count <= needed?.max(wanted?) {
            return None;
        }
        if self.config.mode == Balance::Advise {
            self.needed = Peak::new(now, self.pace.low);
        }
        // On a node with the most, or else a busy channel would have to change its owner afterwards.
        let surplus = open(seen).min_by_key(|it| {
            let beside = open(seen).filter(|other| other.node() == it.node()).count();
            let is_used = self.in_use.contains(&it.channel);
            let has_stalled = self.stalled == Some(it.channel);
            (
                has_stalled,
                Reverse(beside),
                is_used,
                it.load(),
                Reverse(it.channel),
            )
        })?;
        let why = format!(
            "the load is low, and there are {count} {} channels where the nodes want {least}",
            surplus.class.name()
        );
        Some(Step::Close(surplus.channel, why))
    }

    /// Reopens a closing channel that is needed after all, or does not get rid of its streams.
    fn watch(&mut self, closing: &Seen, seen: &[Seen], now: Instant) -> Option<Step> {
        let (channel, left) = (closing.channel, closing.streams_left);
        if !closing.phase.is_pinned() && needed(seen, self.config.channel_load) > open(seen).count() {
            return Some(Step::Reopen(channel, "the load has risen again".into()));
        }
        let progress = self.closing.entry(channel).or_insert((left, now));
        if left < progress.0 {
            *progress = (left, now);
        }
        let waited = now.duration_since(progress.1);
        let why = if waited >= UNSERVED_MAX && open(seen).all(|it| it.busy.is_none()) {
            format!("no other {} channel is served", closing.class.name())
        } else if waited < self.pace.stalled {
            return None;
        } else if closing.busy.is_none() {
            format!(
                "it failed to close in {} s because no node serves it",
                waited.as_secs()
            )
        } else {
            format!(
                "it failed to close: none of its {left} remaining streams has left in {} s; see its owner's log",
                waited.as_secs()
            )
        };
        self.stalled = Some(channel);
        Some(Step::Reopen(channel, why))
    }
}

fn open(seen: &[Seen]) -> impl Iterator<Item = &Seen> {
    seen.iter().filter(|it| it.phase.is_open())
}

/// The channels that carry the load if each takes `share`. At least 1.
fn needed(seen: &[Seen], share: u64) -> usize {
    let busy = seen.iter().filter_map(|it| it.busy.as_ref());
    let load = busy.map(|it| it.divisible(share)).fold(0, u64::saturating_add);
    usize::try_from(load.div_ceil(share)).unwrap_or(usize::MAX).max(1)
}

/// The best of the open channels beside `used`: one that is served, by a node with few in use, and has streams already.
fn next_to_use<'a>(seen: &'a [Seen], used: &BTreeSet<ChannelId>) -> Option<&'a Seen> {
    let beside = |it: &Seen| {
        let on_its_node = open(seen).filter(|other| other.node() == it.node());
        on_its_node.filter(|other| used.contains(&other.channel)).count()
    };
    open(seen)
        .filter(|it| !used.contains(&it.channel))
        .min_by_key(|it| (it.busy.is_none(), beside(it), Reverse(it.load()), it.channel))
}
