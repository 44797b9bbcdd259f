//! Once faults and clients have ended, the cell comes to rest: no channel closes or lacks an owner, workers that have gone
//! are forgotten, and every share of the background work is done (S1).

use std::time::Duration;

use millrace_metadata::error::StoreError;
use millrace_metadata::query::{NodeRecord, PackedSegment, StreamRecord, View};
use millrace_server_segments::compactor::choose;

/// From the end of the clients.
const WITHIN: Duration = Duration::from_secs(60);
/// Rows of one kind that a look takes in.
const ROWS_MAX: usize = 1000;

/// What the cell is expected to come to.
pub struct Settling {
    pub flush_bytes: u64,
    /// Segments of one manifest; `None` if no stream gets so many.
    pub chain_rows: Option<usize>,
    /// Whether dead objects are to go. A forced recovery postpones that.
    pub deletes: bool,
    /// Whether to wait until killed workers are forgotten, and not only expired. That takes six leases.
    pub forgets: bool,
    pub since: Option<Duration>,
}

impl Settling {
    /// Whether it has come to rest. `workers` run.
    ///
    /// # Errors
    /// What is left to do, when the time is over.
    pub fn check(&mut self, now: Duration, view: Option<&View<'_>>, workers: usize) -> anyhow::Result<bool> {
        let pending = match view {
            Some(view) => self.pending(view, workers)?,
            None => Some("no node serves".into()),
        };
        let Some(pending) = pending else { return Ok(true) };
        let since = *self.since.get_or_insert(now);
        anyhow::ensure!(
            now < since + WITHIN,
            "S1: {WITHIN:?} after the clients have ended, {pending}"
        );
        Ok(false)
    }

    fn pending(&self, view: &View<'_>, workers: usize) -> Result<Option<String>, StoreError> {
        for channel in view.channels()? {
            let id = channel.channel;
            if channel.phase.is_closing() {
                return Ok(Some(format!("channel {id} is closing")));
            }
            if channel.phase.is_open() && !channel.activated {
                return Ok(Some(format!("nobody serves channel {id}")));
            }
            let objects = view.segment_objects(Some(id), None, ROWS_MAX)?;
            if let Some(chosen) = choose::objects(&objects, choose::small_bytes(self.flush_bytes)) {
                let phase = channel.phase.name();
                return Ok(Some(format!(
                    "{} of a channel that is {phase} is not compacted",
                    chosen[0]
                )));
            }
        }
        let counts = |node: &&NodeRecord| node.worker && (self.forgets || !node.expired);
        let known = view.nodes()?.iter().filter(counts).count();
        if known > workers {
            return Ok(Some(format!("{known} workers are known, and {workers} run")));
        }
        if let Some(deleting) = view.deleting_streams(None, 1)?.first() {
            return Ok(Some(format!("stream {} is not purged", deleting.stream)));
        }
        if let Some(stream) = view.trimmed_streams(None, 1)?.first() {
            return Ok(Some(format!(
                "the trimmed segments of stream {stream} are not dropped"
            )));
        }
        if let Some(dead) = view.dead_objects(None, 1)?.first().filter(|_| self.deletes) {
            return Ok(Some(format!("the dead object {} is not deleted", dead.object)));
        }
        for stream in view.streams_after(None, ROWS_MAX)? {
            if stream.deletion.is_some() && (stream.forks == 0 || !view.chain(stream.id, 0, 1)?.is_empty()) {
                return Ok(Some(format!(
                    "the deleted stream {} is not queued for its purge",
                    stream.name
                )));
            }
            if self.lacks_a_manifest(view, &stream)? {
                return Ok(Some(format!(
                    "the segments of stream {} are not packed",
                    stream.name
                )));
            }
        }
        Ok(None)
    }

    /// Only segments that fill their objects are sure to be worth a manifest.
    fn lacks_a_manifest(&self, view: &View<'_>, stream: &StreamRecord) -> Result<bool, StoreError> {
        let Some(enough) = self.chain_rows.map(|rows| 2 * rows) else {
            return Ok(false);
        };
        let links = view.chain(stream.id, stream.unpacked_through, ROWS_MAX)?;
        let Some(first) = links
            .iter()
            .rev()
            .take_while(|link| link.segment().is_some())
            .last()
        else {
            return Ok(false);
        };
        let segments = view.packable(stream.id, first.first_seq(), enough)?;
        Ok(segments.len() == enough && segments.iter().all(is_worth_it))
    }
}

fn is_worth_it(segment: &PackedSegment) -> bool {
    segment.row.place.bytes() * 2 >= segment.object_len
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::replica::Replica;

    #[test]
    fn a_channel_that_nobody_serves_for_long_is_found() {
        let mut settling = Settling {
            flush_bytes: 1 << 20,
            chain_rows: None,
            deletes: true,
            forgets: true,
            since: None,
        };
        let replica = Replica::new();
        assert!(!settling.check(WITHIN, Some(&replica.view()), 0).unwrap());
        let wrong = settling.check(2 * WITHIN, Some(&replica.view()), 0).unwrap_err();
        assert!(wrong.to_string().ends_with("nobody serves channel 1"), "{wrong}");
    }
}
