//! What an operator does on a node beside everything else: tours of streams, retirements, and late copies of commands.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use millrace_api::id::{ChannelId, StreamId};
use millrace_metadata::command::{CloseChannel, Command, CreateWatch, ReopenChannel};
use millrace_raft::group::Meta;
use millrace_server_channel::peer::channels::Channels;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::PATIENCE;
use crate::schedule::open_streams;
use crate::trace::{self, Trace};

/// Streams of one tour, and moves of each, at most.
const STREAMS_MAX: usize = 4;
const LEGS_MAX: u32 = 6;
/// After a move that failed.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Where there is a number, it decides everything about the errand.
#[derive(Debug)]
pub enum Errand {
    /// A few streams move there and back, until this time at most.
    Tour(u64, Duration),
    /// A channel is closed, and mostly reopened while it closes or later.
    Retire(u64),
    /// These are proposed once more. That cannot be told from a copy that the network has kept for long.
    Echo(Vec<Command>),
    /// Clients cannot set a watch's options for tests.
    CreateWatch(Box<CreateWatch>),
}

#[derive(Default)]
pub struct Errands {
    waiting: RefCell<Vec<Errand>>,
    news: Notify,
}

/// The node that carries them out.
#[derive(Clone, Copy)]
struct Operator<'a> {
    meta: &'a Meta,
    channels: &'a Channels,
    trace: &'a Trace,
}

impl Errands {
    pub fn add(&self, errand: Errand) {
        self.waiting.borrow_mut().push(errand);
        self.news.notify_one();
    }

    /// Carries out all of them side by side, as long as the process lives.
    pub async fn carry_out(&self, meta: &Meta, channels: &Channels, trace: &Trace) {
        let operator = Operator {
            meta,
            channels,
            trace,
        };
        // They were meant for an earlier process.
        self.waiting.borrow_mut().clear();
        let mut running = FuturesUnordered::new();
        loop {
            running.extend(self.waiting.take().into_iter().map(|errand| operator.run(errand)));
            tokio::select! {
                biased;
                () = self.news.notified() => {}
                Some(()) = running.next() => {}
            }
        }
    }
}

impl Operator<'_> {
    async fn run(self, errand: Errand) {
        let done = match errand {
            Errand::Tour(seed, until) => self.tour(SmallRng::seed_from_u64(seed), until).await,
            Errand::Retire(seed) => self.retire(SmallRng::seed_from_u64(seed)).await,
            Errand::CreateWatch(command) => self.meta.propose(*command).await.map(drop).map_err(Into::into),
            Errand::Echo(commands) => {
                join_all(commands.into_iter().map(|command| self.echo(command))).await;
                Ok(())
            }
        };
        if let Err(why) = done {
            self.trace.line(&format!("an errand is not done: {why}"));
        }
    }

    async fn tour(self, mut rng: SmallRng, until: Duration) -> anyhow::Result<()> {
        let mut open = self.meta.state().at_once(|view| open_streams(&view))?;
        open.shuffle(&mut rng);
        // Streams of one channel share their flushes when they move together.
        let first = open.first().context("no stream is open")?.1;
        open.sort_by_key(|(_, channel)| *channel != first);
        open.truncate(rng.random_range(1..=STREAMS_MAX));
        let travel = |(stream, _)| self.travel(stream, SmallRng::seed_from_u64(rng.random()), until);
        join_all(open.into_iter().map(travel)).await.into_iter().collect()
    }

    /// A move that fails is asked for again with the same target, so that a channel with void frames gets the stream.
    async fn travel(self, stream: StreamId, mut rng: SmallRng, until: Duration) -> anyhow::Result<()> {
        let (mut legs, pause_ms): (u32, u64) = (rng.random_range(1..=LEGS_MAX), 1 << rng.random_range(3..11));
        let mut wanted = None;
        while legs > 0 && trace::now() < until {
            let record = self.meta.state().stream_by_id(stream)?;
            let from = record
                .and_then(|it| it.open)
                .context("the stream is not open")?
                .channel;
            let others = self.others(from)?;
            let to = wanted.filter(|to| others.contains(to));
            let to = to.or_else(|| self.choose(from, &others, &mut rng));
            let to = to.context("there is no other channel")?;
            match timeout(PATIENCE, self.channels.move_stream(stream, from, to)).await? {
                Ok(moved) => {
                    let still = moved.stood_still;
                    self.trace
                        .line(&format!("{stream} went from channel {from} to {to}: {still:?}"));
                    legs -= 1;
                    wanted = rng.random::<bool>().then_some(from);
                    sleep(Duration::from_millis(rng.random_range(0..pause_ms))).await;
                }
                Err(why) => {
                    self.trace.line(&format!("not moved: {why}"));
                    wanted = Some(to);
                    sleep(AGAIN_AFTER).await;
                }
            }
        }
        Ok(())
    }

    /// Mostly a channel of a third node, which neither leads nor has the stream.
    fn choose(self, from: ChannelId, others: &[ChannelId], rng: &mut SmallRng) -> Option<ChannelId> {
        let owner = |channel| Some(self.meta.state().channel_owner(channel).ok()??.node.0);
        let avoided = [owner(from), self.meta.metrics().leader];
        let third = others.iter().copied().filter(|to| !avoided.contains(&owner(*to)));
        let third = third.collect::<Vec<_>>().choose(rng).copied();
        third
            .filter(|_| rng.random_ratio(3, 4))
            .or_else(|| others.choose(rng).copied())
    }

    /// The other open channels of its class.
    fn others(self, channel: ChannelId) -> anyhow::Result<Vec<ChannelId>> {
        let all = self.meta.state().channels()?;
        let class = all.iter().find(|it| it.channel == channel).map(|it| it.class);
        let open = all
            .iter()
            .filter(|it| it.phase.is_open() && Some(it.class) == class);
        Ok(open
            .map(|it| it.channel)
            .filter(|other| *other != channel)
            .collect())
    }

    async fn retire(self, mut rng: SmallRng) -> anyhow::Result<()> {
        let open = self.meta.state().at_once(|view| open_streams(&view))?;
        let all = self.meta.state().channels()?;
        let with_a_stream = open.choose(&mut rng).map(|(_, channel)| *channel);
        let any = all.choose(&mut rng).map(|it| it.channel);
        let channel = with_a_stream.filter(|_| rng.random_ratio(2, 3)).or(any);
        let channel = channel.context("there is no channel")?;
        // The leader reopens one that is not pinned as soon as it misses it.
        let pinned = rng.random_ratio(3, 4);
        self.meta.propose(CloseChannel { channel, pinned }).await?;
        let reopened_after_ms = match rng.random_range(0..4) {
            0 => return Ok(()),
            1 => rng.random_range(0..150),
            _ => rng.random_range(150..4_000),
        };
        sleep(Duration::from_millis(reopened_after_ms)).await;
        self.meta.propose(ReopenChannel { channel }).await?;
        Ok(())
    }

    async fn echo(self, command: Command) {
        let name = command.name();
        let outcome = self.meta.propose(command).await.map(drop);
        self.trace.line(&format!("a late copy of {name}: {outcome:?}"));
    }
}
