//! Erasure on real metadata and a store in memory.

use millrace_api::config::StreamConfig;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::command::{CloseStreamlet, DeleteStream, MarkForErasure};
use millrace_server_base::env::Env;
use millrace_server_segments::SegmentTarget;
use millrace_server_stores::fixture::{CHANNEL, Fixture, STREAM};
use millrace_wal::{ReadRange, ZoneStore};

use super::rewrite::Eraser;
use super::*;
use crate::merges::MergeNames;

const HOUR: Duration = Duration::from_secs(3600);

pub fn compactor(fixture: &Fixture, small_bytes: u64) -> Compactor {
    Compactor {
        env: Env::system(),
        meta: fixture.cell.meta.clone(),
        to: SegmentTarget {
            store: fixture.store.clone(),
            object_bytes: 64 << 20,
            space: Default::default(),
        },
        cache: fixture.chains().cache,
        small_bytes,
    }
}

/// It copies two of the fixture's runs at a time.
pub fn eraser(fixture: &Fixture, grace: Duration) -> Eraser {
    let mut compactor = compactor(fixture, 1 << 20);
    compactor.to.object_bytes = 500;
    Eraser::new(
        compactor,
        fixture.chains(),
        grace,
        Duration::ZERO,
        Default::default(),
    )
}

fn erasure(fixture: &Fixture) -> Erasure {
    fixture.cell.meta.state().erasure().unwrap().unwrap_or_default()
}

/// Makes all marks due. The first call upgrades the cluster.
pub async fn request(fixture: &Fixture) {
    fixture.finalize().await;
    let from_ms = erasure(fixture).clock_ms;
    let command = AdvanceErasure {
        from_ms,
        now_ms: from_ms + 1,
        due_before_ms: from_ms + 1,
    };
    fixture.cell.meta.propose(command).await.unwrap();
}

pub async fn mark(fixture: &Fixture, objects: Vec<SegmentObjectId>) {
    let scan = erasure(fixture).scan.unwrap().id;
    let command = MarkForErasure {
        scan,
        objects,
        last_object: None,
        last_stream: None,
        is_last: true,
    };
    fixture.cell.meta.propose(command).await.unwrap();
}

/// Returns the marked objects, which are due.
pub async fn scanned(fixture: &Fixture) -> Vec<SegmentObjectId> {
    request(fixture).await;
    while let Some(scan) = erasure(fixture).scan {
        let step = scan::step(&compactor(fixture, 1), &fixture.chains(), scan)
            .await
            .unwrap();
        fixture.cell.meta.propose(step).await.unwrap();
    }
    request(fixture).await;
    let marks = fixture
        .cell
        .meta
        .state()
        .erasure_marks(u64::MAX, None, 0)
        .unwrap();
    marks.iter().map(|mark| mark.object).collect()
}

/// Returns the reported failure.
async fn erase(fixture: &Fixture, grace: Duration) -> Option<String> {
    let (mut eraser, round) = (eraser(fixture, grace), Round::default());
    let mut names = MergeNames::new(fixture.cell.meta.clone());
    for _ in 0..3 {
        eraser
            .run(&[(CHANNEL, fixture.channel().epoch)], &mut names, &round)
            .await;
    }
    eraser.report_failures(&round).unwrap();
    round.finish().1
}

/// An object with a record of each of these new streams.
async fn shared(fixture: &Fixture, ids: std::ops::Range<u128>) -> (SegmentObjectId, Vec<StreamId>) {
    let streams = fixture.create_streams(ids, StreamConfig::default()).await;
    let object = fixture.flush_one_record_each(&streams).await;
    fixture
        .store
        .upload(&object.id.to_string(), &object.payload)
        .await
        .unwrap();
    (object.id, streams)
}

async fn delete(fixture: &Fixture, stream: StreamId) {
    let meta = &fixture.cell.meta;
    let record = meta.state().stream_by_id(stream).unwrap().unwrap();
    let basin = meta.state().basin_by_id(record.basin).unwrap().unwrap().name;
    meta.propose(DeleteStream {
        basin,
        name: record.name,
        id: None,
        now_ms: 1,
    })
    .await
    .unwrap();
    let (streamlet, epoch) = (record.open.unwrap().streamlet, fixture.channel().epoch);
    meta.propose(CloseStreamlet {
        stream,
        streamlet,
        channel: CHANNEL,
        epoch,
    })
    .await
    .unwrap();
    assert!(fixture.chains().drop_deleted(stream).await.unwrap());
}

fn is_dead(fixture: &Fixture, object: SegmentObjectId) -> bool {
    fixture
        .cell
        .meta
        .state()
        .segment_object(object)
        .unwrap()
        .unwrap()
        .dead_at_ms
        .is_some()
}

/// The streams in the object of this stream's first record.
async fn neighbors(fixture: &Fixture, stream: StreamId) -> Vec<StreamId> {
    let link = fixture.cell.meta.state().link_at(stream, 0).unwrap().unwrap();
    let footer = compactor(fixture, 1).footer(link.object()).await.unwrap();
    footer.runs.iter().map(|run| run.stream).collect()
}

#[tokio::test]
async fn the_scan_marks_exactly_what_an_earlier_release_left_behind() {
    let fixture = Fixture::new().await;
    fixture.pad_streams(3).await;
    let (_, intact) = shared(&fixture, 1000..1002).await;
    fixture.pack_of(intact[0], 0, 1).await;
    let (plain, streams) = shared(&fixture, 1002..1004).await;
    delete(&fixture, streams[0]).await;
    let (_, streams) = shared(&fixture, 1004..1006).await;
    delete(&fixture, streams[0]).await;
    let manifest = fixture.pack_of(streams[1], 0, 1).await;
    let trimmed = fixture.flush_changed(5, 1, |flushed, _| flushed.trim = 2).await;
    assert_eq!(scanned(&fixture).await, [plain, trimmed, manifest]);
}

#[tokio::test]
async fn live_records_are_copied_in_portions_also_out_of_manifests() {
    let fixture = Fixture::new().await;
    let (large, many) = shared(&fixture, 1000..1005).await;
    let (hidden, two) = shared(&fixture, 1005..1007).await;
    for streams in [&many, &two] {
        delete(&fixture, streams[0]).await;
        fixture.pack_of(streams[1], 0, 1).await;
    }
    scanned(&fixture).await;
    let commits = fixture.channel().merge_seq.0;
    assert_eq!(erase(&fixture, HOUR).await, None);
    assert_eq!(
        fixture.channel().merge_seq.0 - commits,
        4,
        "one for the request, and three portions"
    );
    assert!(is_dead(&fixture, large) && is_dead(&fixture, hidden));
    for together in [&many[1..3], &many[3..], &two[1..]] {
        assert_eq!(neighbors(&fixture, together[0]).await, together);
    }
    assert_eq!(
        scanned(&fixture).await,
        [large, hidden],
        "the copies have no mark"
    );
}

#[tokio::test]
async fn one_turn_takes_any_number_of_manifests() {
    let (fixture, mut objects) = (Fixture::new().await, Vec::new());
    for first in (1000..1010).step_by(2) {
        let (object, streams) = shared(&fixture, first..first + 2).await;
        delete(&fixture, streams[0]).await;
        fixture.pack_of(streams[1], 0, 1).await;
        objects.push(object);
    }
    scanned(&fixture).await;
    assert_eq!(erase(&fixture, HOUR).await, None);
    assert!(objects.iter().all(|object| is_dead(&fixture, *object)));
}

#[tokio::test]
async fn records_behind_the_damaged_manifest_of_a_deleted_stream_are_erased() {
    let fixture = Fixture::new().await;
    let (object, streams) = shared(&fixture, 1000..1003).await;
    fixture.pack_of(streams[1], 0, 1).await;
    let manifest = fixture.pack_of(streams[0], 0, 1).await;
    assert_eq!(scanned(&fixture).await, []);
    fixture.store.overwrite(&manifest.to_string(), "damaged".into());
    delete(&fixture, streams[0]).await;
    assert_eq!(scanned(&fixture).await, [object]);
    assert_eq!(erase(&fixture, HOUR).await, None);
    assert!(is_dead(&fixture, object));
    assert_eq!(neighbors(&fixture, streams[1]).await, streams[1..]);
}

#[tokio::test]
async fn the_damaged_manifest_of_a_live_stream_keeps_its_object_and_delays_no_other() {
    let fixture = Fixture::new().await;
    let (kept, streams) = shared(&fixture, 1000..1002).await;
    let manifest = fixture.pack_of(streams[1], 0, 1).await;
    fixture.store.overwrite(&manifest.to_string(), "damaged".into());
    let (other, more) = shared(&fixture, 1002..1004).await;
    delete(&fixture, streams[0]).await;
    delete(&fixture, more[0]).await;
    scanned(&fixture).await;
    assert!(erase(&fixture, HOUR).await.unwrap().contains("is corrupt"));
    assert!(!is_dead(&fixture, kept) && is_dead(&fixture, other));
}

#[tokio::test]
async fn an_object_without_a_footer_is_released_only_when_no_manifest_names_it() {
    let fixture = Fixture::new().await;
    let (object, streams) = shared(&fixture, 1000..1002).await;
    let manifest = fixture.pack_of(streams[0], 0, 1).await;
    fixture.pack_of(streams[1], 0, 1).await;
    for id in [object, manifest] {
        fixture.store.overwrite(&id.to_string(), "damaged".into());
    }
    for (stream, is_released) in [(streams[0], false), (streams[1], true)] {
        delete(&fixture, stream).await;
        scanned(&fixture).await;
        assert_eq!(erase(&fixture, HOUR).await.is_none(), is_released);
        assert_eq!(is_dead(&fixture, object), is_released);
    }
}

#[tokio::test]
async fn an_object_with_a_damaged_footer_is_rewritten_from_the_metadata() {
    let fixture = Fixture::new().await;
    fixture.pad_streams(3).await;
    let (object, streams) = shared(&fixture, 1000..1003).await;
    fixture.pack_of(streams[2], 0, 1).await;
    let bytes = fixture
        .store
        .get(&object.to_string(), ReadRange::Full)
        .await
        .unwrap()
        .unwrap();
    fixture
        .store
        .overwrite(&object.to_string(), bytes.slice(..bytes.len() - 1));
    delete(&fixture, streams[0]).await;
    scanned(&fixture).await;
    assert_eq!(erase(&fixture, HOUR).await, None);
    assert!(is_dead(&fixture, object));
    assert_eq!(neighbors(&fixture, streams[1]).await, streams[1..]);
}

#[tokio::test]
async fn a_frame_is_cut_only_after_the_grace_and_only_if_it_can_be_parsed() {
    let fixture = Fixture::new().await;
    // The fixture's frames hold no valid records.
    let object = fixture.flush_changed(5, 1, |flushed, _| flushed.trim = 1).await;
    scanned(&fixture).await;
    assert_eq!(erase(&fixture, HOUR).await, None);
    assert!(
        erase(&fixture, Duration::ZERO)
            .await
            .unwrap()
            .contains("frame body")
    );
    assert!(!is_dead(&fixture, object));
    assert_eq!(neighbors(&fixture, STREAM).await, [STREAM]);
}

#[tokio::test]
async fn the_number_of_a_failed_compaction_is_used_up_once() {
    let fixture = Fixture::new().await;
    request(&fixture).await;
    let (mut eraser, mut names) = (eraser(&fixture, HOUR), MergeNames::new(fixture.cell.meta.clone()));
    let own = (CHANNEL, fixture.channel().epoch);
    for (fails, commits) in [(false, 1), (false, 1), (true, 2), (false, 2)] {
        if fails {
            names.next(own.0, own.1).unwrap();
        }
        eraser.run(&[own], &mut names, &Round::default()).await;
        assert_eq!(fixture.channel().merge_seq.0, commits);
    }
}

#[test]
fn marks_become_due_after_three_quarters_or_earlier_if_the_delays_need_that() {
    let (clock_ms, hour) = (1 << 40, millis(HOUR));
    let age = |within: Duration, delays, now_ms: u64| {
        let tick = Deadline { within, delays }.tick(
            Erasure {
                clock_ms,
                ..Erasure::default()
            },
            now_ms,
        )?;
        Some(now_ms - tick.due_before_ms)
    };
    assert_eq!(age(720 * HOUR, HOUR, clock_ms + hour), Some(540 * hour));
    assert_eq!(age(64 * HOUR, 30 * HOUR, clock_ms + hour), Some(33 * hour));
    assert_eq!(age(Duration::MAX, HOUR, clock_ms + hour), Some(clock_ms + hour));
    assert_eq!(
        age(720 * HOUR, HOUR, clock_ms - hour),
        Some(540 * hour),
        "the time was corrected"
    );
    for now_ms in [clock_ms - 1000, clock_ms + hour - 1] {
        assert_eq!(age(720 * HOUR, HOUR, now_ms), None);
    }
}
