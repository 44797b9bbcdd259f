//! Compares the records of both sides by hash, while trims and retention may remove them from either.

use std::ops::Range;

use futures::future::try_join;
use millrace_api::position::SeqNum;
use millrace_http_client::{Reader, Result, StreamApi, trim_point};

use super::Stream;
use crate::decide::{self, Comparison};
use crate::records::{Digest, Digester};

/// Whether the target has every record of `range` that the source has, unchanged. `copied` is the source's digest of
/// the range, which saves reading it again.
pub async fn is_equal(
    stream: &Stream<'_>,
    mut range: Range<SeqNum>,
    mut copied: Option<Digest>,
) -> Result<bool> {
    while !range.is_empty() {
        let read_back = digest(&stream.target, range.clone());
        let (source, target) = match copied.take() {
            Some(source) => (source, read_back.await?),
            None => try_join(digest(&stream.source, range.clone()), read_back).await?,
        };
        range.start = match decide::compare(&source, &target) {
            Comparison::Equal => break,
            Comparison::Different => return Ok(false),
            Comparison::SourceStartsAt(start) => start,
            Comparison::TargetStartsAt(start) => {
                if !is_trimmed_to(&stream.source, start).await? {
                    return Ok(false);
                }
                start
            }
        };
    }
    Ok(true)
}

/// The digest of the readable records at the end of `range`.
async fn digest(stream: &StreamApi, range: Range<SeqNum>) -> Result<Digest> {
    let mut digester = Digester::at(range.start);
    let mut reader = Reader::new(stream, range.clone());
    while let Some(batch) = reader.next_batch().await? {
        digester.add(&batch);
    }
    if digester.end() != range.end {
        digester = Digester::at(range.end);
    }
    Ok(digester.finish())
}

/// Whether the source has given up its records before `point`. It may serve them for a while after a trim command.
async fn is_trimmed_to(source: &StreamApi, point: SeqNum) -> Result<bool> {
    let tail = source.tail().await?;
    if source.start(tail).await?.seq_num >= point {
        return Ok(true);
    }
    let mut reader = Reader::new(source, point - 1..tail.seq_num);
    while let Some(batch) = reader.next_batch().await? {
        if batch.iter().any(|record| trim_point(record) >= Some(point)) {
            return Ok(true);
        }
    }
    // The command itself may have been trimmed meanwhile.
    Ok(source.start(tail).await?.seq_num >= point)
}
