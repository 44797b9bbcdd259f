//! Decides which streams go to which channel, so that no node carries much more than the others.
//!
//! ```text
//!  before                       after
//!  node 1  ▆▆▆▆▆▆▆▆▆▆▆▆         node 1  ▆▆▆▆▆▆▆▆        The heaviest gives its heaviest streams away, until the other one
//!  node 2  ▆▆▆▆                 node 2  ▆▆▆▆▆▆▆▆        has as much as all on average: streams that have moved stay for
//!  node 3  ▆▆▆▆▆▆▆▆             node 3  ▆▆▆▆▆▆▆▆        long, and none must have a reason to go on.
//! ```
//!
//! One stream alone may bring more, up to half of the difference. If it is too heavy for that it stays, and its neighbours
//! go. Then the same is done for the channels of each node, of which each has one processor.
//!
//! A node gives if it has a fifth more than the mean, or if another has less than half of the mean. The second is how a
//! new node among many gets its load.

use std::collections::{BTreeMap, BTreeSet};

use bytesize::ByteSize;
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, NodeId, StreamId};

use crate::leader::CLASSES;

/// From which load on something is done about it.
#[derive(Debug, Clone, Copy)]
pub struct Marks {
    /// Nobody has to be relieved of so much.
    easy: u64,
    /// Channels of one node differ by much more before that matters: they share its processors anyway.
    busy: u64,
    full: u64,
}

/// What a channel carries, in the units of [`Loads`](millrace_server_channel::loads::Loads).
#[derive(Debug, Clone)]
pub struct Busy {
    pub channel: ChannelId,
    pub class: StorageClass,
    pub node: NodeId,
    pub load: u64,
    /// The heaviest first.
    pub streams: Vec<(StreamId, u64)>,
    /// The part of `load` that comes from other, lighter streams.
    pub unnamed: u64,
}

impl Busy {
    /// Its load, if no stream counts for more than `share`.
    pub fn divisible(&self, share: u64) -> u64 {
        let excess = self.streams.iter().map(|(_, load)| load.saturating_sub(share));
        excess.fold(self.load, u64::saturating_sub)
    }
}

/// Which imbalance is worth an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// Only a busy node or channel beside one with far less.
    Urgent,
    Regular,
}

/// Streams that are to change their channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    pub streams: Vec<StreamId>,
    /// The load of unnamed streams that goes, too.
    pub unnamed: u64,
    /// All that goes.
    load: u64,
    pub from: ChannelId,
    pub to: ChannelId,
    pub why: String,
}

impl Marks {
    /// For channels that are full when they carry so much.
    pub fn of(full: u64) -> Self {
        Self {
            easy: full / 64,
            busy: full / 4,
            full,
        }
    }

    /// Orders that can be carried out side by side. `stays` tells of streams that are to be left alone.
    pub fn orders(self, channels: &[Busy], urgency: Urgency, stays: impl Fn(StreamId) -> bool) -> Vec<Order> {
        let mut channels = channels.to_vec();
        let mut orders = Vec::new();
        while orders.len() < channels.len()
            && let Some(order) = self.next(&channels, urgency, &stays)
        {
            for busy in &mut channels {
                if busy.channel == order.from {
                    busy.load = busy.load.saturating_sub(order.load);
                    busy.unnamed -= order.unnamed;
                    busy.streams.retain(|(stream, _)| !order.streams.contains(stream));
                } else if busy.channel == order.to {
                    busy.load += order.load;
                }
            }
            orders.push(order);
        }
        orders
    }

    fn next(self, channels: &[Busy], urgency: Urgency, stays: &impl Fn(StreamId) -> bool) -> Option<Order> {
        self.between_nodes(channels, urgency, stays)
            .or_else(|| self.within_a_node(channels, stays))
    }

    /// A class whose channels are all so busy that streams would be better off on another one. No node has to have more than
    /// `channels_max` for that.
    pub fn all_full(self, channels: &[Busy], channels_max: usize) -> Option<StorageClass> {
        let nodes: BTreeSet<NodeId> = channels.iter().map(|channel| channel.node).collect();
        CLASSES.into_iter().find(|class| {
            let of_class = || channels.iter().filter(|channel| channel.class == *class);
            // One heavy stream would fill the other channel, too.
            let can_give = |it: &Busy| {
                let heaviest = it.streams.first().map_or(0, |(_, load)| *load);
                it.load - heaviest.min(it.load) >= it.load / 4
            };
            (1..nodes.len() * channels_max).contains(&of_class().count())
                && of_class().all(|channel| channel.load >= self.full)
                && of_class().any(can_give)
        })
    }

    fn between_nodes(
        self,
        channels: &[Busy],
        urgency: Urgency,
        stays: &impl Fn(StreamId) -> bool,
    ) -> Option<Order> {
        let mut nodes: BTreeMap<NodeId, u64> = BTreeMap::new();
        for channel in channels {
            *nodes.entry(channel.node).or_default() += channel.load;
        }
        let mean = nodes.values().sum::<u64>() / nodes.len().max(1) as u64;
        let is_due = |heavy: u64, light: u64| match urgency {
            Urgency::Urgent => heavy >= self.busy && light < mean / 2,
            Urgency::Regular => heavy > self.easy && (heavy > mean + mean / 5 || light < mean / 2),
        };
        let mut by_load: Vec<_> = nodes.into_iter().collect();
        by_load.sort_by_key(|(_, load)| *load);
        let heavy = by_load.iter().rev().take_while(|(_, load)| *load > mean);
        let light = || by_load.iter().take_while(|(_, load)| *load < mean);
        // The heaviest may have nothing to give away.
        heavy
            .flat_map(|heavy| light().map(move |light| (heavy, light)))
            .filter(|(heavy, light)| is_due(heavy.1, light.1))
            .find_map(|(heavy, light)| {
                let of = |node: NodeId| channels.iter().filter(move |it| it.node == node);
                let relief = Relief {
                    one: (heavy.1 - light.1) / 2,
                    all: (mean - light.1).min((heavy.1 - light.1) / 2),
                    least: mean / 20,
                };
                let why = || {
                    format!(
                        "node {} has a load of {}/s, while node {} has {}/s",
                        heavy.0,
                        ByteSize::b(heavy.1),
                        light.0,
                        ByteSize::b(light.1)
                    )
                };
                relief.order(of(heavy.0), of(light.0), stays, why)
            })
    }

    fn within_a_node(self, channels: &[Busy], stays: &impl Fn(StreamId) -> bool) -> Option<Order> {
        let busy = channels.iter().filter(|channel| channel.load >= self.busy);
        busy.into_iter().find_map(|busy| {
            let beside = |it: &&Busy| it.node == busy.node && it.class == busy.class;
            let lightest = channels.iter().filter(beside).min_by_key(|it| it.load)?;
            if busy.load / 2 < lightest.load {
                return None;
            }
            let relief = Relief {
                one: (busy.load - lightest.load) / 2,
                all: (busy.load - lightest.load) / 2,
                least: busy.load / 20,
            };
            let why = || {
                format!(
                    "channel {} has a load of {}/s, while channel {} has {}/s",
                    busy.channel,
                    ByteSize::b(busy.load),
                    lightest.channel,
                    ByteSize::b(lightest.load)
                )
            };
            relief.order([busy].into_iter(), [lightest].into_iter(), stays, why)
        })
    }
}

/// How much is to go.
struct Relief {
    /// The most that a single stream may bring.
    one: u64,
    /// The most that several may.
    all: u64,
    /// Less is not worth it.
    least: u64,
}

impl Relief {
    /// The most that one channel can give to another one of its class.
    fn order<'a>(
        &self,
        from: impl Iterator<Item = &'a Busy>,
        to: impl Iterator<Item = &'a Busy> + Clone,
        stays: &impl Fn(StreamId) -> bool,
        why: impl Fn() -> String,
    ) -> Option<Order> {
        let orders = from.filter_map(|from| {
            let of_class = to.clone().filter(|to| to.class == from.class);
            let to = of_class.min_by_key(|to| to.load)?;
            let mut gives = 0;
            let fits = |(stream, load): &&(StreamId, u64)| {
                let is_first = gives == 0 && *load <= self.one;
                let fits = (is_first || gives + load <= self.all) && !stays(*stream);
                if fits {
                    gives += load;
                }
                fits
            };
            let streams: Vec<_> = from
                .streams
                .iter()
                .filter(fits)
                .map(|(stream, _)| *stream)
                .collect();
            let unnamed = from.unnamed.min(self.all.saturating_sub(gives));
            let load = gives + unnamed;
            (load >= self.least.max(1)).then_some((load, unnamed, from.channel, to.channel, streams))
        });
        let (load, unnamed, from, to, streams) = orders.max_by_key(|(load, ..)| *load)?;
        let why = why();
        Some(Order {
            streams,
            unnamed,
            load,
            from,
            to,
            why,
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    const NODES: u32 = 3;
    /// Streams that a channel names.
    const NAMED: usize = 64;
    /// Orders within five minutes.
    const SOON: usize = 15;

    /// 4 MiB are nothing, and 64 much for one channel.
    const FULL: u64 = 256 << 20;

    /// Looks for which a stream stays that has moved.
    const STAYS: usize = 60;

    fn next(channels: &[Busy], stays: impl Fn(StreamId) -> bool) -> Option<Order> {
        Marks::of(FULL).next(channels, Urgency::Regular, &stays)
    }

    fn all_full(channels: &[Busy], channels_max: usize) -> Option<StorageClass> {
        Marks::of(FULL).all_full(channels, channels_max)
    }

    /// Streams with what they write, and on which channel: two for each node.
    struct Cell(Vec<(u64, u32)>);

    impl Cell {
        /// As heartbeats tell of it, which is not quite as it is.
        fn seen(&self, rng: &mut SmallRng) -> Vec<Busy> {
            let channel = |channel: u32| {
                let mut streams: Vec<_> = (0..)
                    .zip(&self.0)
                    .filter(|(_, (_, at))| *at == channel)
                    .map(|(id, (load, _))| (StreamId(id), load * rng.random_range(80..=120) / 100))
                    .collect();
                streams.sort_by_key(|(_, load)| std::cmp::Reverse(*load));
                let load = streams.iter().map(|(_, load)| load).sum();
                let unnamed = streams.iter().skip(NAMED).map(|(_, load)| load).sum();
                streams.truncate(NAMED);
                Busy {
                    unnamed,
                    channel: ChannelId(channel),
                    class: StorageClass::Standard,
                    node: NodeId(u64::from(channel % NODES)),
                    load,
                    streams,
                }
            };
            (0..2 * NODES).map(channel).collect()
        }

        /// What the heaviest node carries, in parts of the mean.
        fn skew(&self) -> f64 {
            let carries = |node| self.0.iter().filter(move |(_, at)| at % NODES == node);
            let nodes = (0..NODES).map(|node| carries(node).map(|(load, _)| load).sum::<u64>());
            let (most, sum) = nodes.fold((0, 0), |(most, sum), load| (load.max(most), sum + load));
            most as f64 * f64::from(NODES) / sum as f64
        }

        /// Carries out orders for a while; answers how many there were.
        fn balance(&mut self, looks: usize, rng: &mut SmallRng) -> usize {
            let mut orders = 0;
            let mut moved_at = BTreeMap::new();
            for look in 0..looks {
                let seen = self.seen(rng);
                let stays = |stream| moved_at.get(&stream).is_some_and(|at| look - at < STAYS);
                let Some(order) = next(&seen, stays) else {
                    continue;
                };
                orders += 1;
                for stream in &order.streams {
                    moved_at.insert(*stream, look);
                    let (_, at) = &mut self.0[stream.0 as usize];
                    assert_eq!(*at, order.from.0);
                    *at = order.to.0;
                }
            }
            orders
        }
    }

    #[test]
    fn a_skewed_cell_settles_within_minutes_and_then_nothing_swings() {
        for seed in 0..50 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let light = rng.random_range(1..20) << 16;
            // One stream with a quarter of it, a hundred with the rest, and all were born on one node.
            let mut cell = Cell(vec![(light * 100 / 3, 0)]);
            cell.0
                .extend((0..100).map(|stream| (light, NODES * (stream % 2))));
            cell.balance(SOON, rng);
            assert!(cell.skew() <= 1.3, "seed {seed}: {}", cell.skew());
            let later = cell.balance(1000, rng);
            assert!(later <= 20, "seed {seed}: {later} more orders in three hours");
            assert!(cell.skew() <= 1.3);
        }
    }

    #[test]
    fn a_new_node_among_many_gets_load_although_none_is_far_above_the_mean() {
        let busy = |channel: u32| {
            let streams = (0..10).map(|it| (StreamId(u128::from(channel * 10 + it)), 16 << 20));
            let streams: Vec<_> = streams.filter(|_| channel > 0).collect();
            Busy {
                channel: ChannelId(channel),
                class: StorageClass::Standard,
                node: NodeId(u64::from(channel)),
                load: streams.iter().map(|(_, load)| load).sum(),
                streams,
                unnamed: 0,
            }
        };
        let channels: Vec<_> = (0..20).map(busy).collect();
        let orders = Marks::of(FULL).orders(&channels, Urgency::Urgent, |_| false);
        let orders: Vec<_> = orders.iter().map(|it| (it.to, it.streams.len())).collect();
        assert_eq!(orders, [(ChannelId(0), 5)]);
    }

    #[test]
    fn one_that_can_give_nothing_away_does_not_keep_others_from_it() {
        let rng = &mut SmallRng::seed_from_u64(1);
        let mut cell = Cell(vec![(400 << 20, 0)]);
        cell.0.extend((0..100).map(|_| (3 << 20, 1)));
        cell.balance(SOON, rng);
        let on_the_third = cell.0.iter().filter(|(_, at)| at % NODES == 2);
        assert!(on_the_third.count() > 30, "{:?}", cell.0);
    }

    #[test]
    fn what_carries_little_is_left_alone() {
        let rng = &mut SmallRng::seed_from_u64(1);
        let mut cell = Cell((0..10).map(|_| ((4 << 20) / 20, 0)).collect());
        assert_eq!(cell.balance(100, rng), 0);
        assert_eq!(next(&[], |_| false), None);
    }

    #[test]
    fn a_stream_that_is_too_heavy_stays_and_its_neighbours_go() {
        let rng = &mut SmallRng::seed_from_u64(1);
        let mut cell = Cell(vec![(100 << 20, 0), (10 << 20, 0), (10 << 20, 0)]);
        cell.balance(SOON, rng);
        assert_eq!(cell.0[0].1, 0, "it would be the same elsewhere");
        assert!(cell.0[1..].iter().all(|(_, at)| at % NODES != 0), "{:?}", cell.0);
    }

    #[test]
    fn streams_stay_within_their_class_and_where_they_have_to() {
        let busy = |channel, class, load| Busy {
            channel: ChannelId(channel),
            class,
            node: NodeId(u64::from(channel)),
            load,
            streams: vec![(StreamId(u128::from(channel)), load / 3)],
            unnamed: 0,
        };
        let heavy = busy(1, StorageClass::Standard, 90 << 20);
        let other = busy(2, StorageClass::Express, 0);
        assert_eq!(next(&[heavy.clone(), other], |_| false), None);
        let alike = busy(3, StorageClass::Standard, 0);
        let both = [heavy, alike];
        assert_eq!(next(&both, |stream| stream == StreamId(1)), None);
        let order = next(&both, |_| false).expect("there is room");
        assert_eq!((order.from, order.to), (ChannelId(1), ChannelId(3)));
        assert_eq!(
            order.why,
            "node 1 has a load of 90.0 MiB/s, while node 3 has 0 B/s"
        );
    }

    #[test]
    fn a_busy_channel_is_relieved_by_an_idle_one_of_its_node() {
        let on_one_node = |channel, load| Busy {
            channel: ChannelId(channel),
            class: StorageClass::Standard,
            node: NodeId(1),
            load,
            streams: vec![(StreamId(1), load / 4), (StreamId(2), load / 5)],
            unnamed: 0,
        };
        let order = next(&[on_one_node(1, 200 << 20), on_one_node(2, 0)], |_| false);
        assert_eq!(order.map(|it| (it.streams.len(), it.to)), Some((2, ChannelId(2))));
        assert_eq!(
            next(&[on_one_node(1, 200 << 20), on_one_node(2, 150 << 20)], |_| false),
            None
        );
    }

    #[test]
    fn another_channel_is_worth_it_when_all_are_full_and_processors_are_left() {
        let channel = |node, load: u64, heaviest: u64| Busy {
            channel: ChannelId(node),
            class: StorageClass::Express,
            node: NodeId(u64::from(node)),
            load: load << 20,
            streams: vec![(StreamId(1), heaviest << 20)],
            unnamed: 0,
        };
        let full = [channel(1, 300, 10), channel(2, 400, 10)];
        assert_eq!(all_full(&full, 2), Some(StorageClass::Express));
        assert_eq!(all_full(&full, 1), None, "one for each processor is there");
        assert_eq!(all_full(&[channel(1, 300, 10), channel(2, 200, 10)], 2), None);
        assert_eq!(all_full(&[channel(1, 300, 290)], 2), None, "its only stream");
        assert_eq!(all_full(&[], 2), None);
    }
}
