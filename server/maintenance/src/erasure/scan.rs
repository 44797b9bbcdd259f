//! Finds removed records that have no mark. Commands mark whatever they change meanwhile, so one pass is enough.
//!
//! An object's length shows whether it has dead runs. Only manifests and the footers of packed objects are read.

use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::MarkForErasure;
use millrace_metadata::query::{ChainLink, PackedSegment, SegmentObjectRecord, View};
use millrace_metadata::record::erasure::ErasureScan;
use millrace_server_segments::compactor::{Compactor, MergeError};
use millrace_server_segments::manifest::{ChainError, Chains};
use millrace_wal::segment::Run;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::{Failure, PAGE, POLL};

/// Examines the next page of objects or, after those, of streams.
pub(super) async fn step(
    compactor: &Compactor,
    chains: &Chains,
    scan: ErasureScan,
) -> Result<MarkForErasure, Failure> {
    let (meta, began) = (&chains.meta, Instant::now());
    let mut step = MarkForErasure {
        scan: scan.id,
        objects: Vec::new(),
        last_object: None,
        last_stream: None,
        is_last: false,
    };
    if scan.last_stream.is_none() {
        let page = meta.state().segment_objects(None, scan.last_object, PAGE)?;
        for object in &page {
            if may_hold_removed(compactor, chains, object).await? {
                step.objects.push(object.object);
            }
            step.last_object = Some(object.object);
            if began.elapsed() >= POLL {
                return Ok(step);
            }
        }
        if page.len() == PAGE {
            return Ok(step);
        }
    }
    let page = meta.state().streams_after(scan.last_stream, PAGE)?;
    for stream in page.iter().filter(|stream| stream.trim > 0) {
        let first = meta.state().chain(stream.id, 0, 1)?.pop();
        step.objects.extend(
            first
                .filter(|it| it.first_seq() < stream.trim)
                .map(|it| it.object()),
        );
    }
    step.last_stream = page.last().map(|stream| stream.id);
    step.is_last = page.len() < PAGE;
    Ok(step)
}

/// A damaged object may, and is reported when its mark is due.
async fn may_hold_removed(
    compactor: &Compactor,
    chains: &Chains,
    object: &SegmentObjectRecord,
) -> Result<bool, Failure> {
    let meta = &chains.meta;
    if object.object.origin == SegmentOrigin::Index {
        let Some(record) = meta.state().manifest(object.object)? else {
            return Ok(false);
        };
        return match chains.read(&record).await {
            Ok(manifest) => Ok(manifest.entries.iter().any(PackedSegment::hides_dead_runs)),
            Err(ChainError::Store(error)) if error.retryable() => Err(error.into()),
            Err(_) => Ok(true),
        };
    }
    if object.has_dead_runs() || object.packed_runs == 0 {
        return Ok(object.has_dead_runs());
    }
    // It still counts the runs of a deleted stream whose manifest was damaged.
    let runs = match compactor.footer(object.object).await {
        Ok(footer) => footer.runs,
        Err(MergeError::Unread { cause, .. }) if cause.retryable() => return Err(cause.into()),
        Err(_) => return Ok(true),
    };
    for run in runs {
        if meta.state().link_at(run.stream, run.place.first_seq)?.is_none() {
            return Ok(true);
        }
        consume_budget().await;
    }
    Ok(false)
}

/// The runs of an object that any row or manifest names. Searches all streams, in one snapshot.
pub(super) async fn named_runs(chains: &Chains, id: SegmentObjectId) -> Result<Vec<Run>, Failure> {
    let state = chains.meta.state();
    let moment = state.moment();
    let object = View::new(&moment).segment_object(id)?;
    let (live, packed) = object.map_or((0, 0), |it| (it.live_runs, it.packed_runs));
    let (mut after, mut runs) = (None, Vec::new());
    while (runs.len() as u64) < live {
        let page = View::new(&moment).streams_after(after, PAGE)?;
        let Some(last) = page.last() else { break };
        after = Some(last.id);
        for stream in page.into_iter().map(|it| it.id) {
            let mut from_seq = Some(0);
            while let Some(from) = from_seq {
                let links = View::new(&moment).chain(stream, from, PAGE)?;
                from_seq = links.get(PAGE - 1).map(ChainLink::end_seq);
                for link in links {
                    let rows = match link {
                        ChainLink::Segment(segment) => vec![segment.row],
                        ChainLink::Index(_) if packed == 0 => continue,
                        ChainLink::Index(record) => chains
                            .read(&record)
                            .await?
                            .entries
                            .into_iter()
                            .map(|it| it.row)
                            .collect(),
                    };
                    runs.extend(rows.iter().filter(|row| row.object == id).map(|row| Run {
                        stream,
                        place: row.place,
                    }));
                }
                consume_budget().await;
            }
        }
    }
    Ok(runs)
}
