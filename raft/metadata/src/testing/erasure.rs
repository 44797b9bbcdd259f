//! Random commands about erasure, and its invariant: after the scan, every object with removed records has a mark.

use std::collections::BTreeSet;

use millrace_api::segment::{PackedSegment, SegmentObjectId};
use millrace_metadata::command::{AdvanceErasure, Command, MarkForErasure, ReleaseObject};
use millrace_metadata::query::View;
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{ErasureMarks, ReadTable};
use proptest::prelude::*;

use super::harness::{Written, flushed_object};

pub fn commands() -> BoxedStrategy<Command> {
    prop_oneof![
        (0u64..100, 0u64..100).prop_map(|(now_ms, due_before_ms)| AdvanceErasure {
            from_ms: 0,
            now_ms,
            due_before_ms
        }
        .into()),
        any::<bool>().prop_map(|is_last| MarkForErasure {
            scan: 0,
            objects: vec![flushed_object(1)],
            last_object: None,
            last_stream: None,
            is_last
        }
        .into()),
        (1u64..4).prop_map(|seq| ReleaseObject {
            object: flushed_object(seq),
            now_ms: 5
        }
        .into()),
    ]
    .boxed()
}

pub fn steer(view: View<'_>, written: &Written, command: &mut Command) {
    let erasure = view.erasure().unwrap().unwrap_or_default();
    match command {
        Command::AdvanceErasure(c) => c.from_ms = erasure.clock_ms,
        Command::MarkForErasure(c) => {
            c.scan = erasure.scan.map_or(0, |scan| scan.id);
            c.objects.extend(with_removed_records(view, written));
        }
        // Its proposer has read the manifests.
        Command::ReleaseObject(c)
            if view
                .segment_object(c.object)
                .unwrap()
                .is_some_and(|it| it.packed_runs > 0) =>
        {
            c.object = flushed_object(u64::MAX);
        }
        _ => {}
    }
}

fn with_removed_records(view: View<'_>, written: &Written) -> BTreeSet<SegmentObjectId> {
    let objects = view.segment_objects(None, None, 0).unwrap().into_iter();
    let mut found: BTreeSet<_> = objects
        .filter(|it| it.has_dead_runs())
        .map(|it| it.object)
        .collect();
    let manifests = view.manifests(None, 0).unwrap().into_iter().map(|it| it.index);
    found.extend(manifests.filter(|id| written[id].iter().any(PackedSegment::hides_dead_runs)));
    for stream in view.streams_after(None, 0).unwrap() {
        let first = view.chain(stream.id, 0, 1).unwrap().pop();
        found.extend(
            first
                .filter(|it| it.first_seq() < stream.trim)
                .map(|it| it.object()),
        );
    }
    found
}

pub fn check(state: &dyn Read, written: &Written) {
    let view = View::new(state);
    let marks = state
        .rows::<ErasureMarks>(ErasureMarks::PREFIX, None, usize::MAX)
        .unwrap();
    let queue = view.erasure_marks(u64::MAX, None, 0).unwrap();
    let queued: BTreeSet<_> = queue.iter().map(|it| (it.object, it.at_ms)).collect();
    assert_eq!(marks, Vec::from_iter(queued));
    for (object, _) in marks {
        assert!(
            view.segment_object(object).unwrap().is_some(),
            "{object} has a mark and no row"
        );
    }
    if view.erasure().unwrap().is_some_and(|it| it.scan.is_none()) {
        for object in with_removed_records(view, written) {
            assert!(
                view.erasure_mark(object).unwrap().is_some(),
                "{object} has no mark"
            );
        }
    }
}
