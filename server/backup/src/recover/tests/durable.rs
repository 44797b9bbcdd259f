//! Closing, producers, TTLs and forks.

use millrace_api::durable::Expiry;
use millrace_metadata::query::Producers;
use millrace_server_stores::fixture::{forgotten, produced};
use millrace_wal::FrameKind;

use super::*;

/// The frame, followed by its stamp.
fn stamped(frame: Frame, stream_seq: &str) -> Vec<Frame> {
    let change = produced(frame.header.end_seq(), stream_seq);
    with_stamp(frame, &change)
}

fn with_stamp(frame: Frame, change: &Producers) -> Vec<Frame> {
    let end = frame.header.end_seq();
    let stamp = changed(&frame, &change.encode(), |it| {
        (it.kind, it.flags) = (FrameKind::Stamp, FrameFlags::NONE);
        (it.first_seq, it.record_count, it.metered_bytes) = (end, 0, 0);
    });
    vec![frame, stamp]
}

#[tokio::test]
async fn a_close_and_a_stamp_count_only_from_version_4() {
    for is_finalized in [true, false] {
        let fixture = Fixture::new().await;
        if is_finalized {
            fixture.finalize().await;
        }
        let scene = Scene::after(fixture).await;
        scene
            .chunk(at(1, 0), stamped(command(0, b"close", b""), "a"))
            .await;
        assert_eq!(
            scene.recover().await,
            (!is_finalized).then_some("reopened").as_slice()
        );
        assert_eq!(scene.stream().fencing.closed_at, is_finalized.then_some(0));
        let producers = scene.survivor.draft.reader().producers(STREAM).unwrap();
        assert_eq!(producers, is_finalized.then(|| forgotten(1, Some("a"))));
    }
}

#[tokio::test]
async fn the_stream_seq_is_that_of_the_last_append_that_is_kept() {
    let fixture = Fixture::new().await;
    fixture.finalize().await;
    fixture
        .flush_changed(1, 1, |it, _| it.producers = Some(produced(1, "a").into()))
        .await;
    let scene = Scene::after(fixture).await;
    scene.chunk(at(1, 1), stamped(batch(1, 1), "b")).await;
    scene.object(SegmentOrigin::Flush, 2, &[batch(1, 1)]).await;
    scene.chunk(at(1, 3), stamped(batch(3, 1), "d")).await;
    assert!(scene.recover().await.is_empty());
    let producers = scene.survivor.draft.reader().producers(STREAM).unwrap();
    assert_eq!(producers, Some(forgotten(2, Some("b"))));
}

#[tokio::test]
async fn ttls_restart_and_a_dormant_stream_forgets_only_if_records_may_be_lost() {
    for is_complete in [true, false] {
        let (fixture, ttl) = (Fixture::new().await, Expiry::TtlSecs(100));
        fixture.index().await;
        fixture.create_durable(1, "dormant", ttl, None).await;
        fixture.create_durable(2, "active", ttl, None).await;
        fixture.create_durable(3, "fork", ttl, Some("dormant")).await;
        fixture.activate(&[StreamId(2)]).await;
        let mut scene = Scene::after(fixture).await;
        scene.stores.express.is_complete = is_complete;
        let began_ms = scene.setup.env.now_ms();
        assert_eq!(scene.recover().await.last(), Some(&"unfinished_fork"));
        let state = scene.survivor.draft.reader();
        assert!(state.stream_by_id(StreamId(1)).unwrap().unwrap().deadline_ms > Some(began_ms + 100_000));
        let has_forgotten =
            [StreamId(1), StreamId(2), STREAM].map(|id| state.producers(id).unwrap().is_some());
        assert_eq!(has_forgotten, [!is_complete, true, false]);
        let has_new_tag = [StreamId(1), StreamId(2), STREAM].map(|id| {
            let record = state.stream_by_id(id).unwrap().unwrap();
            !record.durable_settings().tags.inherited.is_empty()
        });
        assert_eq!(has_new_tag, [!is_complete, true, true]);
    }
}

#[tokio::test]
async fn the_check_value_of_a_key_is_recovered_from_its_chunk() {
    let fixture = Fixture::new().await;
    fixture.finalize().await;
    let scene = Scene::after(fixture).await;
    scene
        .chunk(at(1, 0), with_stamp(batch(0, 1), &Producers::of_key_check(7)))
        .await;
    assert!(scene.recover().await.is_empty());
    let producers = scene.survivor.draft.reader().producers(STREAM).unwrap();
    assert_eq!(producers.unwrap().key_check, Some(7));
}
