//! Erasure: deleted, trimmed and expired records leave the stores within `erase-within`.
//!
//! The metadata [marks](millrace_metadata::record::erasure) the objects that hold such records. This module's task runs
//! on the leader, where it advances the marks' clock and makes old marks due.
//!
//! | module | does |
//! |---|---|
//! | `scan` | marks what an earlier release, a restore or a recovery left behind |
//! | `rewrite` | copies the live records out of due objects |
//! | `status` | reports what is pending, and why |
//! | `now` | erases everything at an operator's request |
//! | `leftovers` | then finds the copies that only the operator can remove |

pub mod leftovers;
pub mod now;
pub mod rewrite;
mod scan;
pub mod status;
#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_metadata::command::AdvanceErasure;
use millrace_metadata::error::StoreError;
use millrace_metadata::record::erasure::Erasure;
use millrace_metadata::version::Feature;
use millrace_raft::group::{Meta, Role};
use millrace_server_base::shared_settings::millis;
use millrace_server_segments::compactor::Compactor;
use millrace_server_segments::manifest::Chains;
use tokio::time::{Instant, sleep};

use self::status::ErasureStatus;
use crate::runner::{BackgroundTask, Round, RoundResult};

/// Rows that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };
const POLL: Duration = Duration::from_secs(1);
/// The clock advances so many times within the deadline, and at least every [`TICK_MAX`].
const TICKS: u32 = 64;
const TICK_MAX: Duration = Duration::from_secs(3600);
/// A new leader's cluster time may be a little behind, which must not put marks in the future.
const SET_BACK_MIN_MS: u64 = 60_000;
/// The pause after a step of the scan, as a multiple of the time that the step took.
const SCAN_PAUSE_FACTOR: u32 = 3;

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    /// `Duration::MAX` for never.
    pub within: Duration,
    /// The longest that a removal waits for timers, before its mark and after that is due.
    pub delays: Duration,
}

impl Deadline {
    /// The command that advances the clock, if it is time for that.
    fn tick(self, erasure: Erasure, now_ms: u64) -> Option<AdvanceErasure> {
        let tick = (self.within / TICKS).clamp(POLL, TICK_MAX);
        let margin = (self.delays + tick).clamp(self.within / 4, self.within / 3 * 2);
        let from_ms = erasure.clock_ms;
        let is_time = now_ms >= from_ms + millis(tick) || now_ms + SET_BACK_MIN_MS < from_ms;
        is_time.then(|| AdvanceErasure {
            from_ms,
            now_ms,
            due_before_ms: now_ms.saturating_sub(millis(self.within - margin)),
        })
    }
}

pub struct ErasureTask {
    pub status: ErasureStatus,
    pub compactor: Compactor,
    pub chains: Chains,
}

#[async_trait]
impl BackgroundTask for ErasureTask {
    const NAME: &'static str = "erasure";

    async fn wait(&mut self) {
        sleep(POLL).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let meta = &self.chains.meta;
        while meta.metrics().role == Role::Leader && meta.version()?.has(Feature::Erasure) {
            let (erasure, deadline) = (
                meta.state().erasure()?.unwrap_or_default(),
                self.status.deadline()?,
            );
            if let Some(tick) = self
                .status
                .clock
                .earlier_ms()
                .and_then(|now_ms| deadline.tick(erasure, now_ms))
            {
                meta.propose(tick).await?;
            }
            let Some(scan) = erasure.scan else { break };
            if !self.compactor.to.space.has_room_for_metadata() {
                round.fail(1, "the disk is too full for the erasure scan");
                break;
            }
            let began = Instant::now();
            meta.propose(scan::step(&self.compactor, &self.chains, scan).await?)
                .await?;
            sleep((began.elapsed() * SCAN_PAUSE_FACTOR).min(POLL)).await;
        }
        Ok(())
    }
}

/// Whether a segment that is wholly below the trim point has yet to be dropped.
fn has_segment_below(meta: &Meta, stream: StreamId, trim: SeqNum) -> Result<bool, StoreError> {
    let first = meta.state().chain(stream, 0, 1)?.pop();
    Ok(first.is_some_and(|link| link.first_end() <= trim))
}
