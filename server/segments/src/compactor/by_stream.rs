//! Sorts interleaved objects by stream: the adjacent runs of each stream become one.
//!
//! ```text
//!  object 1   a b c d          a a a b b b   committed, then
//!  object 2   a b c d   ─►     c c c d d d   the next batch
//!  object 3   a b c d
//! ```
//!
//! The objects are walked side by side, and each batch is committed by itself. So only the places of the runs and the
//! bytes of one batch are in memory, and what was committed stays if the walk ends early.

use futures::TryStreamExt;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::query::SegmentRecord;
use tokio::task::yield_now;

use super::choose::JOINED_RUNS_MAX;
use super::live::Group;
use super::{Compactor, MergeError};
use crate::compactor::interleaved::{Span, worth_it};

/// Bytes of a batch, unless an object is closed before.
const BATCH_BYTES: u64 = 32 << 20;
/// Runs of a batch.
const BATCH_RUNS: usize = JOINED_RUNS_MAX as usize;

/// A walk over some objects, stream by stream.
pub struct Walk {
    /// Every run, in the order of streams, and of records within one.
    runs: Vec<RunAddress>,
    /// How many of them were passed.
    done: usize,
}

/// Where a run is.
#[derive(Clone, Copy)]
struct RunAddress {
    stream: StreamId,
    first_seq: SeqNum,
    object: SegmentObjectId,
    offset: u64,
    frames_len: u64,
}

impl Compactor {
    /// The first and the last stream in the object; `None` if it is empty.
    pub async fn span(&self, object: SegmentObjectId) -> Result<Option<Span>, MergeError> {
        let footer = self.footer(object).await?;
        let streams = || footer.runs.iter().map(|run| run.stream);
        let ends = streams().min().zip(streams().max());
        Ok(ends.map(|(first, last)| Span { first, last }))
    }

    /// Begins to walk over objects.
    pub async fn walk(&self, objects: &[SegmentObjectId]) -> Result<Walk, MergeError> {
        let mut runs = Vec::new();
        let mut footers = self.footers(objects);
        while let Some((object, footer)) = footers.try_next().await? {
            runs.extend(footer.runs.iter().map(|run| RunAddress {
                stream: run.stream,
                first_seq: run.place.first_seq,
                object,
                offset: run.place.offset,
                frames_len: run.place.frames_len,
            }));
        }
        runs.sort_unstable_by_key(|run| (run.stream, run.first_seq));
        // A stream with one run has nothing to join, so its rows need not be read.
        let streams = runs.chunk_by(|one, next| one.stream == next.stream);
        let runs = streams.filter(|runs| runs.len() > 1).flatten().copied().collect();
        Ok(Walk { runs, done: 0 })
    }

    /// The next groups that are worth joining, with their bytes; `None` at the end.
    pub(super) async fn next_batch(&self, walk: &mut Walk) -> Result<Option<Vec<Group>>, MergeError> {
        loop {
            let batch = walk.next(self.to.object_bytes.min(BATCH_BYTES));
            if batch.is_empty() {
                return Ok(None);
            }
            let mut named = Vec::with_capacity(batch.len());
            for run in batch {
                named.extend(self.named(run.object, run.stream, run.first_seq, run.offset)?);
            }
            let groups = self.grouped(named)?;
            let worth: Vec<Vec<SegmentRecord>> =
                groups.iter().flat_map(|group| parts_worth_it(group)).collect();
            if !worth.is_empty() {
                return self.fetch(worth).await.map(Some);
            }
            yield_now().await;
        }
    }
}

/// The parts of a stream's adjacent segments that are worth joining.
fn parts_worth_it(group: &[SegmentRecord]) -> Vec<Vec<SegmentRecord>> {
    let sizes: Vec<u64> = group.iter().map(|segment| segment.row.place.frames_len).collect();
    let parts = worth_it(&sizes).into_iter();
    parts.map(|part| group[part].to_vec()).collect()
}

impl Walk {
    pub fn is_complete(&self) -> bool {
        self.done == self.runs.len()
    }

    /// The runs of the next streams, up to `bytes_max` unless a single run has more; none at the end. A stream is
    /// divided only if it has more by itself.
    fn next(&mut self, bytes_max: u64) -> &[RunAddress] {
        let rest = &self.runs[self.done..];
        let (mut bytes, mut whole, mut cut) = (0u64, 0, rest.len());
        for (at, run) in rest.iter().enumerate() {
            if at > 0 && rest[at - 1].stream != run.stream {
                whole = at;
            }
            bytes = bytes.saturating_add(run.frames_len);
            if at > 0 && (bytes > bytes_max || at == BATCH_RUNS) {
                cut = if whole > 0 { whole } else { at };
                break;
            }
        }
        self.done += cut;
        &rest[..cut]
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChannelId, Epoch, FlushSeq};
    use millrace_api::segment::SegmentOrigin;

    use super::*;

    fn walk(runs: impl IntoIterator<Item = (u128, u64)>) -> Walk {
        let object = SegmentObjectId {
            channel: ChannelId(1),
            epoch: Epoch(1),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(1),
            part: 0,
        };
        let runs = runs.into_iter().map(|(stream, frames_len)| RunAddress {
            stream: StreamId(stream),
            first_seq: 0,
            object,
            offset: 0,
            frames_len,
        });
        Walk {
            runs: runs.collect(),
            done: 0,
        }
    }

    fn steps(mut walk: Walk, bytes_max: u64) -> Vec<usize> {
        let mut steps = Vec::new();
        loop {
            match walk.next(bytes_max).len() {
                0 => return steps,
                len => steps.push(len),
            }
        }
    }

    #[test]
    fn batches_end_between_streams_within_their_bytes() {
        assert_eq!(steps(walk([]), 10), [] as [usize; 0]);
        assert_eq!(steps(walk([(1, 4), (1, 4), (2, 4), (2, 4), (3, 2)]), 10), [2, 3]);
        assert_eq!(steps(walk([(1, 4), (1, 4)]), 10), [2]);
        assert_eq!(
            steps(walk([(1, 4), (1, 4), (1, 4), (2, 1)]), 10),
            [2, 2],
            "one that is larger"
        );
        assert_eq!(steps(walk([(1, 99), (2, 99)]), 10), [1, 1]);
        let many = (0..10_000).map(|at| (at, 1));
        assert_eq!(
            steps(walk(many), 1 << 30),
            [BATCH_RUNS, BATCH_RUNS, 10_000 - 2 * BATCH_RUNS]
        );
    }
}
