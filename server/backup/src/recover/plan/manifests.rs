//! Rebuilds the packed part of a stream that erasure has rewritten since the survivor's metadata.
//!
//! Erasure unpacks any manifest, and replaces some of its objects. The survivor then names a manifest that is gone, while
//! all its records are in the stores: in new objects, and in old ones that only their footers describe.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::id::StreamId;
use millrace_api::segment::{PackedSegment, SegmentObjectId, SegmentOrigin};
use millrace_metadata::apply::rewrite::{self, NewSegment};
use millrace_metadata::query::{LiveObjects, ManifestNames, SegmentObjectRecord};
use millrace_raft::offline::Draft;
use millrace_raft::reader::StateReader;
use millrace_server_segments::compactor::read_footer;
use millrace_wal::probe::{CopyState, check_manifest};

use super::PAGE;
use crate::recover::RecoverError;
use crate::recover::stores::Copies;
use crate::recover::survey::Survey;

/// By stream, every stored run that one of its manifests names, or that a lost one may have named.
pub async fn packed_runs(
    state: &StateReader,
    stores: &Copies,
    survey: &Survey,
) -> Result<BTreeMap<StreamId, Vec<NewSegment>>, RecoverError> {
    let mut runs: BTreeMap<StreamId, Vec<NewSegment>> = BTreeMap::new();
    let mut hidden = BTreeSet::new();
    let lost = read_all(state, stores, |stream, it| {
        let (object, object_len, place) = (it.row.object, it.object_len, it.row.place);
        hidden.extend(it.alone.then_some(object));
        if survey.objects.contains(&object) {
            runs.entry(stream).or_default().push(NewSegment {
                object,
                object_len,
                place,
            });
        }
    })
    .await?;
    let mut candidates = BTreeSet::new();
    for (first, last) in lost.iter().flat_map(|it| &it.names) {
        for id in survey.objects.range(first..=last).copied() {
            let is_other =
                id.origin == SegmentOrigin::Index || hidden.contains(&id) || survey.was_abandoned(id);
            if !is_other && state.segment_object(id)?.is_none() {
                candidates.insert(id);
            }
        }
    }
    if !lost.is_empty() {
        candidates.extend(packed_objects(state)?.iter().map(|it| it.object));
    }
    let streams: BTreeSet<StreamId> = lost.iter().map(|it| it.stream).collect();
    for object in candidates {
        for store in &stores.stores {
            if let Some(Ok(footer)) = store.retrying().run(|store| read_footer(store, object)).await? {
                for run in footer.runs.iter().filter(|run| streams.contains(&run.stream)) {
                    let (object_len, place) = (footer.len, run.place);
                    runs.entry(run.stream).or_default().push(NewSegment {
                        object,
                        object_len,
                        place,
                    });
                }
                break;
            }
        }
    }
    Ok(runs)
}

/// Takes the runs of removed manifests out of their objects' counts. While another manifest is lost, the counts are
/// unknown and stay too high.
pub async fn recount(draft: &Draft, stores: &Copies, now_ms: u64) -> Result<(), RecoverError> {
    let mut counts: BTreeMap<SegmentObjectId, (u64, u64)> = BTreeMap::new();
    let lost = read_all(&draft.reader(), stores, |_, it| {
        let (runs, bytes) = counts.entry(it.row.object).or_default();
        (*runs, *bytes) = (*runs + 1, *bytes + it.row.place.bytes());
    })
    .await?;
    for row in packed_objects(&draft.reader())? {
        let count = counts.get(&row.object).copied().unwrap_or_default();
        if count.0 < row.packed_runs && lost.is_empty() {
            draft.edit(|txn| rewrite::recount_packed(txn, row.object, count, now_ms))?;
        }
    }
    Ok(())
}

/// Visits the entries of all manifests. Returns those that are missing or damaged.
async fn read_all(
    state: &StateReader,
    stores: &Copies,
    mut visit: impl FnMut(StreamId, PackedSegment),
) -> Result<Vec<ManifestNames>, RecoverError> {
    let (mut after, mut lost) = (None, Vec::new());
    loop {
        let page = state.manifests(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(lost) };
        after = Some(last.index);
        for names in page {
            let id = names.index;
            match stores
                .first(&id.to_string(), |bytes| check_manifest(id, &bytes).ok())
                .await?
            {
                CopyState::Intact(manifest) => manifest
                    .entries
                    .into_iter()
                    .for_each(|it| visit(names.stream, it)),
                CopyState::Damaged(_) | CopyState::Absent => lost.push(names),
            }
        }
    }
}

fn packed_objects(state: &StateReader) -> Result<Vec<SegmentObjectRecord>, RecoverError> {
    let (mut live, mut packed) = (LiveObjects::new(PAGE), Vec::new());
    while let Some(page) = state.at_once(|view| live.next_page(view))? {
        packed.extend(page.into_iter().filter(|it| it.packed_runs > 0));
    }
    Ok(packed)
}
