//! A survivor that has missed the unpacking of a manifest, and the rewrite of one of its objects.

use millrace_api::config::StreamConfig;

use super::*;

async fn delete(scene: &Scene, object: SegmentObjectId) {
    scene
        .store
        .delete(&millrace_wal::unproven(&object.to_string()))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_manifest_that_erasure_has_unpacked_is_rebuilt() {
    for (is_deleted, rewritten, ends) in [
        (true, 3..4, &[2, 3, 4, 6, 7][..]),
        (false, 3..4, &[2, 3, 4, 6, 7]),
        (true, 3..7, &[2, 3, 7]),
    ] {
        let fixture = Fixture::new().await;
        let [_, middle, _] = fixture.flush_and_pack_three().await;
        let sources: Vec<_> = rewritten
            .clone()
            .map(|seq| fixture.name(SegmentOrigin::Flush, seq + 1))
            .collect();
        let scene = Scene::after(fixture).await;
        scene
            .object(
                SegmentOrigin::Merge,
                1,
                &[batch(rewritten.start, sources.len() as u32)],
            )
            .await;
        for object in sources.into_iter().chain(is_deleted.then_some(middle)) {
            delete(&scene, object).await;
        }
        assert!(scene.recover().await.is_empty());
        let chain = scene.survivor.draft.reader().chain(STREAM, 0, 0).unwrap();
        assert_eq!(Vec::from_iter(chain.iter().map(|link| link.end_seq())), ends);
        let segments = chain.iter().filter_map(|link| link.segment()).count() as u64;
        assert_eq!(
            (scene.stream().trim, scene.stream().segments),
            (0, Some(segments))
        );
    }
}

#[tokio::test]
async fn a_shared_object_counts_each_run_of_a_rebuilt_manifest_once() {
    let fixture = Fixture::new().await;
    let streams = fixture.create_streams(1000..1002, StreamConfig::default()).await;
    let object = fixture.flush_one_record_each(&streams).await;
    fixture.put(object.id, object.payload.to_bytes()).await;
    fixture.pack_of(streams[0], 0, 1).await;
    let unpacked = fixture.pack_of(streams[1], 0, 1).await;
    let scene = Scene::after(fixture).await;
    delete(&scene, unpacked).await;
    assert!(scene.recover().await.is_empty());
    let row = scene
        .survivor
        .draft
        .reader()
        .segment_object(object.id)
        .unwrap()
        .unwrap();
    assert_eq!(
        (row.live_runs, row.packed_runs, row.has_dead_runs()),
        (2, 1, false)
    );
}

#[tokio::test]
async fn a_copy_is_set_aside_if_the_rest_of_its_manifest_is_lost() {
    let fixture = Fixture::new().await;
    let [_, middle, _] = fixture.flush_and_pack_three().await;
    let lost = [3, 4].map(|seq| fixture.name(SegmentOrigin::Flush, seq));
    let scene = Scene::after(fixture).await;
    let copy = scene.object(SegmentOrigin::Merge, 1, &[batch(3, 1)]).await;
    for object in [middle, lost[0], lost[1]] {
        delete(&scene, object).await;
    }
    assert_eq!(scene.recover().await, ["unreadable"]);
    assert_eq!(scene.stream().trim, 0);
    assert!(
        scene
            .store
            .get(&format!("unrecovered/{copy}"), ReadRange::Full)
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn the_stream_begins_after_what_a_trim_has_deleted_from_its_manifests() {
    for trim in 1..=4 {
        let fixture = Fixture::new().await;
        let manifests = fixture.flush_and_pack_three().await;
        let trimmed: Vec<_> = (1..=trim)
            .map(|seq| fixture.name(SegmentOrigin::Flush, seq))
            .collect();
        let scene = Scene::after(fixture).await;
        for object in trimmed.into_iter().chain(manifests) {
            delete(&scene, object).await;
        }
        assert_eq!(scene.recover().await, ["skipped"]);
        assert_eq!(
            scene.segments().await,
            Vec::from_iter((trim..7).map(|seq| (seq, seq + 1)))
        );
        assert!(
            scene
                .survivor
                .draft
                .reader()
                .manifests(None, 0)
                .unwrap()
                .is_empty()
        );
    }
}

#[tokio::test]
async fn a_lost_object_is_no_trim_if_earlier_records_were_copied_and_is_counted_otherwise() {
    for is_copied in [true, false] {
        let fixture = Fixture::new().await;
        let manifests = fixture.flush_and_pack_three().await;
        let lost = fixture.name(SegmentOrigin::Flush, 3);
        let scene = Scene::after(fixture).await;
        for object in manifests.into_iter().chain([lost]) {
            delete(&scene, object).await;
        }
        if is_copied {
            scene.object(SegmentOrigin::Merge, 1, &[batch(0, 1)]).await;
        }
        let plan = scene.plan().await;
        match plan.losses[..] {
            [Loss::Unreadable { first: 2, end: 4, .. }] if is_copied => {}
            [
                Loss::Skipped {
                    first: 3, dropped: 2, ..
                },
            ] if !is_copied => assert_eq!(plan.unrecovered.len(), 2),
            _ => panic!("{is_copied}: {:?}", plan.losses),
        }
    }
}
