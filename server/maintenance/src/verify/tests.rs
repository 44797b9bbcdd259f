//! A cell that is whole, and cells in which one thing is not.

use std::sync::Arc;

use millrace_api::id::{Epoch, Incarnation, ZoneGen};
use millrace_api::name::BasinName;
use millrace_api::segment::{RunPlace, SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::{DeleteStream, FlushedRecords, FlushedStream};
use millrace_metadata::query::{ChainLink, SegmentRecord, StreamRecord};
use millrace_server_stores::fixture::{CHANNEL, Fixture, NODE, chunk_key};
use millrace_wal::marker::MARKER_KEY;
use millrace_wal::segment::Manifest;
use millrace_wal::{Claim, Marker, MemoryStore, Payload, ReadRange, ZoneStore};

use super::objects::Live;
use super::streams::Tiling;
use super::*;

async fn verify(fixture: &Fixture) -> (Checked, Vec<Broken>) {
    let (out, mut events) = mpsc::channel(1 << 10);
    let checked = Verify::new(fixture.cell.clone()).run(out).await;
    let mut broken = Vec::new();
    while let Some(event) = events.recv().await {
        if let VerifyEvent::Broken(found) = event {
            broken.push(found);
        }
    }
    let checked = checked.expect("everything was looked at");
    assert_eq!(checked.broken, broken.len() as u64);
    (checked, broken)
}

async fn repaired(fixture: &Fixture) -> Checked {
    let (out, mut events) = mpsc::channel(1 << 10);
    let verify = Verify::new(fixture.cell.clone()).repairing();
    let checked = verify.run(out).await.expect("everything was looked at");
    while events.recv().await.is_some() {}
    checked
}

/// What is broken, and of what.
async fn broken(fixture: &Fixture) -> Vec<(Promise, String)> {
    let (_, broken) = verify(fixture).await;
    broken.into_iter().map(|it| (it.promise, it.subject)).collect()
}

/// A cell whose store a node has used.
async fn marked() -> Fixture {
    let fixture = Fixture::new().await;
    fixture.mark().await;
    fixture
}

/// Two flushes, one epoch that has ended and is not flushed wholly, and one that goes on.
async fn whole() -> Fixture {
    let fixture = marked().await;
    fixture.flush(3, 1).await;
    fixture.flush(4, 2).await;
    for slot in 2..5 {
        fixture.chunk(1, slot).await;
    }
    fixture.seal(1, 5).await;
    fixture.next_epoch(5).await;
    for slot in [0, 1, 3] {
        fixture.chunk(2, slot).await;
    }
    fixture
}

async fn flip(fixture: &Fixture, key: &str, at: usize) {
    let bytes = fixture.store.get(key, ReadRange::Full).await.unwrap().unwrap();
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1;
    fixture.store.overwrite(key, bytes.into());
}

#[tokio::test]
async fn a_whole_cell_keeps_every_promise() {
    let (checked, broken) = verify(&whole().await).await;
    assert_eq!(broken, []);
    assert_eq!((checked.objects, checked.runs, checked.segments), (2, 2, 2));
    assert_eq!((checked.streams, checked.chunks), (1, 6));
    assert!(checked.object_bytes > 0 && checked.chunk_bytes > 0);
}

#[tokio::test]
async fn a_flipped_bit_anywhere_in_a_segment_object_is_found() {
    let fixture = marked().await;
    let key = fixture.flush(3, 1).await.to_string();
    let len = fixture
        .store
        .get(&key, ReadRange::Full)
        .await
        .unwrap()
        .unwrap()
        .len();
    for at in (0..len).step_by(7).chain([len - 1]) {
        flip(&fixture, &key, at).await;
        let found = broken(&fixture).await;
        assert_eq!(found, [(Promise::Whole, key.clone())], "byte {at}");
        flip(&fixture, &key, at).await;
    }
    assert_eq!(broken(&fixture).await, []);
}

#[tokio::test]
async fn an_object_that_is_missing_cut_or_longer_is_found() {
    let fixture = whole().await;
    let key = SegmentObjectId {
        epoch: Epoch(1),
        ..fixture.name(SegmentOrigin::Flush, 1)
    };
    let key = key.to_string();
    let bytes = fixture.store.get(&key, ReadRange::Full).await.unwrap().unwrap();
    fixture.store.overwrite(&key, bytes.slice(..bytes.len() - 1));
    assert_eq!(broken(&fixture).await, [(Promise::Whole, key.clone())]);
    fixture.store.overwrite(&key, [&bytes[..], b"x"].concat().into());
    assert_eq!(broken(&fixture).await, [(Promise::Whole, key.clone())]);
    fixture.store.delete(&millrace_wal::unproven(&key)).await.unwrap();
    assert_eq!(broken(&fixture).await, [(Promise::Present, key)]);
}

#[tokio::test]
async fn an_object_under_anothers_key_is_found() {
    let fixture = marked().await;
    let first = fixture.flush(3, 1).await.to_string();
    let second = fixture.flush(3, 2).await.to_string();
    let bytes = fixture.store.get(&first, ReadRange::Full).await.unwrap().unwrap();
    fixture.store.overwrite(&second, bytes);
    assert_eq!(broken(&fixture).await, [(Promise::Whole, second)]);
}

#[tokio::test]
async fn a_dead_object_need_not_be_there() {
    let fixture = marked().await;
    let dead = fixture.flush_and_trim(3, 1).await;
    fixture
        .store
        .delete(&millrace_wal::unproven(&dead.to_string()))
        .await
        .unwrap();
    let (checked, broken) = verify(&fixture).await;
    assert_eq!((checked.objects, broken), (0, vec![]));
}

fn place_of(flushed: &mut FlushedStream) -> &mut RunPlace {
    match &mut flushed.records {
        FlushedRecords::Run(run) => &mut run.place,
        FlushedRecords::None { .. } => panic!("a flushed stream with records"),
    }
}

#[tokio::test]
async fn a_run_that_is_not_as_metadata_say_is_found() {
    type Change = fn(&mut RunPlace);
    let changes: [Change; 3] = [
        |place| place.metered_bytes += 1,
        |place| place.end_seq += 1,
        |place| place.first_timestamp -= 1,
    ];
    for change in changes {
        let fixture = marked().await;
        let id = fixture
            .flush_changed(3, 1, |flushed, _| change(place_of(flushed)))
            .await;
        assert_eq!(broken(&fixture).await, [(Promise::Agreed, id.to_string())]);
    }
}

#[tokio::test]
async fn a_run_that_the_object_does_not_have_is_found() {
    let fixture = marked().await;
    let id = fixture
        .flush_changed(3, 1, |flushed, _| place_of(flushed).offset -= 1)
        .await;
    assert_eq!(broken(&fixture).await, [(Promise::Counted, id.to_string())]);
}

#[tokio::test]
async fn counters_that_are_not_what_segments_say_are_found() {
    let fixture = marked().await;
    let id = fixture.flush(3, 1).await;
    let record = fixture.cell.meta.state().segment_object(id).unwrap().unwrap();
    let live = Live {
        runs: record.live_runs,
        bytes: record.live_bytes,
    };
    assert_eq!(live.miscounted(&record), None);
    for (runs, bytes) in [(live.runs + 1, live.bytes), (live.runs, live.bytes - 1)] {
        let found = Live { runs, bytes }.miscounted(&record).expect("miscounted");
        assert_eq!((found.promise, found.subject), (Promise::Counted, id.to_string()));
    }
}

#[tokio::test]
async fn a_chunk_that_a_replay_would_miss_is_found() {
    let fixture = whole().await;
    // In the history, missing and damaged; listed, and damaged.
    let (missing, damaged, listed) = (
        chunk_key(CHANNEL, 1, 3),
        chunk_key(CHANNEL, 1, 4),
        chunk_key(CHANNEL, 2, 3),
    );
    fixture
        .store
        .delete(&millrace_wal::unproven(&missing))
        .await
        .unwrap();
    flip(&fixture, &damaged, 100).await;
    flip(&fixture, &listed, 30).await;
    let mut found = broken(&fixture).await;
    found.sort_by(|a, b| a.1.cmp(&b.1));
    let expected = [
        (Promise::Present, missing),
        (Promise::Whole, damaged),
        (Promise::Whole, listed),
    ];
    assert_eq!(found, expected);
}

#[tokio::test]
async fn a_seal_within_the_history_is_found() {
    let fixture = whole().await;
    let key = chunk_key(CHANNEL, 1, 4);
    fixture.store.delete(&millrace_wal::unproven(&key)).await.unwrap();
    fixture.seal(1, 4).await;
    assert_eq!(broken(&fixture).await, [(Promise::Agreed, key)]);
}

#[tokio::test]
async fn what_is_flushed_need_not_be_in_the_wal_nor_be_whole() {
    let fixture = whole().await;
    fixture.flush(1, 2).await;
    flip(&fixture, &chunk_key(CHANNEL, 1, 3), 30).await;
    flip(&fixture, &chunk_key(CHANNEL, 2, 1), 30).await;
    fixture
        .store
        .delete(&millrace_wal::unproven(&chunk_key(CHANNEL, 2, 0)))
        .await
        .unwrap();
    assert_eq!(broken(&fixture).await, []);
}

#[tokio::test]
async fn a_chunk_is_at_a_quorum_of_zones_and_each_copy_is_whole() {
    let mut fixture = whole().await;
    let others = [Arc::new(MemoryStore::new()), Arc::new(MemoryStore::new())];
    for key in fixture.keys().await {
        let bytes = fixture.store.get(&key, ReadRange::Full).await.unwrap().unwrap();
        for other in &others {
            other.overwrite(&key, bytes.clone());
        }
    }
    fixture.spread(&others, 2);
    fixture.mark().await;
    let key = chunk_key(CHANNEL, 1, 3);
    others[0].delete(&millrace_wal::unproven(&key)).await.unwrap();
    let lacks = (Promise::Copied, format!("{key} (zone 1)"));
    assert_eq!(broken(&fixture).await, [lacks], "two of three have it");
    let bytes = others[1].get(&key, ReadRange::Full).await.unwrap().unwrap();
    others[1].overwrite(&key, bytes.slice(1..));
    assert_eq!(
        broken(&fixture).await,
        [(Promise::Whole, format!("{key} (zone 2)"))],
        "one has it"
    );
    let checked = repaired(&fixture).await;
    assert_eq!(
        (checked.broken, checked.repaired),
        (1, 1),
        "the bad one, and the one that is missing"
    );
    assert_eq!(broken(&fixture).await, []);
    for other in &others {
        other.delete(&millrace_wal::unproven(&key)).await.unwrap();
    }
    assert_eq!(broken(&fixture).await, [(Promise::Present, key)]);
    let checked = repaired(&fixture).await;
    assert_eq!((checked.broken, checked.repaired), (1, 1));
    assert_eq!(broken(&fixture).await, []);
}

#[tokio::test]
async fn a_seal_that_is_damaged_or_missing_is_found() {
    // Behind the epoch's end, and behind what the next one adopted.
    for (end, adopted) in [(3, 0), (1, 2)] {
        let fixture = marked().await;
        for slot in 0..3 {
            fixture.chunk(1, slot).await;
        }
        let seal = fixture.seal(1, 3).await;
        fixture.next_epoch_adopting(end, adopted).await;
        for slot in 0..adopted {
            fixture.chunk(2, slot).await;
        }
        assert_eq!(broken(&fixture).await, []);
        flip(&fixture, &seal, 30).await;
        assert_eq!(broken(&fixture).await, [(Promise::Whole, seal.clone())]);
        fixture
            .store
            .delete(&millrace_wal::unproven(&seal))
            .await
            .unwrap();
        assert_eq!(broken(&fixture).await, [(Promise::Present, seal)]);
    }
}

#[tokio::test]
async fn a_marker_that_is_damaged_anothers_or_missing_is_found() {
    let fixture = marked().await;
    let found = |promise| [(promise, MARKER_KEY.to_owned())];
    flip(&fixture, MARKER_KEY, 30).await;
    assert_eq!(broken(&fixture).await, found(Promise::Whole));
    let other = Marker {
        cell: 1,
        zone_gen: ZoneGen(1),
    };
    fixture.store.overwrite(MARKER_KEY, other.encode());
    assert_eq!(broken(&fixture).await, found(Promise::Agreed));
    fixture
        .store
        .delete(&millrace_wal::unproven(MARKER_KEY))
        .await
        .unwrap();
    assert_eq!(broken(&fixture).await, found(Promise::Present));
}

#[tokio::test]
async fn a_damaged_claim_is_found_if_it_is_the_newest() {
    let fixture = marked().await;
    let claims = [1, 2].map(|number| Claim {
        node: NODE,
        number,
        incarnation: Incarnation(1),
    });
    for claim in &claims {
        fixture.put(claim.key(), claim.encode()).await;
    }
    flip(&fixture, &claims[0].key(), 30).await;
    assert_eq!(broken(&fixture).await, [], "nobody reads it any more");
    flip(&fixture, &claims[1].key(), 30).await;
    assert_eq!(broken(&fixture).await, [(Promise::Whole, claims[1].key())]);
}

/// The stream of a fixture with one flush of ten records, and the segment of that flush.
async fn one_segment() -> (Fixture, StreamRecord, SegmentRecord) {
    let fixture = marked().await;
    fixture.flush(10, 1).await;
    let state = fixture.cell.meta.state();
    let stream = state.streams_after(None, 1).unwrap().remove(0);
    let link = state.chain(stream.id, 0, 1).unwrap().remove(0);
    let segment = link.segment().unwrap().clone();
    (fixture, stream, segment)
}

/// Segments that end at these numbers, each beginning where it is said.
fn segments(like: &SegmentRecord, ranges: &[(u64, u64)]) -> Vec<SegmentRecord> {
    let segment = |(first_seq, end_seq): &(u64, u64)| {
        let mut segment = like.clone();
        segment.row.place = RunPlace {
            first_seq: *first_seq,
            end_seq: *end_seq,
            first_timestamp: 1000 + first_seq,
            last_timestamp: 999 + end_seq,
            ..like.row.place
        };
        segment
    };
    ranges.iter().map(segment).collect()
}

#[tokio::test]
async fn segments_that_do_not_tile_are_found() {
    let (_fixture, stream, like) = one_segment().await;
    let fits = |stream: &StreamRecord, ranges: &[(u64, u64)]| {
        let mut tiling = Tiling::new(stream.clone());
        for segment in segments(&like, ranges) {
            tiling.push(&ChainLink::Segment(segment));
        }
        tiling.finish().is_empty()
    };
    for tiles in [&[(0, 10)][..], &[(0, 3), (3, 4), (4, 10)]] {
        assert!(fits(&stream, tiles), "{tiles:?}");
    }
    for gaps in [
        &[(0, 3), (4, 10)][..],
        &[(0, 5), (4, 10)],
        &[(0, 9)],
        &[(0, 11)],
        &[(1, 10)],
        &[(0, 5), (5, 5), (5, 10)],
        &[],
    ] {
        assert!(!fits(&stream, gaps), "{gaps:?}");
    }
    let trimmed = |trim| StreamRecord {
        trim,
        ..stream.clone()
    };
    assert!(fits(&trimmed(4), &[(3, 10)]) && fits(&trimmed(10), &[]));
    assert!(!fits(&trimmed(4), &[(5, 10)]) && !fits(&trimmed(9), &[]));
}

#[tokio::test]
async fn segments_that_go_back_in_time_are_found() {
    let (_fixture, stream, like) = one_segment().await;
    let mut back = segments(&like, &[(0, 5), (5, 10)]);
    back[0].row.place.last_timestamp = back[1].row.place.first_timestamp + 1;
    let mut tiling = Tiling::new(stream);
    for segment in back {
        tiling.push(&ChainLink::Segment(segment));
    }
    assert_eq!(tiling.finish().len(), 1);
}

#[tokio::test]
async fn a_stream_that_is_being_deleted_may_have_lost_its_first_segments() {
    let (fixture, stream, like) = one_segment().await;
    let delete = DeleteStream {
        basin: BasinName::new("basin-one").unwrap(),
        name: stream.name,
        id: Some(stream.id),
        now_ms: 3,
    };
    fixture.cell.meta.propose(delete).await.unwrap();
    let deleting = fixture
        .cell
        .meta
        .state()
        .stream_by_id(stream.id)
        .unwrap()
        .unwrap();
    for left in [&[(6, 10)][..], &[]] {
        let mut tiling = Tiling::new(deleting.clone());
        for segment in segments(&like, left) {
            tiling.push(&ChainLink::Segment(segment));
        }
        assert_eq!(tiling.finish(), [], "{left:?}");
    }
}

/// Five segments, of which an index has the middle three; and the objects of these.
async fn packed() -> (Fixture, String, Vec<String>) {
    let fixture = marked().await;
    let mut objects = Vec::new();
    for slot in 1..=5 {
        objects.push(fixture.flush(3, slot).await.to_string());
    }
    let index = fixture.pack(3, 3).await.to_string();
    objects.truncate(4);
    objects.remove(0);
    (fixture, index, objects)
}

#[tokio::test]
async fn what_an_index_names_is_looked_at_too() {
    let (fixture, ..) = packed().await;
    fixture.pad_streams(4).await;
    fixture.flush(3, 6).await;
    let (checked, broken) = verify(&fixture).await;
    assert_eq!(broken, []);
    assert_eq!((checked.objects, checked.segments, checked.streams), (7, 6, 5));
}

#[tokio::test]
async fn an_index_that_is_damaged_another_one_or_missing_is_found() {
    let (fixture, index, _) = packed().await;
    let bytes = fixture.store.get(&index, ReadRange::Full).await.unwrap().unwrap();
    for at in (0..bytes.len()).step_by(11) {
        flip(&fixture, &index, at).await;
        let found = broken(&fixture).await;
        assert_eq!(found, [(Promise::Whole, index.clone())], "byte {at}");
        flip(&fixture, &index, at).await;
    }
    fixture.store.overwrite(&index, bytes.slice(..bytes.len() - 1));
    assert_eq!(broken(&fixture).await, [(Promise::Whole, index.clone())]);
    let mut other = Manifest::decode(&bytes).unwrap();
    other.entries[1].committed_at_ms += 1;
    fixture.store.overwrite(&index, other.encode());
    assert_eq!(broken(&fixture).await, [(Promise::Agreed, index.clone())]);
    other.id.part += 1;
    fixture.store.overwrite(&index, other.encode());
    assert_eq!(broken(&fixture).await, [(Promise::Whole, index.clone())]);
    fixture
        .store
        .delete(&millrace_wal::unproven(&index))
        .await
        .unwrap();
    assert_eq!(broken(&fixture).await, [(Promise::Present, index)]);
}

#[tokio::test]
async fn an_object_that_only_an_index_names_is_found_damaged_or_missing() {
    let (fixture, _, objects) = packed().await;
    for object in objects {
        let bytes = fixture
            .store
            .get(&object, ReadRange::Full)
            .await
            .unwrap()
            .unwrap();
        flip(&fixture, &object, 60).await;
        assert_eq!(broken(&fixture).await, [(Promise::Whole, object.clone())]);
        fixture.store.overwrite(&object, bytes.clone());
        fixture
            .store
            .delete(&millrace_wal::unproven(&object))
            .await
            .unwrap();
        assert_eq!(broken(&fixture).await, [(Promise::Present, object.clone())]);
        fixture
            .store
            .upload(&object, &Payload::from(bytes))
            .await
            .unwrap();
        assert_eq!(broken(&fixture).await, []);
    }
}
