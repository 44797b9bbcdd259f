//! Backpressure for the worker's standard error, whose queue would otherwise drop lines.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::output;

/// While more of the worker's standard error is unwritten, claims wait, and so do programs that write to theirs.
const BACKLOG_BYTES: usize = 64 << 10;
const BACKLOG_PAUSE: Duration = Duration::from_millis(5);
/// A worker that exits gives up on a backlog that has not shrunk for this long.
const BACKLOG_STALL: Duration = Duration::from_secs(2);

pub fn has_room() -> bool {
    output::unwritten_note_bytes() <= BACKLOG_BYTES
}

/// Waits until the worker's standard error has caught up, so that nothing is dropped.
pub async fn wait_for_room(mut must_go_on: impl FnMut() -> bool) {
    while !must_go_on() && !has_room() {
        sleep(BACKLOG_PAUSE).await;
    }
}

/// Waits until the worker's standard error is written, for as long as its reader makes progress.
pub async fn finish() {
    // Processes that were left behind may keep adding to it, so only a new low counts.
    let (mut least, mut since) = (output::unwritten_note_bytes(), Instant::now());
    while least > 0 && since.elapsed() < BACKLOG_STALL {
        sleep(BACKLOG_PAUSE).await;
        let unwritten = output::unwritten_note_bytes();
        if unwritten < least {
            (least, since) = (unwritten, Instant::now());
        }
    }
}
