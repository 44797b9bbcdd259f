//! Watches the commands that nodes apply: for the moments that faults wait for, for late copies, and to count what a run
//! has exercised.

mod records;
mod tally;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use millrace_api::id::{ChannelId, StreamId, StreamletId};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::{Command, CommitFlush, Response};
use millrace_metadata::refused::Refused;
use millrace_raft::knowledge::Knowledge;
use millrace_server_base::env::Env;
use millrace_server_node::node::cache::Cache;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};

use self::records::Records;
pub use self::tally::Tally;
use crate::findings::Findings;
use crate::store::{Asked, Request};

/// Commands that are kept for late copies, and how many of them come at a time, at most.
const RECENT_MAX: usize = 24;
const COPIES_MAX: usize = 8;

/// A step of a move or a retirement. Unless it says otherwise, it is when the first node applies a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Moment {
    /// A stream is offered.
    Offered,
    /// The old owner sends a segment object to a store. With as little unflushed as in these runs, that is the move's only
    /// flush, which begins when the cut is sent.
    Cut,
    /// A flush of an offered stream is committed.
    Flushed,
    /// The old owner applies that commit, and so proposes to complete the move.
    Asked,
    Moved,
    Withdrawn,
    /// A channel begins to close.
    Closed,
    Retired,
}

/// A moment, and the channels that it is about.
#[derive(Debug, Clone, Copy)]
pub struct Event {
    pub moment: Moment,
    pub from: ChannelId,
    /// For a retirement the same as `from`.
    pub to: ChannelId,
    /// It counts only if this machine serves `from`.
    pub on: Option<u64>,
}

/// Of one run. Clones share them.
#[derive(Clone)]
pub struct Events(Arc<Mutex<Inner>>);

struct Inner {
    /// The highest index that any node has applied.
    index: u64,
    /// Since they were last taken.
    new: Vec<Event>,
    /// The last offer of each stream, until it is decided.
    offers: BTreeMap<StreamId, Offered>,
    /// The channels that are closing or retired, and whether they are retired.
    closed: BTreeMap<ChannelId, bool>,
    /// Newest last. Refused ones too.
    recent: VecDeque<Command>,
    tally: Tally,
    /// What each cache has served so far.
    hits: Vec<Box<dyn Fn() -> u64 + Send>>,
    records: Records,
}

#[derive(Clone, Copy)]
struct Offered {
    offer: StreamletId,
    from: ChannelId,
    to: ChannelId,
    is_cut: bool,
}

/// One process, as its metadata group reports to it.
struct Watcher {
    machine: u64,
    events: Events,
    /// What the process knows, in a run with an upgrade.
    knowledge: Option<Arc<dyn Knowledge>>,
}

impl Events {
    pub fn new(findings: Findings) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            index: 0,
            new: Vec::new(),
            offers: BTreeMap::new(),
            closed: BTreeMap::new(),
            recent: VecDeque::new(),
            tally: Tally::default(),
            hits: Vec::new(),
            records: Records::new(findings),
        })))
    }

    /// The surroundings of a process on this machine whose commands are watched.
    pub fn watch(&self, machine: u64, env: Env) -> Env {
        let watcher = Watcher {
            machine,
            events: self.clone(),
            knowledge: env.knowledge.clone(),
        };
        Env {
            knowledge: Some(Arc::new(watcher)),
            ..env
        }
    }

    pub fn count_hits_of(&self, cache: &Cache) {
        let pages = cache.state().pages.stats().zone_served.clone();
        let chunks = cache.state().chunks.stats().zone_served.clone();
        self.0
            .lock()
            .hits
            .push(Box::new(move || pages.get() + chunks.get()));
    }

    /// What has happened since the last call. `requests` were sent to the stores meanwhile.
    pub fn take(&self, requests: &[Request]) -> Vec<Event> {
        let mut inner = self.0.lock();
        let creates = requests.iter().filter(|request| request.asked != Asked::Delete);
        for object in creates.filter_map(|request| request.key.parse::<SegmentObjectId>().ok()) {
            if object.origin == SegmentOrigin::Flush {
                inner.flushes(object.channel);
            }
        }
        std::mem::take(&mut inner.new)
    }

    /// Some of the last commands of moves and retirements.
    pub fn recent(&self, seed: u64) -> Vec<Command> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let count = rng.random_range(1..=COPIES_MAX);
        let inner = self.0.lock();
        inner.recent.iter().cloned().choose_multiple(&mut rng, count)
    }

    pub fn tally(&self) -> Tally {
        let inner = self.0.lock();
        Tally {
            cache_hits: inner.hits.iter().map(|hits| hits()).sum(),
            ..inner.tally
        }
    }

    /// After a forced recovery the log goes on from an earlier entry, and no former proposer reaches it.
    pub fn begin_anew(&self) {
        let mut inner = self.0.lock();
        inner.index = 0;
        inner.recent.clear();
    }
}

impl Inner {
    /// The first node applies the entry.
    fn decided(&mut self, index: u64, command: &Command, is_taken: bool) {
        let is_repeated = match command {
            Command::OfferStream(_)
            | Command::CompleteMove(_)
            | Command::WithdrawOffer(_)
            | Command::CloseChannel(_)
            | Command::RetireChannel(_)
            | Command::ReopenChannel(_) => true,
            Command::CommitFlush(flush) => flush.from == flush.through,
            _ => false,
        };
        if is_repeated {
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(command.clone());
        }
        if is_taken {
            self.taken(index, command);
        }
    }

    /// A copy of a command that was taken is taken again, and counts once.
    fn taken(&mut self, index: u64, command: &Command) {
        match command {
            Command::OfferStream(c) => {
                let offered = Offered {
                    offer: StreamletId(index),
                    from: c.from,
                    to: c.to,
                    is_cut: false,
                };
                self.offers.insert(c.stream, offered);
                self.add(Moment::Offered, c.from, c.to);
            }
            Command::CommitFlush(c) => {
                if let Some(offered) = self.offer_in(c) {
                    self.add(Moment::Flushed, offered.from, offered.to);
                }
            }
            Command::CompleteMove(c) => {
                self.tally.moves += u64::from(self.end_offer(c.stream, c.offer, Moment::Moved));
            }
            Command::WithdrawOffer(c) => {
                self.tally.withdrawn += u64::from(self.end_offer(c.stream, c.offer, Moment::Withdrawn));
            }
            Command::CloseChannel(c) if !self.closed.contains_key(&c.channel) => {
                self.closed.insert(c.channel, false);
                self.add(Moment::Closed, c.channel, c.channel);
            }
            Command::RetireChannel(c) if self.closed.get(&c.channel) == Some(&false) => {
                self.closed.insert(c.channel, true);
                self.tally.retirements += 1;
                self.add(Moment::Retired, c.channel, c.channel);
            }
            Command::ReopenChannel(c) => {
                self.tally.reopenings += u64::from(self.closed.remove(&c.channel).is_some());
            }
            Command::RegisterWorker(_) => self.tally.workers += 1,
            _ => {}
        }
    }

    /// The offer of a stream that the flush names.
    fn offer_in(&self, flush: &CommitFlush) -> Option<Offered> {
        let offers = flush.streams.iter().filter_map(|it| self.offers.get(&it.stream));
        offers.copied().find(|offered| offered.from == flush.channel)
    }

    /// The owner of the channel begins to upload a flush.
    fn flushes(&mut self, from: ChannelId) {
        for offered in self
            .offers
            .values_mut()
            .filter(|it| it.from == from && !it.is_cut)
        {
            offered.is_cut = true;
            let (moment, to) = (Moment::Cut, offered.to);
            self.new.push(Event {
                moment,
                from,
                to,
                on: None,
            });
        }
    }

    /// Whether it was the stream's last offer, and not decided yet.
    fn end_offer(&mut self, stream: StreamId, offer: StreamletId, moment: Moment) -> bool {
        let Some(offered) = self.offers.get(&stream).copied().filter(|it| it.offer == offer) else {
            return false;
        };
        self.offers.remove(&stream);
        self.add(moment, offered.from, offered.to);
        true
    }

    fn add(&mut self, moment: Moment, from: ChannelId, to: ChannelId) {
        self.new.push(Event {
            moment,
            from,
            to,
            on: None,
        });
    }
}

impl Knowledge for Watcher {
    fn request(&self, message: &str, bytes: &[u8]) -> Vec<u8> {
        self.events.0.lock().records.check(message, bytes);
        match &self.knowledge {
            Some(knowledge) => knowledge.request(message, bytes),
            None => bytes.to_vec(),
        }
    }

    fn row(&self, family: &str, key: &[u8], row: Vec<u8>) -> Option<Vec<u8>> {
        self.events.0.lock().records.check(family, &row);
        match &self.knowledge {
            Some(knowledge) => knowledge.row(family, key, row),
            None => Some(row),
        }
    }

    fn applied(&self, index: u64, command: &Command, outcome: &Result<Response, Refused>) {
        let mut inner = self.events.0.lock();
        if index > inner.index {
            inner.index = index;
            inner.decided(index, command, outcome.is_ok());
        }
        if let Command::CommitFlush(flush) = command
            && let Some(offered) = inner.offer_in(flush).filter(|offered| offered.offer.0 < index)
        {
            inner.new.push(Event {
                moment: Moment::Asked,
                from: offered.from,
                to: offered.to,
                on: Some(self.machine),
            });
        }
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watcher({:?})", self.knowledge)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} on channel {}", self.moment, self.from)
    }
}
