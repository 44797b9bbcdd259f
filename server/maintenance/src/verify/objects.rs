//! Checks segment objects: each is undamaged, and its content is what the metadata say.

use std::sync::Arc;

use futures::stream::{self, Stream, TryStreamExt};
use millrace_api::segment::{RunPlace, SegmentObjectId, SegmentOrigin};
use millrace_metadata::error::StoreError as StateError;
use millrace_metadata::query::{ChainLink, SegmentObjectRecord, View};
use millrace_wal::segment::{Run, SegmentFooter};
use tokio::sync::Semaphore;

use super::copies::{self, Named, READ_MIB_MAX};
use super::heal::Healed;
use super::source::Source;
use super::{Broken, FAULTS_MAX, Phase, Progress, Promise, Report, VerifyError};

/// Rows of the metadata that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };
/// Objects that are read at a time.
pub(super) const READS: usize = 8;

/// The findings about one object.
#[derive(Default)]
struct Seen {
    bytes: u64,
    live_runs: u64,
    broken: Vec<Broken>,
    healed: Healed,
}

impl Source {
    pub(super) async fn objects(&self, repair: bool, report: &mut Report) -> Result<(), VerifyError> {
        let total = Some(self.count_objects().await?);
        let mut done = 0;
        let phase = Phase::Objects;
        report.progress(Progress { phase, done, total }).await?;
        let room = Arc::new(Semaphore::new(READ_MIB_MAX as usize));
        let source = self.clone();
        let looks =
            live(self.clone()).map_ok(move |object| look_at(source.clone(), object, repair, room.clone()));
        let seen = looks.try_buffer_unordered(READS);
        futures::pin_mut!(seen);
        while let Some(seen) = seen.try_next().await? {
            done += 1;
            report.checked.objects += 1;
            report.checked.object_bytes += seen.bytes;
            report.checked.runs += seen.live_runs;
            report.broken(seen.broken).await?;
            report.healed(seen.healed).await?;
            report.progress(Progress { phase, done, total }).await?;
        }
        Ok(())
    }

    async fn count_objects(&self) -> Result<u64, VerifyError> {
        let state = self.state();
        let counted = self.run(move || {
            let (mut count, mut after) = (0, None);
            loop {
                let page = state.segment_objects(None, after, PAGE)?;
                let Some(last) = page.last() else {
                    return Ok::<_, StateError>(count);
                };
                after = Some(last.object);
                count += page.iter().filter(|object| is_live(object)).count() as u64;
            }
        });
        Ok(counted.await??)
    }
}

/// Objects that are live when their page is read, in order of their names.
fn live(source: Source) -> impl Stream<Item = Result<SegmentObjectRecord, VerifyError>> {
    let pages = stream::try_unfold((source, None), |(source, after)| async move {
        let page = source.state().segment_objects(None, after, PAGE)?;
        let last = page.last().map(|last| last.object);
        Ok::<_, VerifyError>(last.map(|last| (page, (source, Some(last)))))
    });
    pages
        .map_ok(|page| stream::iter(page.into_iter().filter(is_live).map(Ok)))
        .try_flatten()
}

/// Manifests are left to `streams`.
fn is_live(object: &SegmentObjectRecord) -> bool {
    object.dead_at_ms.is_none() && object.object.origin != SegmentOrigin::Index
}

async fn look_at(
    source: Source,
    record: SegmentObjectRecord,
    repair: bool,
    room: Arc<Semaphore>,
) -> Result<Seen, VerifyError> {
    let id = record.object;
    let named = Named {
        id,
        object_len: record.len,
    };
    let still_live = || still_live(&source, id);
    let looked = copies::look_at(&source, named, repair, &room, copies::footer(id), still_live).await?;
    let mut seen = Seen {
        bytes: looked.bytes,
        live_runs: 0,
        broken: looked.broken,
        healed: looked.healed,
    };
    if let Some(footer) = looked.found {
        let state = source.state();
        let compared = source.run(move || state.at_once(|view| compare(view, id, &footer)));
        let (live_runs, broken) = compared.await??;
        seen.live_runs = live_runs;
        seen.broken.extend(broken);
    }
    Ok(seen)
}

/// According to metadata that are newer than the look at the store.
async fn still_live(source: &Source, id: SegmentObjectId) -> Result<bool, VerifyError> {
    source.linearize().await?;
    let record = source.state().segment_object(id)?;
    Ok(record.is_some_and(|record| is_live(&record)))
}

/// Compares the object with the metadata at one moment. Returns its live runs, and what differs.
fn compare(
    view: View<'_>,
    id: SegmentObjectId,
    footer: &SegmentFooter,
) -> Result<(u64, Vec<Broken>), StateError> {
    let Some(record) = view.segment_object(id)?.filter(is_live) else {
        return Ok((0, Vec::new()));
    };
    let (mut live, mut broken) = (Live::default(), Vec::new());
    for run in &footer.runs {
        let named = match view.chain(run.stream, run.place.first_seq, 1) {
            Ok(links) => links.first().and_then(ChainLink::segment).cloned(),
            // `streams` finds this, too.
            Err(StateError::Corrupt { .. }) => None,
            Err(error) => return Err(error),
        };
        let named =
            named.filter(|named| named.row.object == id && named.row.place.offset == run.place.offset);
        if let Some(named) = named {
            live.runs += 1;
            live.bytes += named.row.place.bytes();
            if run.place != named.row.place && broken.len() < FAULTS_MAX {
                let why = disagreement(run, &named.row.place);
                broken.push(Broken::new(Promise::Agreed, id, why));
            }
        }
    }
    broken.extend(live.miscounted(&record));
    Ok((live.runs, broken))
}

/// The live segments in an object, without those in manifests.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Live {
    pub runs: u64,
    pub bytes: u64,
}

impl Live {
    pub fn miscounted(&self, record: &SegmentObjectRecord) -> Option<Broken> {
        let runs = record.live_runs.saturating_sub(record.packed_runs);
        let bytes = record.live_bytes.saturating_sub(record.packed_bytes);
        let same = self.runs == runs && self.bytes == bytes;
        let why = format!(
            "the metadata counts {runs} live runs totaling {bytes} bytes, but segments reference {} runs \
             totaling {} bytes",
            self.runs, self.bytes
        );
        (!same).then(|| Broken::new(Promise::Counted, record.object, why))
    }
}

fn disagreement(run: &Run, named: &RunPlace) -> String {
    let place = &run.place;
    format!(
        "its run at offset {} contains records {}..{} of stream {} in {} + {} bytes, with timestamps \
         {}..={} and {} metered bytes; the metadata says {}..{} in {} + {}, {}..={}, {}",
        place.offset,
        place.first_seq,
        place.end_seq,
        run.stream,
        place.frames_len,
        place.index_len,
        place.first_timestamp,
        place.last_timestamp,
        place.metered_bytes,
        named.first_seq,
        named.end_seq,
        named.frames_len,
        named.index_len,
        named.first_timestamp,
        named.last_timestamp,
        named.metered_bytes,
    )
}
