//! Finds the records that a restore has left out with damaged objects.

use std::collections::BTreeSet;
use std::ops::Range;

use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::query::{ChainLink, StreamRecord};

use super::{RestoreError, basin};
use crate::label::{StreamLabel, label};
use crate::verify::Contents;

/// Streams, or rows of one stream, that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// Records that cannot be read in the new cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    pub stream: StreamLabel,
    pub records: Range<SeqNum>,
}

pub async fn find(
    contents: &Contents,
    skipped: &BTreeSet<SegmentObjectId>,
) -> Result<Vec<Gap>, RestoreError> {
    let (state, mut gaps, mut after) = (contents.rows.reader(), Vec::new(), None);
    if skipped.is_empty() {
        return Ok(gaps);
    }
    loop {
        let page = state.streams_after(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(gaps) };
        after = Some(last.id);
        for record in page.iter().filter(|record| record.deletion.is_none()) {
            for records in of_stream(contents, record, skipped).await? {
                let (stream, records) = (
                    label(&state, record)?,
                    records.start.max(record.trim)..records.end,
                );
                gaps.extend((!records.is_empty()).then_some(Gap { stream, records }));
            }
        }
    }
}

async fn of_stream(
    contents: &Contents,
    stream: &StreamRecord,
    skipped: &BTreeSet<SegmentObjectId>,
) -> Result<Vec<Range<SeqNum>>, RestoreError> {
    let (mut ranges, mut from) = (Vec::new(), stream.trim);
    loop {
        let links = contents.rows.reader().chain(stream.id, from, PAGE)?;
        let Some(last) = links.last() else {
            return Ok(ranges);
        };
        from = last.end_seq();
        for link in links {
            let rows = match link {
                ChainLink::Segment(segment) => vec![segment.row],
                ChainLink::Index(index) if skipped.contains(&index.row.object) => {
                    ranges.push(index.row.first_seq..index.end_seq);
                    continue;
                }
                ChainLink::Index(index) => basin::unpack(&contents.objects, &index).await?,
            };
            let lost = rows.iter().filter(|row| skipped.contains(&row.object));
            ranges.extend(lost.map(|row| row.place.first_seq..row.place.end_seq));
        }
    }
}
