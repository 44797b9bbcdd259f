//! Judges progress: an append whose path is healthy is acknowledged within [`BOUND`], counting retries.
//!
//! Writers send batches of a quarter of a node's room through every node, in sessions and one by one. So every room is
//! full, and nodes forward to each other. Moves and drains excuse nothing. A port that is cut excuses all appends until the
//! node has had the time to give up its channels, and a stalled replica also those through its own node.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use millrace_client::{AppendSessionOptions, Basin, BasinConfig, Batch, Error, Stream, StreamConfig};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::faults::Kind;
use crate::findings::Findings;
use crate::trace;

pub const BASIN: &str = "progress-basin";
/// Well below the append timeout of these runs, which would end a deadlock.
pub const BOUND: Duration = Duration::from_secs(8);
/// From the cut of a port until other nodes serve the channels. A leader has to be replaced first.
pub const GIVEN_UP_WITHIN: Duration = Duration::from_secs(50);
/// From the end of a cut until the node has caught up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(15);

/// Writers through each node, of which every other one has a session.
const WRITERS: u64 = 12;
/// Batches that a session has under way.
const WINDOW: usize = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// Clones share what is known of faults.
#[derive(Clone)]
pub struct Progress {
    batch_bytes: usize,
    findings: Findings,
    /// By node: appends through it that begin before this are not judged.
    excused_until: Rc<RefCell<BTreeMap<u64, Duration>>>,
}

impl Progress {
    pub fn new(nodes: u64, room_bytes: usize, findings: Findings) -> Self {
        let excused_until = (1..=nodes).map(|node| (node, Duration::ZERO)).collect();
        Self {
            batch_bytes: room_bytes / 4,
            findings,
            excused_until: Rc::new(RefCell::new(excused_until)),
        }
    }

    /// Takes the port that is cut `now`, at every step.
    pub fn note(&self, now: Duration, (kind, cut_node, since): (Kind, u64, Duration)) {
        for (node, until) in self.excused_until.borrow_mut().iter_mut() {
            if kind == Kind::ClusterCut && *node == cut_node {
                *until = now + CAUGHT_UP_WITHIN;
            } else if now < since + GIVEN_UP_WITHIN {
                *until = now;
            }
        }
    }

    /// Writes until told to stop. `nodes` is the basin through each node.
    pub async fn run(&self, nodes: &[Basin], stop: &watch::Receiver<bool>) {
        let writers = (1..)
            .zip(nodes)
            .flat_map(|(node, basin)| (0..WRITERS).map(move |number| self.writer(node, basin, number, stop)));
        join_all(writers).await;
    }

    async fn writer(&self, node: u64, basin: &Basin, number: u64, stop: &watch::Receiver<bool>) {
        let stream = basin
            .stream(format!("through-{node}-{number}"))
            .expect("a valid name");
        // A node that starts refuses requests.
        while !*stop.borrow() && self.prepare(basin, &stream).await.is_err() {
            sleep(10 * PAUSE).await;
        }
        // Since when it has been trying to append.
        let mut since = trace::now();
        while !*stop.borrow() {
            let failed = if number.is_multiple_of(2) {
                self.session(node, &stream, &mut since, stop).await
            } else {
                let acked = in_time(since, stream.append(self.batch())).await;
                acked.map(|_| since = trace::now())
            };
            if let Err(why) = failed
                && trace::now() >= since + BOUND
            {
                if !self.is_excused(node, since) {
                    self.findings.add(format!(
                        "no progress: an append of writer {number} through node {node} at {since:?} was not acknowledged in {BOUND:?}: {why}"
                    ));
                }
                since = trace::now();
            }
            // Appends that are not judged only cost time.
            while !*stop.borrow() && self.is_excused(node, trace::now().saturating_sub(PAUSE)) {
                sleep(10 * PAUSE).await;
                since = trace::now();
            }
            sleep(PAUSE).await;
        }
    }

    async fn prepare(&self, basin: &Basin, stream: &Stream) -> Result<(), Error> {
        basin.ensure(BasinConfig::default()).await?;
        stream.ensure(StreamConfig::default()).await?;
        stream.append(self.batch()).await.map(drop)
    }

    /// Until it fails, or is excused. Moves `since` on with each acknowledgement.
    async fn session(
        &self,
        node: u64,
        stream: &Stream,
        since: &mut Duration,
        stop: &watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let session = stream.append_session(AppendSessionOptions::default())?;
        let mut sent = VecDeque::new();
        while !*stop.borrow() && !self.is_excused(node, trace::now().saturating_sub(PAUSE)) {
            while sent.len() < WINDOW {
                sent.push_back(in_time(*since, session.submit(self.batch())).await?);
            }
            in_time(*since, sent.pop_front().expect("the window is full")).await?;
            *since = trace::now();
            sleep(PAUSE).await;
        }
        Ok(())
    }

    fn batch(&self) -> Batch {
        Batch::new([vec![b'x'; self.batch_bytes]]).expect("a valid batch")
    }

    fn is_excused(&self, node: u64, began: Duration) -> bool {
        began <= self.excused_until.borrow()[&node]
    }
}

async fn in_time<T>(since: Duration, step: impl IntoFuture<Output = Result<T, Error>>) -> anyhow::Result<T> {
    Ok(timeout((since + BOUND).saturating_sub(trace::now()), step).await??)
}
