//! Spreads load over the cell: the leader has streams change their channels while clients use them.
//!
//! ```text
//!  heartbeats: what each channel carries ─► plan ─► order ─► the owner of the stream hands it over (`channel/moving`)
//!                                                    └─────► log, which `millrace cluster moves` shows
//! ```
//!
//! If all channels of a class are full for minutes, there is another one for it. No channel is ever removed: an idle one
//! costs nothing.
//!
//! One stream moves at a time. A new leader watches for a while first. A stream that has moved stays where it is for some
//! minutes, whatever it does there, and after several failures in a row nothing is tried for as long.

mod log;
mod plan;

use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::StreamId;
use millrace_raft::command::MoveStream;
use millrace_raft::group::Meta;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub use self::log::{Change, Entry, MoveLog, Outcome};
pub use self::plan::Busy;
use self::plan::{Marks, Order};
use super::Control;
use crate::config::{Balance, BalanceConfig};
use crate::peer::channels::Channels;

/// A new leader orders nothing for so many intervals.
const WATCHED: u32 = 6;
/// A stream that has moved stays for so many.
const STAYS: u32 = 60;
/// After an order the next one waits until channels have looked at their streams so often.
const SETTLES: u32 = 3;
/// Failures in a row after which nothing is ordered for as long as a stream stays.
const FAILURES_MAX: u32 = 3;
/// All channels have to be full for so many looks in a row before there is another one.
const FULL_LOOKS: u32 = 30;

/// What the last looks have found.
#[derive(Default)]
struct Past {
    /// In a row.
    failures: u32,
    /// Looks in a row at which all channels of a class were full.
    full: u32,
}

impl Past {
    /// The class whose channels are all full, once they have been for long.
    fn full_for_long(&mut self, full: Option<StorageClass>) -> Option<StorageClass> {
        self.full = full.map_or(0, |_| self.full + 1);
        full.filter(|_| self.full >= FULL_LOOKS)
            .inspect(|_| self.full = 0)
    }
}

/// Runs on every node, and acts on the one that leads.
pub struct Balancer {
    pub config: BalanceConfig,
    pub meta: Meta,
    pub control: Control,
    pub channels: Channels,
    pub log: MoveLog,
    /// How often channels look at their streams.
    pub looks_every: Duration,
}

impl Balancer {
    /// Until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        if self.config.mode == Balance::Off {
            return;
        }
        let mut past = Past::default();
        let mut pause = Duration::ZERO;
        loop {
            tokio::select! {
                () = sleep(pause.max(self.config.interval)) => {}
                () = stop.cancelled() => return,
            }
            tokio::select! {
                waits = self.look(&mut past) => pause = waits,
                () = stop.cancelled() => return,
            }
        }
    }

    /// Has streams move if load is uneven. Returns how long to wait at least before the next look.
    async fn look(&self, past: &mut Past) -> Duration {
        let interval = self.config.interval;
        let Some(channels) = self.control.observed_channels(interval * WATCHED) else {
            past.full = 0;
            return Duration::ZERO;
        };
        if self
            .meta
            .version()
            .is_ok_and(|version| version < MoveStream::SINCE)
        {
            return Duration::ZERO;
        }
        let lately = self.log.lately(interval * STAYS);
        let marks = Marks::of(self.config.channel_load);
        if let Some(class) = past.full_for_long(marks.all_full(&channels, self.config.channels_max)) {
            return self.add_channel(class).await;
        }
        let Some(order) = marks.next(&channels, |stream| lately.contains(&stream)) else {
            return Duration::ZERO;
        };
        tracing::info!(from = %order.from, to = %order.to, streams = order.streams.len(), why = order.why, "load is unbalanced");
        if self.config.mode == Balance::Advise {
            for stream in &order.streams {
                self.note(&order, *stream, Outcome::Advised);
            }
            // Nothing has changed, so the advice would be the same.
            return interval * STAYS;
        }
        for stream in &order.streams {
            // Another leader may balance by now.
            if self.control.observed_loads().is_none() {
                break;
            }
            let outcome = self.carry_out(&order, *stream).await;
            past.failures = match &outcome {
                Outcome::NotMoved(_) => past.failures + 1,
                _ => 0,
            };
            self.note(&order, *stream, outcome);
            if past.failures >= FAILURES_MAX {
                tracing::warn!("stream moves failed repeatedly; pausing load balancing");
                past.failures = 0;
                return interval * STAYS;
            }
        }
        self.looks_every * SETTLES
    }

    /// Has another channel created, or says that it should be. Returns as [`Balancer::look`] does.
    async fn add_channel(&self, class: StorageClass) -> Duration {
        let created = match self.config.mode {
            Balance::Advise => None,
            Balance::On | Balance::Off => match self.control.add_channel(class).await {
                Ok(channel) => Some(channel),
                Err(error) => {
                    tracing::info!(%error, "all channels are full; failed to create another");
                    return Duration::ZERO;
                }
            },
        };
        let why = format!("all {} channels are full", class.name());
        tracing::info!(created = ?created.map(|channel| channel.0), why, "an additional channel is needed");
        self.log.note(Change::Channel(created), &why);
        match created {
            Some(_) => Duration::ZERO,
            None => self.config.interval * STAYS,
        }
    }

    fn note(&self, order: &Order, stream: StreamId, outcome: Outcome) {
        let (from, to) = (order.from, order.to);
        let change = Change::Stream {
            stream,
            from,
            to,
            outcome,
        };
        self.log.note(change, &order.why);
    }

    async fn carry_out(&self, order: &Order, stream: StreamId) -> Outcome {
        match self.channels.move_stream(stream, order.from, order.to).await {
            Ok(moved) => Outcome::Moved(moved.stood_still),
            Err(refused) => {
                tracing::info!(%stream, from = %order.from, to = %order.to, %refused, "failed to move a stream");
                Outcome::NotMoved(refused.to_string())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_have_to_be_full_for_minutes_in_a_row() {
        let (mut past, full) = (Past::default(), Some(StorageClass::Standard));
        for _ in 0..3 {
            for _ in 1..FULL_LOOKS {
                assert_eq!(past.full_for_long(full), None);
            }
            assert_eq!(past.full_for_long(None), None);
        }
        let created = (0..2 * FULL_LOOKS).filter(|_| past.full_for_long(full).is_some());
        assert_eq!(created.count(), 2);
    }
}
