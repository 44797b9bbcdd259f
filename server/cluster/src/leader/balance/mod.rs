//! Fits the channels to the load: the leader says which are in use, has streams move between them, and adds and closes
//! channels.
//!
//! ```text
//!                                 ┌─► spare channels ─► heartbeat answers ─► nodes place streams on the others
//!  heartbeats ─► view ─► planner ─┼─► transfers ──────► the owner of each stream hands it over (`channel/moving`)
//!                                 └─► steps ──────────► a channel is created, closed or reopened
//! ```
//!
//! `planner` decides, with `scale` for the number of channels and `plan` for the moves. This module carries that out, and
//! notes it in the log that `millrace cluster moves` shows. None of it is needed for safety: a leader that is wrong or
//! deposed only causes needless moves.

mod log;
mod pace;
mod plan;
mod planner;
mod scale;
#[cfg(test)]
mod tests;
mod view;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use millrace_metadata::command::{CloseChannel, ReopenChannel};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub use self::log::{Change, Entry, MoveLog, Outcome};
use millrace_server_base::config::{Balance, BalanceConfig};
use millrace_server_channel::message::Refusal;
use millrace_server_channel::moving::MOVES_MAX;
use millrace_server_channel::peer::channels::Channels;

use self::pace::Pace;
use self::planner::{Decision, Planner, Streams, Transfer};
use self::scale::Step;
use self::view::FirstSeen;
use super::Control;

/// The remaining transfers of a decision are dropped when this many more have failed than succeeded.
const FAILURES_MAX: usize = 16;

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

/// One term.
struct Leading {
    term: u64,
    planner: Planner,
}

impl Balancer {
    /// Runs until it is dropped, which also ends its transfers.
    pub async fn run(self: Arc<Self>) {
        let mut moving = JoinSet::<bool>::new();
        let pace = Pace::of(&self.config, self.looks_every);
        let every = pace.interval.min(self.control.heartbeat_interval());
        let (mut leading, mut first_seen) = (None::<Leading>, FirstSeen::default());
        let mut changed = self.meta.channels_changed();
        loop {
            tokio::select! {
                () = sleep(every) => {}
                Ok(()) = changed.changed() => {}
                Some(moved) = moving.join_next() => {
                    if let Some(leading) = &mut leading {
                        leading.planner.moved(moved.unwrap_or(false), Instant::now());
                    }
                }
            }
            // An error: the metadata cannot be read, which ends the node.
            let view = self.control.view(&mut first_seen, self.looks_every);
            let Ok(Some((term, view))) = view else {
                continue;
            };
            let now = Instant::now();
            if leading.take_if(|it| it.term != term).is_some() {
                moving.shutdown().await;
            }
            let leading = leading.get_or_insert_with(|| Leading {
                term,
                planner: Planner::new(self.config, pace, &view, now),
            });
            let Decision {
                spare,
                steps,
                transfers,
            } = {
                let of = |channel| {
                    self.meta
                        .state()
                        .open_streams(channel, usize::MAX)
                        .unwrap_or_default()
                };
                let moved = self.log.moved_within(pace.stays);
                leading.planner.look(
                    &view,
                    &Streams {
                        of: &of,
                        moved: &moved,
                    },
                    now,
                )
            };
            self.control.publish_spare(term, &spare);
            if !transfers.is_empty() {
                moving.spawn(self.clone().transfer_all(term, transfers));
            }
            for step in steps {
                if let Err(error) = self.take(&step).await {
                    tracing::info!(?step, %error, "failed to change the number of channels; will retry");
                }
            }
        }
    }

    /// Changes the channels, or only says that it would.
    async fn take(&self, step: &Step) -> Result<(), MetaError> {
        let is_advice = self.config.mode == Balance::Advise;
        let (change, why) = match *step {
            Step::Add(_, ref why) if is_advice => (Change::Channel(None), why),
            Step::Add(class, ref why) => {
                let added = self.control.add_channel(class).await?;
                tracing::info!(channel = %added.channel, why, "added a channel");
                if added.is_new {
                    (Change::Channel(Some(added.channel)), why)
                } else {
                    (Change::Reopened(added.channel), why)
                }
            }
            Step::Close(channel, ref why) => {
                if !is_advice {
                    let pinned = false;
                    self.meta.propose(CloseChannel { channel, pinned }).await?;
                    tracing::info!(%channel, why, "closing a channel");
                }
                (Change::Closing { channel, is_advice }, why)
            }
            Step::Reopen(channel, ref why) => {
                self.meta.propose(ReopenChannel { channel }).await?;
                tracing::warn!(%channel, why, "reopened a channel that was closing");
                (Change::Reopened(channel), why)
            }
        };
        self.log.note(change, why);
        Ok(())
    }

    /// Returns whether any of them succeeded.
    async fn transfer_all(self: Arc<Self>, term: u64, transfers: Vec<Transfer>) -> bool {
        if let Some(first) = transfers.first() {
            tracing::info!(streams = transfers.len(), why = &*first.why, "load is unbalanced");
        }
        let mut outcomes = stream::iter(transfers)
            .map(|transfer| self.transfer(term, transfer))
            .buffer_unordered(MOVES_MAX);
        let (mut succeeded, mut failed) = (0, 0);
        while failed < succeeded + FAILURES_MAX
            && let Some(has_succeeded) = outcomes.next().await
        {
            succeeded += usize::from(has_succeeded);
            failed += usize::from(!has_succeeded);
        }
        if succeeded == 0 && self.control.leads_in(term) {
            tracing::warn!(
                failed,
                "stream moves failed; see `millrace cluster moves`. Will retry after a pause"
            );
        }
        succeeded > 0
    }

    /// Returns whether the stream has left its channel, or that was only advised.
    async fn transfer(&self, term: u64, transfer: Transfer) -> bool {
        let Transfer {
            stream,
            from,
            to,
            why,
        } = transfer;
        if !self.control.leads_in(term) {
            return false;
        }
        let outcome = if self.config.mode == Balance::Advise {
            Outcome::Advised
        } else {
            match self.channels.move_stream(stream, from, to).await {
                Ok(moved) => Outcome::Moved(moved.stood_still),
                // It has come to rest, moved or been deleted meanwhile.
                Err(Refusal::NotHere { .. } | Refusal::NotFound | Refusal::Deleting) => return true,
                Err(refused) => {
                    tracing::info!(%stream, %from, %to, %refused, "failed to move a stream");
                    Outcome::NotMoved(refused.to_string())
                }
            }
        };
        let has_failed = matches!(outcome, Outcome::NotMoved(_));
        let change = Change::Stream {
            stream,
            from,
            to,
            outcome,
        };
        self.log.note(change, &why);
        !has_failed
    }
}
