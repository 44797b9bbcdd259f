//! Notices a crash loop. A file in the data directory exists from a start to its graceful stop, so a start that finds the
//! file follows a crash. It holds the times of those starts, in milliseconds, one per line.
//!
//! The file is only a hint. It is not synced, and a failure to use it does not stop the node.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use millrace_server_base::lifecycle::CrashLoop;
use tokio::time::Instant;

/// So many crashes within [`WINDOW`] are a loop.
const CRASHES_MIN: usize = 3;
const WINDOW: Duration = Duration::from_secs(15 * 60);

/// Records that a node runs.
pub(super) fn note_start(file: &Path, now_ms: u64) -> Option<CrashLoop> {
    let age = |at_ms: u64| now_ms.checked_sub(at_ms).map(Duration::from_millis);
    let mut times: Vec<u64> = match fs::read_to_string(file) {
        Ok(text) => text.lines().flat_map(str::parse).chain([now_ms]).collect(),
        Err(_) => Vec::new(),
    };
    times.retain(|at_ms| age(*at_ms).is_some_and(|age| age < WINDOW));
    let text = String::from_iter(times.iter().map(|at_ms| format!("{at_ms}\n")));
    if let Err(error) = fs::write(file, text) {
        tracing::warn!(%error, file = %file.display(), "failed to record the start, so a crash loop may go unnoticed");
    }
    let deciding = times[times.len().checked_sub(CRASHES_MIN)?];
    Some(CrashLoop {
        crashes: times.len(),
        within: age(times[0])?,
        until: Instant::now() + WINDOW - age(deciding)?,
    })
}

/// For a graceful stop, or a start that ends with an error. It also forgets the earlier crashes, so a restart ends a loop whose cause is fixed.
pub(super) fn note_stop(file: &Path) {
    match fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(%error, file = %file.display(), "failed to record the stop, so it will count as a crash");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn three_recent_crashes_are_a_loop_until_the_first_is_old_or_the_node_stops_gracefully() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("crashes");
        let start = |minute: u64| {
            let found = note_start(&file, minute * 60_000)?;
            Some((found.crashes, (found.until - Instant::now()).as_secs() / 60))
        };
        assert_eq!([0, 10, 20, 26].map(start), [None; 4]);
        assert_eq!([27, 28].map(start), [Some((3, 8)), Some((4, 13))]);
        assert_eq!(start(1), None, "the clock was set back");
        assert_eq!([2, 3].map(start), [None, Some((3, 13))]);
        note_stop(&file);
        assert_eq!([4, 5, 6].map(start), [None; 3]);
    }
}
