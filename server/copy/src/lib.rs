//! `millrace copy`: copies basins and streams from any S2 endpoint, and cuts over to the target.
//!
//! ```text
//!  args ─► modes ─► sweep: list both sides, visit each stream ─► stream: check, sync, confirm, open ─► HTTP client
//!                                                                  └─► decide, records (no I/O)
//! ```
//!
//! - All lasting state is at the target: its tail is the progress, and its import records which source stream it came
//!   from and how much of it was verified. Any step can be killed and repeated.
//! - Every append names its sequence number, so a retry or a second copy cannot duplicate a record.
//! - The source gets only reads, and one conditional append per stream that cannot succeed.
//! - Memory is a few batches per job, two pages of listings, and one small entry per stream.

// These macros panic if the stream is closed or full. Use `Console`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod args;
mod basins;
mod copier;
mod decide;
#[cfg(test)]
mod fixture;
mod keys;
mod listing;
mod modes;
mod progress;
mod queues;
mod records;
mod report;
mod retention;
mod select;
mod stream;
mod sweep;
mod watches;

use std::sync::Arc;

use anyhow::{Result, anyhow, bail};
use futures::future::LocalBoxFuture;
use tokio::signal::unix::{SignalKind, signal};

use self::args::Mode;
pub use self::args::{CopyArgs, Target};
use self::copier::Copier;
use self::report::Outcome;
pub use self::select::Name;

/// Where the command prints.
#[derive(Clone, Copy)]
pub struct Console {
    /// Writes results to standard output.
    pub print: fn(&str) -> Result<()>,
    /// Writes to standard error, and never waits.
    pub note: fn(&str),
}

/// Runs the command until it is done or gets SIGINT or SIGTERM. Needs a Tokio runtime.
pub fn run(args: CopyArgs, console: Console) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let stop = async {
            tokio::select! {
                _ = terminate.recv() => (),
                _ = interrupt.recv() => (),
            }
        };
        tokio::pin!(stop);
        let json = args.json;
        let connected = tokio::select! {
            copier = Copier::connect(args, console) => copier,
            () = &mut stop => Err(anyhow!("interrupted; nothing was changed")),
        };
        let copier = match connected {
            Ok(copier) => Arc::new(copier),
            Err(error) => {
                if json {
                    report::print_failed_start(console, &error)?;
                }
                return Err(error);
            }
        };
        // Cancelling is as safe as a kill, so a stop has nothing to wait for.
        let done = tokio::select! {
            done = modes::run(&copier) => done,
            () = copier.progress.show() => unreachable!("progress is shown until it is dropped"),
            () = &mut stop => Ok(Outcome::Interrupted),
        };
        copier.progress.clear();
        let outcome = done.as_ref().map_or(Outcome::Failed, |outcome| *outcome);
        let printed = report::print(&copier, outcome, done.as_ref().err());
        if done? == Outcome::Interrupted && copier.mode != Mode::Follow {
            bail!("interrupted; run the same command again to continue");
        }
        printed
    })
}
