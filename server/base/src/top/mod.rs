//! Which streams, basins, tokens and clients cause a node's load, in bounded memory.
//!
//! ```text
//!  requests ─► buffer of each thread ─► Space-Saving counters of the current window ─┬─► rates, with error bounds
//!                                       and those of the previous window ────────────┘
//! ```
//!
//! Older windows are dropped instead of being decayed, so a rate is the plain mean over a known time.

mod estimates;
mod summary;
#[cfg(test)]
mod tests;

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::estimates::{Bounds, Estimates};
use self::summary::Summary;
use crate::striped::Striped;

/// Counters for each kind and measure. A name with more than one part in this many of the load always has one.
const COUNTERS: usize = 512;
const WINDOW: Duration = Duration::from_secs(10);
/// A thread takes the lock of the counters once for this many entries.
const BUFFERED_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    Streams,
    Basins,
    Tokens,
    Clients,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Measure {
    /// Metered bytes of acknowledged appends
    Appended,
    /// Metered bytes of records that were read
    Read,
    /// Requests, and batches of sessions
    Requests,
}

/// One value for each [`Measure`], in their order.
pub type ByMeasure<T> = [T; 3];

/// Whom load counts for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub client: IpAddr,
    pub token: Option<AccessTokenId>,
    pub basin: Option<BasinName>,
    /// Counts only together with `basin`.
    pub stream: Option<StreamName>,
}

/// The load of one kind of names on one node.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// The time up to now that the rates are the mean of.
    pub span: Duration,
    /// Per second. Streams are named `BASIN/STREAM`.
    pub rates: ByMeasure<Estimates>,
}

pub struct Top {
    began: Instant,
    hasher: RandomState,
    buffers: Striped<Vec<Entry>>,
    /// The last window with an even number, and the last with an odd one.
    windows: Mutex<[Window; 2]>,
}

struct Entry {
    window: u64,
    source: Source,
    amounts: ByMeasure<u64>,
}

struct Window {
    number: u64,
    /// By [`Kind`].
    summaries: [ByMeasure<Summary<Name>>; 4],
}

enum Name {
    Stream(BasinName, StreamName),
    Basin(BasinName),
    Token(AccessTokenId),
    Client(IpAddr),
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream(basin, stream) => write!(f, "{basin}/{stream}"),
            Self::Basin(basin) => f.write_str(basin),
            Self::Token(id) => f.write_str(id),
            Self::Client(address) => write!(f, "{address}"),
        }
    }
}

impl Window {
    fn new(number: u64) -> Self {
        let summaries = std::array::from_fn(|_| std::array::from_fn(|_| Summary::new(COUNTERS)));
        Self { number, summaries }
    }

    fn add(&mut self, kind: Kind, hash: u64, amounts: ByMeasure<u64>, name: impl Fn() -> Name) {
        for (summary, amount) in self.summaries[kind as usize].iter_mut().zip(amounts) {
            summary.add(hash, amount, &name);
        }
    }
}

impl Top {
    pub fn new(now: Instant) -> Self {
        Self {
            began: now,
            hasher: RandomState::new(),
            buffers: Striped::default(),
            windows: Mutex::new([Window::new(0), Window::new(1)]),
        }
    }

    pub fn add(&self, now: Instant, source: &Source, amounts: ByMeasure<u64>) {
        let window = self.window_at(now);
        self.buffers.update(|buffer| match buffer.last_mut() {
            Some(last) if last.window == window && last.source == *source => {
                for (sum, amount) in last.amounts.iter_mut().zip(amounts) {
                    *sum += amount;
                }
            }
            _ => {
                buffer.push(Entry {
                    window,
                    source: source.clone(),
                    amounts,
                });
                if buffer.len() >= BUFFERED_MAX {
                    self.drain(buffer);
                }
            }
        });
    }

    /// The mean rates over the previous window and what has passed of the current one.
    pub fn report(&self, now: Instant, kind: Kind) -> Report {
        self.buffers.for_each(|buffer| self.drain(buffer));
        let current = self.window_at(now);
        let first = current.saturating_sub(1);
        let left_out = Duration::from_secs(first * WINDOW.as_secs());
        let span = (now.saturating_duration_since(self.began) - left_out).max(Duration::from_millis(1));
        let rates = std::array::from_fn(|measure| {
            let mut sum = Estimates::default();
            for number in first..=current {
                sum.add(&self.estimates(number, kind, measure));
            }
            sum.divide(span.as_secs_f64());
            sum
        });
        Report { span, rates }
    }

    fn estimates(&self, number: u64, kind: Kind, measure: usize) -> Estimates {
        let windows = self.windows.lock();
        let window = windows.iter().find(|window| window.number == number);
        window.map_or_else(Estimates::default, |window| {
            window.summaries[kind as usize][measure].estimates()
        })
    }

    fn window_at(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_secs() / WINDOW.as_secs()
    }

    fn drain(&self, buffer: &mut Vec<Entry>) {
        let mut windows = self.windows.lock();
        for entry in &*buffer {
            let window = &mut windows[(entry.window % 2) as usize];
            if window.number < entry.window {
                *window = Window::new(entry.window);
            }
            if window.number == entry.window {
                self.count(window, &entry.source, entry.amounts);
            }
        }
        drop(windows);
        buffer.clear();
    }

    fn count(&self, window: &mut Window, source: &Source, amounts: ByMeasure<u64>) {
        let hash = self.hasher.hash_one(source.client);
        window.add(Kind::Clients, hash, amounts, || Name::Client(source.client));
        if let Some(token) = &source.token {
            let hash = self.hasher.hash_one(token);
            window.add(Kind::Tokens, hash, amounts, || Name::Token(token.clone()));
        }
        let Some(basin) = &source.basin else { return };
        let hash = self.hasher.hash_one(basin);
        window.add(Kind::Basins, hash, amounts, || Name::Basin(basin.clone()));
        if let Some(stream) = &source.stream {
            let hash = self.hasher.hash_one((hash, stream));
            window.add(Kind::Streams, hash, amounts, || {
                Name::Stream(basin.clone(), stream.clone())
            });
        }
    }
}
