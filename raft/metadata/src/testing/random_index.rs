//! Random steps of building the stream index, and its comparison with what the walks over all streams find.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::config::RetentionPolicy;
use millrace_api::id::{BasinId, StreamId};
use millrace_metadata::command::*;
use millrace_metadata::query::{Holder, IndexPhase, IndexVerdict, StreamRecord, View};
use millrace_metadata::state::keys::{Family, prefix_end};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{STREAM_INDEX, Streams};
use proptest::prelude::*;

use super::random::all;
use super::random_durable::is_overdue;

pub fn commands() -> BoxedStrategy<Command> {
    prop_oneof![
        8 => (0u32..4).prop_map(|limit| IndexStreams { limit }.into()),
        1 => (0u64..2).prop_map(|build| RebuildStreamIndex { build }.into()),
    ]
    .boxed()
}

/// Whether a walk finds work for retention, delete-on-empty or expiry.
fn has_work(view: View<'_>, stream: &StreamRecord, now_ms: u64) -> bool {
    let horizon_ms = match stream.config.retention {
        RetentionPolicy::Age(secs) => now_ms.checked_sub(secs * 1000),
        RetentionPolicy::Infinite => None,
    };
    let oldest = view.chain(stream.id, stream.trim, 1).unwrap().pop();
    let old_part = oldest.and_then(|link| link.first_old_part(horizon_ms?));
    let min_age_ms = stream.config.delete_on_empty_min_age_secs * 1000;
    let was_empty = stream
        .empty_since_ms
        .is_some_and(|since| since + min_age_ms <= now_ms);
    old_part.is_some_and(|end| end > stream.trim)
        || (min_age_ms > 0 && was_empty && stream.open.is_none())
        || is_overdue(stream, now_ms)
}

/// Checks the part of the index that is built.
pub fn check(state: &dyn Read) {
    let view = View::new(state);
    let Some(progress) = view.index_progress().unwrap() else {
        let end = prefix_end(STREAM_INDEX);
        let rows = state.scan(Family::System, STREAM_INDEX, end.as_deref(), 1);
        assert!(rows.unwrap().is_empty(), "no rows before the first step");
        return;
    };
    let verdict = view.check_index().unwrap();
    match progress.phase {
        IndexPhase::Clearing { .. } => return,
        IndexPhase::Building { .. } => assert_eq!(verdict, IndexVerdict::Incomplete),
        IndexPhase::Complete => assert_eq!(verdict, IndexVerdict::Right),
    }
    let queue = view.due_streams(u64::MAX, None, 0).unwrap();
    let mut due: BTreeMap<StreamId, u64> = queue.iter().map(|it| (it.stream, it.at_ms)).collect();
    assert_eq!(due.len(), queue.len(), "one entry for each stream");
    let mut basins: BTreeMap<BasinId, u64> = BTreeMap::new();
    let (mut unnoted, mut mostly_trimmed) = (Vec::new(), BTreeSet::new());
    for (id, stream) in all::<Streams>(state) {
        if stream.deletion.is_some() || !progress.phase.covers(id) {
            assert_eq!(view.indexed_bytes(id).unwrap(), None);
            continue;
        }
        match due.remove(&id) {
            Some(at_ms) => assert!(has_work(view, &stream, at_ms) && !has_work(view, &stream, at_ms - 1)),
            None => assert!(!has_work(view, &stream, u64::MAX), "{stream:?} is not queued"),
        }
        let long = view.long_streams_after(stream.segments.unwrap_or(u64::MAX), None, 0);
        assert!(
            long.unwrap().contains(&stream),
            "{stream:?} is not found by its length"
        );
        let bytes = view.stored_bytes(&stream).unwrap();
        assert_eq!(view.indexed_bytes(id).unwrap(), Some(bytes));
        *basins.entry(stream.basin).or_default() += bytes;
        let latest = view.stored(&Holder::Stream(id)).unwrap().latest();
        if latest.map_or(0, |it| it.bytes) != bytes {
            unnoted.push((id, bytes));
        }
        let first = view.chain(id, stream.trim, 1).unwrap().pop();
        if let Some(place) = first.and_then(|link| link.segment().map(|it| it.row.place)) {
            let record_len = place.frames_len / (place.end_seq - place.first_seq);
            if stream.trim > place.first_seq
                && 4 * record_len * (place.end_seq - stream.trim) < place.frames_len
            {
                mostly_trimmed.insert(id);
            }
        }
    }
    assert!(due.is_empty(), "entries without a stream: {due:?}");
    basins.retain(|_, bytes| *bytes > 0);
    assert_eq!(view.basin_bytes().unwrap(), Vec::from_iter(basins));
    assert_eq!(view.unnoted_streams(None, 0).unwrap(), unnoted);
    let listed = view.mostly_trimmed_streams(0, None, 0).unwrap();
    assert_eq!(
        BTreeSet::from_iter(listed.iter().map(|it| it.stream)),
        mostly_trimmed
    );
}
