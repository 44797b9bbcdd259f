//! A client that does one random thing after the other to a growing set of streams. Most of them are left alone for
//! seconds, so every kind of change hits open and dormant streams, and is the last one of some stream.

use std::time::Duration;

use anyhow::ensure;
use millrace_client::{
    Basin, BasinConfig, Batch, Error, Patch, RetentionPolicy, Stream, StreamConfig, StreamReconfiguration,
};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{LONG_SECS, PASSING_BASIN, SHORT_SECS, pick};
use crate::findings::Findings;

/// Names that one client uses.
const NAMES_MAX: usize = 16;
/// From the end of the clients' work until a deleted stream is gone for every node.
const PURGED_WITHIN: Duration = Duration::from_secs(60);

pub struct Tenant {
    number: u64,
    /// Its basin, through each node.
    nodes: Vec<Basin>,
    rng: SmallRng,
    findings: Findings,
    names: Vec<String>,
    /// How many names it has made up.
    named: u64,
}

impl Tenant {
    pub fn new(number: u64, nodes: Vec<Basin>, rng: SmallRng, findings: Findings) -> Self {
        Self {
            number,
            nodes,
            rng,
            findings,
            names: Vec::new(),
            named: 0,
        }
    }

    pub async fn run(&mut self, stop: &watch::Receiver<bool>) -> Result<(), Error> {
        let mut has_basin = false;
        while !*stop.borrow() {
            let basin = pick(&self.nodes, &mut self.rng).clone();
            let done = match self.rng.random_range(0..60) {
                _ if !has_basin => self.set_defaults(&basin).await,
                0..3 => self.set_defaults(&basin).await,
                3 if basin.name() == PASSING_BASIN => basin.delete().await,
                _ => {
                    let at = self.draw_name();
                    self.change(&basin.stream(&self.names[at])?, at).await
                }
            };
            has_basin = match &done {
                Ok(()) => true,
                Err(error) => has_basin && error.code() != Some("basin_not_found"),
            };
            self.note(done);
            sleep(Duration::from_millis(self.rng.random_range(0..250))).await;
        }
        Ok(())
    }

    /// No node may go on saying that a stream is being deleted.
    pub async fn names_must_be_usable(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + PURGED_WITHIN;
        let is_pending = |error: Error| error.code() == Some("stream_deletion_pending");
        for (node, basin) in (1u64..).zip(&self.nodes) {
            for name in &self.names {
                let stream = basin.stream(name)?;
                while stream.check_tail().await.is_err_and(is_pending) {
                    ensure!(
                        Instant::now() < deadline,
                        "node {node} says that stream {name} is being deleted, {PURGED_WITHIN:?} after its last use"
                    );
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
        Ok(())
    }

    /// Gives a third of its streams a short retention, a short delete-on-empty age, or both.
    pub async fn shorten_some(&mut self) -> Result<(), Error> {
        for at in (0..self.names.len()).step_by(3) {
            let secs = self.rng.random_range(1..=SHORT_SECS);
            let change = self.either(RetentionPolicy::Age(secs), secs);
            let stream = pick(&self.nodes, &mut self.rng).stream(&self.names[at])?;
            let done = stream.reconfigure(change).await;
            self.note(done.map(drop));
        }
        Ok(())
    }

    /// Whatever fails is left at that: faults and the other operations explain any refusal.
    fn note(&self, done: Result<(), Error>) {
        if let Err(error @ Error::Corrupt(_)) = done {
            self.findings.add(format!("a malformed response: {error}"));
        }
    }

    /// The position of a name. The first one is used so often that its segments are compacted and packed.
    fn draw_name(&mut self) -> usize {
        if self.names.is_empty() || (self.names.len() < NAMES_MAX && self.rng.random_ratio(1, 4)) {
            let name = self.new_name();
            self.names.push(name);
            self.names.len() - 1
        } else if self.rng.random_ratio(1, 3) {
            0
        } else {
            self.rng.random_range(0..self.names.len())
        }
    }

    fn new_name(&mut self) -> String {
        self.named += 1;
        format!("brief-{}-{}", self.number, self.named)
    }

    async fn change(&mut self, stream: &Stream, at: usize) -> Result<(), Error> {
        match self.rng.random_range(0..if at == 0 { 60 } else { 20 }) {
            0..2 => stream.ensure(self.config()).await.map(drop),
            2..8 => {
                let (retention, min_age) = (self.retention(), self.min_age());
                stream
                    .reconfigure(self.either(retention, min_age))
                    .await
                    .map(drop)
            }
            8..11 => {
                let tail = stream.check_tail().await?.seq_num;
                // Everything with the command itself, all but the command, or a part.
                let points = [tail + 1, tail, self.rng.random_range(0..=tail)];
                stream.trim(*pick(&points, &mut self.rng)).await.map(drop)
            }
            11 => {
                let deleted = stream.delete().await;
                // The request may still be under way, and would then rightly delete the next stream of this name.
                if deleted.as_ref().is_err_and(Error::may_have_happened) {
                    self.names[at] = self.new_name();
                }
                deleted?;
                // Some node gets to know the stream as one that is being deleted.
                let other = pick(&self.nodes, &mut self.rng).stream(stream.name())?;
                other.check_tail().await.map(drop)
            }
            // A refused first append leaves an empty stream.
            12 => {
                let batch = Batch::new(["refused"])?.match_seq_num(1 << 40);
                stream.append(batch).await.map(drop)
            }
            _ => {
                let body = "x".repeat(self.rng.random_range(1..150));
                let batch = Batch::new(vec![body; self.rng.random_range(1..=3)])?;
                stream.append(batch).await.map(drop)
            }
        }
    }

    async fn set_defaults(&mut self, basin: &Basin) -> Result<(), Error> {
        let config = BasinConfig {
            default_stream_config: self.config(),
            create_stream_on_append: true,
            ..BasinConfig::default()
        };
        basin.ensure(config).await.map(drop)
    }

    fn config(&mut self) -> StreamConfig {
        let (retention, min_age) = (self.retention(), self.min_age());
        StreamConfig {
            retention: self.rng.random_ratio(3, 4).then_some(retention),
            delete_on_empty_min_age_secs: self.rng.random_ratio(3, 4).then_some(min_age),
            ..StreamConfig::default()
        }
    }

    /// A change of one of the two, or of both.
    fn either(&mut self, retention: RetentionPolicy, min_age: u64) -> StreamReconfiguration {
        let (retention, min_age) = match self.rng.random_range(0..3) {
            0 => (Patch::Set(retention), Patch::Keep),
            1 => (Patch::Keep, Patch::Set(min_age)),
            _ => (Patch::Set(retention), Patch::Set(min_age)),
        };
        StreamReconfiguration {
            retention,
            delete_on_empty_min_age_secs: min_age,
            ..StreamReconfiguration::default()
        }
    }

    fn retention(&mut self) -> RetentionPolicy {
        match self.rng.random_range(0..4) {
            0 => RetentionPolicy::Infinite,
            1 => RetentionPolicy::Age(LONG_SECS),
            _ => RetentionPolicy::Age(self.rng.random_range(1..=SHORT_SECS)),
        }
    }

    fn min_age(&mut self) -> u64 {
        match self.rng.random_range(0..4) {
            0 => 0,
            1 => LONG_SECS,
            _ => self.rng.random_range(1..=SHORT_SECS),
        }
    }
}
