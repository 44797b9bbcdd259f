//! Checks segment objects: each is undamaged, and its content is what the metadata say.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, Stream, TryStreamExt};
use millrace_api::segment::{RunPlace, SegmentObjectId, SegmentOrigin};
use millrace_metadata::error::StoreError as StateError;
use millrace_metadata::query::{ChainLink, LiveObjects, SegmentObjectRecord, View};
use millrace_wal::probe::check_segment;
use millrace_wal::segment::{Run, SegmentFooter};
use tokio::sync::Semaphore;

use super::copies::{READ_MIB_MAX, check_all};
use super::source::Source;
use super::{Broken, FAULTS_MAX, Findings, Phase, Progress, Promise, Report, VerifyError};

/// Rows of the metadata that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };
/// Objects that are read at a time.
pub(super) const READS: usize = 8;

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
        while let Some((findings, live_runs)) = seen.try_next().await? {
            done += 1;
            report.checked.objects += 1;
            report.checked.object_bytes += findings.bytes;
            report.checked.runs += live_runs;
            report.add(findings).await?;
            report.progress(Progress { phase, done, total }).await?;
        }
        Ok(())
    }

    async fn count_objects(&self) -> Result<u64, VerifyError> {
        let state = self.state();
        let counted = self.run(move || {
            let (mut count, mut live) = (0, LiveObjects::new(PAGE));
            while let Some(page) = state.at_once(|view| live.next_page(view))? {
                count += page.into_iter().filter(is_live).count() as u64;
            }
            Ok::<_, StateError>(count)
        });
        Ok(counted.await??)
    }
}

/// Objects that are live when their page is read, in order of their names.
fn live(source: Source) -> impl Stream<Item = Result<SegmentObjectRecord, VerifyError>> {
    let pages = stream::try_unfold(
        (source, LiveObjects::new(PAGE)),
        |(source, mut live)| async move {
            let page = source.state().at_once(|view| live.next_page(view))?;
            Ok::<_, VerifyError>(page.map(|page| (page, (source, live))))
        },
    );
    pages
        .map_ok(|page| stream::iter(page.into_iter().filter(is_live).map(Ok)))
        .try_flatten()
}

/// Manifests are left to `streams`.
fn is_live(object: &SegmentObjectRecord) -> bool {
    object.dead_at_ms.is_none() && object.object.origin != SegmentOrigin::Index
}

/// Also returns the number of live runs.
async fn look_at(
    source: Source,
    record: SegmentObjectRecord,
    repair: bool,
    room: Arc<Semaphore>,
) -> Result<(Findings, u64), VerifyError> {
    let id = record.object;
    let check = move |bytes: &Bytes| check_segment(id, bytes);
    let is_named = still_live(&source, id);
    let (mut findings, footer) = check_all(&source, (id, record.len), repair, &room, check, is_named).await?;
    let Some(footer) = footer else {
        return Ok((findings, 0));
    };
    let state = source.state();
    let compared = source.run(move || state.at_once(|view| compare(view, id, &footer)));
    let (live_runs, broken) = compared.await??;
    findings.broken.extend(broken);
    Ok((findings, live_runs))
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
