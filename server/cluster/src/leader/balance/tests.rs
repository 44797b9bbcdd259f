//! The planner in a toy cell with the default settings: it follows the load, settles, and nothing swings.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, NodeId, StreamId};
use millrace_metadata::query::ChannelPhase;
use millrace_server_base::config::{Balance, BalanceConfig};
use millrace_server_channel::peer::rendezvous::score;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use super::pace::Pace;
use super::plan::Busy;
use super::planner::{Planner, Streams, View};
use super::scale::{Seen, Step};
use crate::leader::supply;

const FULL: u64 = 256 << 20;
const TICK: Duration = Duration::from_secs(5);
const MINUTE: u64 = 60;
/// Streams that a heartbeat names.
const NAMED: usize = 64;

/// Channel `n` is at index `n`, and so is stream `n`. Moves take no time, and closing takes one tick.
struct Cell {
    config: BalanceConfig,
    planner: Option<Planner>,
    now: Instant,
    rng: SmallRng,
    nodes: usize,
    channels: Vec<ChannelPhase>,
    /// The channel of each stream.
    streams: Vec<usize>,
    /// Of all streams together, in percent of a full channel.
    load: u64,
    spare: BTreeSet<ChannelId>,
    silent: Option<usize>,
    moves_fail: bool,
    moved_at: HashMap<StreamId, Instant>,
    /// What was decided so far.
    transfers: usize,
    steps: Vec<Step>,
}

fn id(channel: usize) -> ChannelId {
    ChannelId(channel as u32)
}

impl Cell {
    /// Three nodes that have run for a minute without streams.
    fn new(change: impl FnOnce(&mut BalanceConfig)) -> Self {
        let mut config = BalanceConfig {
            channels_max: 1,
            ..BalanceConfig::default()
        };
        change(&mut config);
        let mut cell = Self {
            config,
            planner: None,
            now: Instant::now(),
            rng: SmallRng::seed_from_u64(1),
            nodes: 3,
            channels: Vec::new(),
            streams: Vec::new(),
            load: 0,
            spare: BTreeSet::new(),
            silent: None,
            moves_fail: false,
            moved_at: HashMap::new(),
            transfers: 0,
            steps: Vec::new(),
        };
        cell.run(MINUTE);
        cell
    }

    fn with(streams: usize, load: u64) -> Self {
        let mut cell = Self::new(|_| {});
        cell.start(streams, load);
        cell
    }

    fn start(&mut self, streams: usize, load: u64) {
        self.streams = (0..streams).map(|stream| self.home(stream)).collect();
        self.load = load;
    }

    fn open(&self) -> Vec<usize> {
        (0..self.channels.len())
            .filter(|at| self.channels[*at].is_open())
            .collect()
    }

    fn home(&self, stream: usize) -> usize {
        let in_use = self
            .open()
            .into_iter()
            .filter(|at| !self.spare.contains(&id(*at)));
        let best = in_use.max_by_key(|at| score(StreamId(stream as u128), id(*at)));
        best.expect("a channel is in use")
    }

    fn on(&self, channel: usize) -> Vec<StreamId> {
        let here = (0..).zip(&self.streams).filter(|(_, at)| **at == channel);
        here.map(|(stream, _)| StreamId(stream)).collect()
    }

    /// The number of streams on each channel that has any.
    fn spread(&self) -> Vec<usize> {
        let counts = (0..self.channels.len()).map(|at| self.on(at).len());
        counts.filter(|count| *count > 0).collect()
    }

    fn add(&mut self) {
        match self.channels.iter_mut().find(|phase| !phase.is_open()) {
            Some(phase) => *phase = ChannelPhase::Open,
            None => self.channels.push(ChannelPhase::Open),
        }
    }

    /// As heartbeats tell of it, which is not quite as it is.
    fn see(&mut self, at: usize) -> Seen {
        let each = FULL / 100 * self.load / self.streams.len().max(1) as u64;
        let here = self.on(at);
        let mut streams: Vec<_> = here
            .iter()
            .map(|stream| (*stream, each * self.rng.random_range(80..=120) / 100))
            .collect();
        streams.sort_by_key(|(_, load)| Reverse(*load));
        let load = streams.iter().map(|(_, load)| load).sum();
        let unnamed = streams.iter().skip(NAMED).map(|(_, load)| load).sum();
        streams.truncate(NAMED);
        let earlier = self.channels[..at].iter().filter(|it| !it.is_retired()).count();
        let busy = Busy {
            channel: id(at),
            class: StorageClass::Standard,
            node: NodeId((earlier % self.nodes) as u64),
            load,
            unnamed,
            streams,
        };
        let (phase, is_silent) = (self.channels[at], self.silent == Some(at));
        Seen {
            channel: id(at),
            class: StorageClass::Standard,
            phase,
            busy: (!phase.is_retired() && !is_silent).then_some(busy),
            is_silent,
            is_unmeasured: false,
            streams_left: here.len(),
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds / TICK.as_secs() {
            self.now += TICK;
            while self.open().len() < supply::least(self.nodes, self.channels.iter().copied()) {
                self.add();
            }
            self.close();
            self.look();
        }
    }

    fn close(&mut self) {
        for at in 0..self.channels.len() {
            if let ChannelPhase::Closing { pinned } = self.channels[at]
                && !self.moves_fail
            {
                for stream in self.on(at) {
                    self.streams[stream.0 as usize] = self.home(stream.0 as usize);
                }
                self.channels[at] = ChannelPhase::Retired { pinned };
            }
        }
    }

    fn look(&mut self) {
        let (now, pace) = (self.now, Pace::of(&self.config, TICK));
        let view = View {
            floor: self.nodes,
            channels: (0..self.channels.len()).map(|at| self.see(at)).collect(),
        };
        let planner = self.planner.take();
        let mut planner = planner.unwrap_or_else(|| Planner::new(self.config, pace, &view, now));
        let moved: HashMap<_, _> = self.moved_at.iter().map(|(it, at)| (*it, now - *at)).collect();
        let of = |channel: ChannelId| self.on(channel.0 as usize);
        let decision = planner.look(
            &view,
            &Streams {
                of: &of,
                moved: &moved,
            },
            now,
        );
        self.spare = decision.spare;
        for transfer in &decision.transfers {
            let at = &mut self.streams[transfer.stream.0 as usize];
            assert_eq!(id(*at), transfer.from);
            assert!(!self.spare.contains(&transfer.to));
            if !self.moves_fail {
                *at = transfer.to.0 as usize;
            }
            self.moved_at.insert(transfer.stream, now);
        }
        if !decision.transfers.is_empty() {
            planner.moved(!self.moves_fail, now);
        }
        self.transfers += decision.transfers.len();
        for step in &decision.steps {
            match step {
                Step::Add(..) => self.add(),
                Step::Close(channel, _) => {
                    self.channels[channel.0 as usize] = ChannelPhase::Closing { pinned: false };
                }
                Step::Reopen(channel, _) => self.channels[channel.0 as usize] = ChannelPhase::Open,
            }
        }
        self.steps.extend(decision.steps);
        self.planner = Some(planner);
    }

    fn assert_settled(&mut self) {
        let before = (self.transfers, self.steps.len(), self.spare.clone());
        self.run(60 * MINUTE);
        assert_eq!((self.transfers, self.steps.len(), self.spare.clone()), before);
    }

    /// Four channels with streams, and one node less than that.
    fn with_surplus() -> Self {
        let mut cell = Self::new(|config| config.channels_in_use_min = 4);
        cell.nodes = 4;
        cell.run(10);
        cell.start(40, 1);
        cell.nodes = 3;
        cell
    }

    fn until_closing(&mut self) -> ChannelId {
        for _ in 0..200 {
            self.run(5);
            if let Some(Step::Close(channel, _)) = self.steps.last() {
                return *channel;
            }
        }
        panic!("no channel closes");
    }
}

#[test]
fn a_quiet_cell_uses_one_channel_unless_told_otherwise() {
    let mut cell = Cell::with(50, 20);
    cell.assert_settled();
    assert_eq!((cell.spread(), cell.spare.len()), (vec![50], 2));
    assert_eq!(Cell::new(|config| config.channels_in_use_min = 2).spare.len(), 1);
    assert_eq!(Cell::new(|config| config.channels_in_use_min = 9).spare.len(), 0);
    assert_eq!(Cell::new(|config| config.mode = Balance::Off).spare.len(), 0);
}

#[test]
fn a_burst_spreads_at_the_first_look_and_is_gathered_when_it_is_long_over() {
    for streams in [30, 1500] {
        let mut cell = Cell::with(streams, 150);
        // A new leader does not wait either.
        cell.planner = None;
        cell.run(5);
        let spread = cell.spread();
        assert_eq!(spread.len(), 3);
        assert!(spread.iter().all(|count| *count >= streams / 5), "{spread:?}");
        cell.load = 5;
        cell.run(14 * MINUTE);
        assert_eq!(cell.spare.len(), 0);
        cell.run(15 * MINUTE);
        assert_eq!(cell.spread(), [streams]);
        cell.assert_settled();
        assert!(cell.steps.is_empty(), "the nodes want their channels");
    }
}

#[test]
fn load_around_a_threshold_moves_nothing_back_and_forth() {
    let mut cell = Cell::with(60, 30);
    cell.run(20 * MINUTE);
    assert_eq!(cell.spread().len(), 2);
    let before = cell.transfers;
    for load in [20, 30, 20, 30] {
        cell.load = load;
        cell.run(30 * MINUTE);
    }
    assert!(cell.transfers <= before + 5, "{} more", cell.transfers - before);
    assert_eq!((cell.spread().len(), cell.spare.len()), (2, 1));
}

#[test]
fn channels_follow_three_nodes_to_eight_and_back() {
    let mut cell = Cell::with(160, 440);
    for _ in 0..2 {
        cell.load = 440;
        cell.run(2 * MINUTE);
        for nodes in 4..=8 {
            cell.nodes = nodes;
            cell.run(90);
            let spread = cell.spread();
            assert_eq!(spread.len(), nodes, "each new node has load");
            assert!(spread.iter().all(|count| *count >= 160 / nodes / 3), "{spread:?}");
        }
        assert_eq!(cell.channels.len(), 8, "retired channels are used again");
        cell.run(MINUTE);
        (cell.load, cell.nodes) = (5, 3);
        cell.run(14 * MINUTE);
        assert_eq!(cell.open().len(), 8);
        cell.run(3 * MINUTE);
        assert_eq!(cell.open().len(), 3);
        cell.run(15 * MINUTE);
        assert_eq!(cell.spread(), [160]);
        cell.assert_settled();
    }
    assert_eq!(cell.steps.len(), 10, "{:?}", cell.steps);
}

#[test]
fn a_node_that_restarts_keeps_its_channel_and_one_that_is_gone_does_not() {
    let mut cell = Cell::with(10, 1);
    cell.run(20 * MINUTE);
    cell.nodes = 2;
    cell.run(4 * MINUTE);
    cell.nodes = 3;
    cell.assert_settled();
    assert!(cell.steps.is_empty());
    cell.nodes = 1;
    cell.run(6 * MINUTE);
    assert_eq!((cell.open().len(), cell.transfers), (1, 0));
    cell.assert_settled();
}

#[test]
fn a_channel_is_added_when_all_are_full_for_minutes_and_kept_while_it_is_needed() {
    let mut cell = Cell::new(|config| config.channels_max = 2);
    cell.start(90, 390);
    cell.run(4 * MINUTE);
    assert_eq!(cell.open().len(), 3);
    cell.run(3 * MINUTE);
    assert_eq!(cell.open().len(), 4);
    cell.load = 220;
    cell.run(60 * MINUTE);
    assert_eq!(cell.open().len(), 4);
    cell.load = 150;
    cell.run(16 * MINUTE);
    assert_eq!(cell.open().len(), 3);
}

#[test]
fn a_spare_channel_stands_in_for_one_whose_owner_is_silent() {
    let mut cell = Cell::with(10, 1);
    let used = cell.streams[0];
    cell.silent = Some(used);
    cell.run(5);
    assert!(cell.spare.contains(&id(used)) && cell.spare.len() == 2);
    cell.silent = None;
    cell.run(5);
    assert_eq!(cell.home(0), used);
    cell.planner = None;
    cell.assert_settled();
}

#[test]
fn a_channel_that_fails_to_close_is_reopened_and_another_is_tried_later() {
    let mut cell = Cell::with_surplus();
    cell.moves_fail = true;
    let first = cell.until_closing();
    cell.run(6 * MINUTE);
    let is_reopened = |step: &Step| matches!(step, Step::Reopen(it, why) if *it == first && why.contains("failed to close"));
    assert!(cell.steps.last().is_some_and(is_reopened), "{:?}", cell.steps);
    cell.run(10 * MINUTE);
    assert_eq!(cell.steps.len(), 2);
    assert_ne!(cell.until_closing(), first);
}

#[test]
fn a_closing_channel_is_reopened_when_the_load_returns() {
    let mut cell = Cell::with_surplus();
    cell.moves_fail = true;
    let channel = cell.until_closing();
    cell.load = 400;
    cell.run(5);
    let expected = Step::Reopen(channel, "the load has risen again".into());
    assert_eq!(cell.steps.last(), Some(&expected));
}

#[test]
fn a_channel_that_an_operator_retired_is_not_replaced_until_a_node_comes() {
    let mut cell = Cell::with(10, 1);
    cell.channels[2] = ChannelPhase::Closing { pinned: true };
    cell.run(10);
    cell.assert_settled();
    assert_eq!(cell.open().len(), 2);
    cell.nodes = 4;
    cell.run(5);
    assert_eq!((cell.open().len(), cell.channels.len()), (4, 4));
}

#[test]
fn failed_moves_are_retried_within_minutes() {
    let mut cell = Cell::with(30, 150);
    cell.moves_fail = true;
    cell.run(MINUTE);
    assert!(cell.transfers > 0);
    cell.moves_fail = false;
    cell.run(3 * MINUTE);
    assert_eq!(cell.spread().len(), 3);
}
