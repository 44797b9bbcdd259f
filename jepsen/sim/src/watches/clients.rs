//! A consumer of each watch, and writers that leave each stream alone after a few changes. In a workload's streams, a later
//! event would cover a lost one.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use millrace_client::{Basin, Batch, Error, Stream, StreamConfig, WatchUpdate};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::sleep;

use super::ledger::{Key, Ledger, State, States, merge};
use super::{NAMES, PROMPT, RETRY_PAUSE, Watches};
use crate::cluster::World;

/// The prefix of the writers' streams.
pub const WRITE_ONCE: &str = "write-once/";

/// The output of `follow_watch` since its last reset.
#[derive(Default)]
pub struct Consumer {
    view: States,
    /// `None` until the list is complete.
    listed: Option<States>,
}

impl Consumer {
    pub fn check(&self, ledger: &Ledger) -> anyhow::Result<()> {
        let listed = self.listed.as_ref().context("it has no list")?;
        ledger.compare(&self.view, |key, state| {
            *state != State::Deleted || listed.contains_key(key)
        })
    }

    /// Deleted streams that it takes for live. A late event can name a stream that was deleted before the list.
    pub fn stale(&self, ledger: &Ledger) -> impl Iterator<Item = &Key> {
        let live = self.view.iter().filter(|(_, state)| **state != State::Deleted);
        live.map(|(key, _)| key)
            .filter(|key| ledger.flushed_tail(key).is_none())
    }
}

impl Watches {
    /// The clients run until the result is dropped. `basins` is the basin through each node.
    pub fn start(self: &Rc<Self>, basins: &[Basin], world: &World) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for (number, name) in NAMES.into_iter().enumerate() {
            tasks.spawn_local(self.clone().consume(name, basins.to_vec(), world.clone()));
            tasks.spawn_local(
                self.clone()
                    .write(number as u64, basins[number % basins.len()].clone()),
            );
        }
        tasks
    }

    /// Ends before a forced recovery, which would report the new streams as a loss.
    async fn write(self: Rc<Self>, writer: u64, basin: Basin) {
        let mut rng = SmallRng::seed_from_u64(self.seed ^ (writer + 1));
        let (mut count, mut deleted) = (0, VecDeque::new());
        while !self.faults_are_over.get() {
            if self.exist() {
                count += 1;
                let reused = if deleted.len() > 1 {
                    deleted.pop_front()
                } else {
                    None
                };
                let name = reused.unwrap_or_else(|| format!("{WRITE_ONCE}{writer}-{count}"));
                let stream = basin.stream(&name).expect("a valid name");
                if let Ok(true) = change(&stream, &mut rng).await {
                    deleted.push_back(name);
                }
            }
            // The pauses grow, because every stream slows the invariants down.
            sleep(Duration::from_millis(rng.random_range(0..600 + 50 * count))).await;
        }
    }

    async fn consume(self: Rc<Self>, name: &'static str, basins: Vec<Basin>, world: World) {
        let mut rng = SmallRng::seed_from_u64(self.seed);
        let mut stream = |name: &str| {
            basins[rng.random_range(0..basins.len())]
                .stream(name)
                .expect("a valid name")
        };
        self.consumers.borrow_mut().insert(name, Consumer::default());
        loop {
            sleep(RETRY_PAUSE).await;
            let mut updates = stream(name).follow_watch();
            while self.exist()
                && let Some(Ok(update)) = updates.next().await
            {
                let mut consumers = self.consumers.borrow_mut();
                let consumer = consumers.entry(name).or_default();
                match update {
                    WatchUpdate::Reset => *consumer = Consumer::default(),
                    WatchUpdate::Listed => consumer.listed = Some(consumer.view.clone()),
                    WatchUpdate::Stream(it) => {
                        let (key, state) = ((it.name, it.tag), State::new(it.tail, it.closed, it.deleted));
                        let is_new = merge(&mut consumer.view, key.clone(), state);
                        if is_new
                            && name == PROMPT
                            && consumer.listed.is_some()
                            && self.ledger.borrow().active.contains(&key)
                        {
                            spawn_local(self.clone().probe(stream(&key.0), key, it.tail, world.clone()));
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    /// The records of an event must be readable at once. Later, others could have taken their sequence numbers.
    async fn probe(self: Rc<Self>, stream: Stream, key: Key, reported: u64, world: World) {
        let Ok(tail) = stream.check_tail().await.map(|it| it.seq_num) else {
            return;
        };
        // The answer may be from a later stream of this name, so the ledger has to catch up.
        let index = self.ledger.borrow().index;
        while self.ledger.borrow().index == index {
            sleep(RETRY_PAUSE).await;
        }
        match self.ledger.borrow().flushed_tail(&key) {
            Some(_) if tail < reported && !world.recovery.has_begun() => world.findings.add(format!(
                "watches: an event has the tail {reported} for {key:?}, which then ends at {tail}"
            )),
            Some(0) if reported > 0 => world
                .trace
                .line(&format!("reported before its first flush: {}", key.0)),
            _ => {}
        }
    }
}

/// Returns whether it has deleted the stream.
async fn change(stream: &Stream, rng: &mut SmallRng) -> Result<bool, Error> {
    stream.create(StreamConfig::default()).await?;
    for _ in 0..rng.random_range(0..3) {
        stream.append(Batch::new(["once"])?).await?;
    }
    sleep(Duration::from_millis(rng.random_range(0..300))).await;
    match rng.random_range(0..6) {
        0 => stream.close().await.map(|_| false),
        1 | 2 => stream.delete().await.map(|()| true),
        _ => Ok(false),
    }
}
