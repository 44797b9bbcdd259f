//! Checks that the segments of a stream tile it, from the trim point or earlier up to where it was flushed.

use millrace_api::id::StreamId;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChainLink, ManifestRecord, StreamRecord};
use millrace_raft::reader::StateReader;

use super::chains;
use super::source::Source;
use super::{Broken, FAULTS_MAX, Phase, Progress, Promise, Report, VerifyError};

/// Streams that are read at a time.
const STREAMS_PAGE: usize = if cfg!(test) { 2 } else { 256 };
/// Segments of one stream that are read at a time.
const SEGMENTS_PAGE: usize = if cfg!(test) { 2 } else { 1000 };

impl Source {
    pub(super) async fn streams(&self, repair: bool, report: &mut Report) -> Result<(), VerifyError> {
        let mut after = None;
        loop {
            let state = self.state();
            let step = self.run(move || step(&state, after));
            let Some(step) = step.await?? else { return Ok(()) };
            after = Some(step.last);
            report.checked.streams += step.streams;
            report.checked.segments += step.segments;
            report.broken(step.broken).await?;
            for index in &step.indexes {
                let (findings, objects) = chains::look_at(self, index, repair).await?;
                report.checked.objects += objects;
                report.checked.object_bytes += findings.bytes;
                report.add(findings).await?;
            }
            let progress = Progress {
                phase: Phase::Streams,
                done: report.checked.streams,
                total: None,
            };
            report.progress(progress).await?;
        }
    }
}

#[derive(Debug)]
struct Step {
    last: StreamId,
    streams: u64,
    segments: u64,
    broken: Vec<Broken>,
    indexes: Vec<ManifestRecord>,
}

/// The next page of streams after this one; `None` at the end.
fn step(state: &StateReader, after: Option<StreamId>) -> Result<Option<Step>, StoreError> {
    let page = state.streams_after(after, STREAMS_PAGE)?;
    let Some(last) = page.last() else { return Ok(None) };
    let mut step = Step {
        last: last.id,
        streams: 0,
        segments: 0,
        broken: Vec::new(),
        indexes: Vec::new(),
    };
    for stream in page {
        let Some(mut tiling) = of_stream(state, stream.id)? else {
            continue;
        };
        step.streams += 1;
        step.segments += tiling.segments;
        step.indexes.append(&mut tiling.indexes);
        step.broken.extend(tiling.finish());
    }
    Ok(Some(step))
}

/// Checks a stream and its segments at one moment; `None` if the stream is gone.
fn of_stream(state: &StateReader, id: StreamId) -> Result<Option<Tiling>, StoreError> {
    state.at_once(|view| {
        let Some(stream) = view.stream_by_id(id)? else {
            return Ok(None);
        };
        let mut tiling = Tiling::new(stream);
        let mut from = 0;
        loop {
            let page = match view.chain(id, from, SEGMENTS_PAGE) {
                Ok(page) => page,
                Err(error @ StoreError::Corrupt { .. }) => {
                    tiling.unreadable(&error);
                    return Ok(Some(tiling));
                }
                Err(error) => return Err(error),
            };
            for link in &page {
                tiling.push(link);
            }
            match page.last() {
                Some(last) if page.len() == SEGMENTS_PAGE => from = last.end_seq(),
                _ => return Ok(Some(tiling)),
            }
        }
    })
}

/// Takes the segments of one stream in order, and notes gaps and overlaps.
pub(super) struct Tiling {
    stream: StreamRecord,
    end: Option<(SeqNum, Timestamp)>,
    segments: u64,
    indexes: Vec<ManifestRecord>,
    readable: bool,
    broken: Vec<Broken>,
}

impl Tiling {
    pub fn new(stream: StreamRecord) -> Self {
        Self {
            stream,
            end: None,
            segments: 0,
            indexes: Vec::new(),
            readable: true,
            broken: Vec::new(),
        }
    }

    pub fn push(&mut self, link: &ChainLink) {
        let (first_seq, end_seq) = (link.first_seq(), link.end_seq());
        let (first_timestamp, last_timestamp) = (link.first_timestamp(), link.last_timestamp());
        match link {
            ChainLink::Segment(_) => self.segments += 1,
            ChainLink::Index(index) => {
                self.segments += u64::from(index.row.segments);
                self.indexes.push(index.clone());
            }
        }
        if first_seq >= end_seq || first_timestamp > last_timestamp {
            self.fault(format!(
                "a segment has an invalid range: from sequence number {first_seq} (timestamp \
                 {first_timestamp}) to {end_seq} (timestamp {last_timestamp})"
            ));
        }
        match self.end {
            // A deleting stream loses segments while its trim point stays.
            None if first_seq > self.stream.trim && self.stream.deletion.is_none() => {
                self.fault(format!(
                    "its first segment begins at {first_seq}, after its trim point {}",
                    self.stream.trim
                ));
            }
            Some((end, _)) if end != first_seq => self.fault(format!(
                "a segment ends at {end}, but the next begins at {first_seq}"
            )),
            Some((_, timestamp)) if timestamp > first_timestamp => self.fault(format!(
                "timestamps decrease at sequence number {first_seq}: from {timestamp} to {first_timestamp}"
            )),
            _ => {}
        }
        self.end = Some((end_seq, last_timestamp));
    }

    fn unreadable(&mut self, error: &StoreError) {
        self.readable = false;
        self.fault(error.to_string());
    }

    pub fn finish(mut self) -> Vec<Broken> {
        let (tail, trim) = (self.stream.tail, self.stream.trim);
        match self.end {
            _ if !self.readable => {}
            Some((end, timestamp)) if end != tail.seq_num || timestamp > tail.timestamp => {
                self.fault(format!(
                    "its last segment ends at {end} (timestamp {timestamp}), but it was flushed up to {} \
                     (timestamp {})",
                    tail.seq_num, tail.timestamp
                ));
            }
            None if trim != tail.seq_num && self.stream.deletion.is_none() => self.fault(format!(
                "it has no segments, but should retain records {trim}..{}",
                tail.seq_num
            )),
            _ => {}
        }
        self.broken
    }

    fn fault(&mut self, why: String) {
        if self.broken.len() < FAULTS_MAX {
            let subject = format!("stream {}", self.stream.id);
            let why = format!("{why} ({})", self.stream.name);
            self.broken.push(Broken::new(Promise::Tiled, subject, why));
        }
    }
}
