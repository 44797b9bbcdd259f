//! A misbehaving client: one kind with one token. It reconnects until it is dropped, and counts what it achieves.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;
use tokio::sync::Mutex as Queue;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use super::kinds::{Kind, Proof, Token, Wire};
use super::{over_http2, over_tcp};

/// Bytes that are sent in one turn.
pub(super) const PIECE_LEN: usize = 64 * 1024;
/// Between two bytes that are sent or read slowly.
pub(super) const DRIP: Duration = Duration::from_secs(1);
/// Longest mean pause before a new connection.
const RECONNECT: Duration = Duration::from_secs(1);

/// What a misbehaving client achieved.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Tally {
    /// Connections that it opened.
    pub connections: u64,
    /// Requests that it began. Hand-written bytes count as one for each connection.
    pub requests: u64,
    /// Bytes that it sent; with the `h2` crate, those of bodies.
    pub bytes: u64,
    /// Connections and streams that a node closed or reset.
    pub cut: u64,
    /// Responses by status, such as `401` or `grpc-7`. On an HTTP/1.1 connection only the first counts.
    pub responses: BTreeMap<String, u64>,
}

/// Limits the connections, requests and pieces per second of all who share it.
#[derive(Clone)]
pub(super) struct Pace(Arc<Queue<Interval>>);

pub(super) struct Offender {
    /// Its request has the token.
    pub kind: Kind,
    pub token: Token,
    pub tally: Mutex<Tally>,
    /// What it sends first on a connection, unless the `h2` crate does.
    pub opening: Bytes,
    pace: Pace,
    /// Only one of its requests waits for the pace at a time, so that all offenders get equal turns.
    queue: Queue<()>,
    rng: Mutex<SmallRng>,
}

impl Tally {
    pub(super) fn respond(&mut self, status: &str) {
        *self.responses.entry(status.to_owned()).or_default() += 1;
    }

    fn has_success(&self) -> bool {
        self.responses.keys().any(|status| status.starts_with('2'))
    }
}

impl Pace {
    pub fn per_second(turns: u32) -> Self {
        let mut ticks = interval(Duration::from_secs(1) / turns);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self(Arc::new(Queue::new(ticks)))
    }
}

impl Offender {
    pub fn new(kind: Kind, token: Token, pace: Pace, seed: u64) -> Arc<Self> {
        Arc::new(Self {
            opening: over_tcp::opening(&kind),
            kind,
            token,
            tally: Mutex::default(),
            pace,
            queue: Queue::new(()),
            rng: Mutex::new(SmallRng::seed_from_u64(seed)),
        })
    }

    pub fn name(&self) -> String {
        format!("{} with token {}", self.kind.name, self.token.name())
    }

    /// Whether it has achieved what its kind is meant to.
    pub fn is_proven(&self) -> bool {
        let tally = self.tally.lock();
        match self.kind.proof {
            Proof::Sent => tally.requests > 0,
            Proof::Success if self.token >= self.kind.needs => tally.has_success(),
            Proof::Success | Proof::Response => !tally.responses.is_empty(),
        }
    }

    /// Starts a task for each of its connections to these nodes.
    pub fn spawn(self: &Arc<Self>, nodes: &[SocketAddr], tasks: &mut JoinSet<Infallible>) {
        for _ in 0..self.kind.connections {
            for node in nodes {
                tasks.spawn(self.clone().keep_connecting(*node));
            }
        }
    }

    async fn keep_connecting(self: Arc<Self>, node: SocketAddr) -> Infallible {
        loop {
            self.turn().await;
            let ended = match self.kind.wire {
                Wire::Http2 => over_http2::connection(&self, node).await,
                Wire::Http1 | Wire::Raw(_) => over_tcp::connection(&self, node).await,
            };
            if ended.is_err() {
                self.tally.lock().cut += 1;
            }
            self.rest(self.kind.pause.min(RECONNECT)).await;
        }
    }

    /// Waits until it may connect, or send a request or a piece.
    pub async fn turn(&self) {
        let _first = self.queue.lock().await;
        self.pace.0.lock().await.tick().await;
    }

    /// Sleeps for about this long.
    pub async fn rest(&self, mean: Duration) {
        let factor = self.rng.lock().random_range(0.5..1.5);
        sleep(mean.mul_f64(factor)).await;
    }
}
