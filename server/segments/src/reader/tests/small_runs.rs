//! Runs that are fetched by their exact range.

use std::sync::atomic::Ordering;

use tokio::time::{Instant, sleep};

use super::*;

const LATENCY: Duration = Duration::from_millis(50);

/// Each turn has two records, and lies across the end of its object's first page. The store has a latency.
async fn conversation(turns: usize, read_ahead_bytes: usize) -> Segments {
    let mut segments = Segments::new(read_ahead_bytes);
    for _ in 0..turns {
        segments.write(MIB - 9000, [15_000]).await;
    }
    let (least, most) = (LATENCY, LATENCY);
    segments.store.faults.add(Rule::new(Fault::Delay { least, most }));
    segments
}

#[tokio::test(start_paused = true)]
async fn a_conversation_takes_one_round_trip_and_its_own_bytes_once_for_all_readers() {
    let (segments, began) = (conversation(20, 64 * MIB).await, Instant::now());
    for frames in join_all((0..10).map(|_| segments.read_all())).await {
        segments.assert_all(&frames.unwrap());
    }
    segments.assert_all(&segments.read_all().await.unwrap());
    assert!(began.elapsed() < 2 * LATENCY, "{:?}", began.elapsed());
    assert_eq!(segments.store.requests(), 20);
    assert!(segments.store.requested_bytes() < 20 * 15_200);
}

#[tokio::test(start_paused = true)]
async fn runs_beyond_the_limits_are_fetched_only_if_the_reader_goes_on() {
    let limits = |count, bytes, until| ReadLimits { count, bytes, until };
    for (seek, limits, together) in [
        (Seek::SeqNum(0), limits(Some(1), None, None), 1),
        (Seek::SeqNum(1), limits(Some(4), None, None), 3),
        (Seek::Timestamp(1), limits(Some(1), None, None), 1),
        (Seek::SeqNum(0), limits(None, Some(40_000), None), 3),
        (Seek::SeqNum(0), limits(None, None, Some(2)), 6),
    ] {
        let segments = conversation(8, 64 * MIB).await;
        let range = SegmentRange {
            limits,
            ..segments.range(seek, 0, segments.end())
        };
        let frames = segments.read(range).await.unwrap();
        segments.assert_right(&frames);
        assert_eq!(frames.last().unwrap().header.end_seq(), segments.end());
        assert_eq!(segments.store.most_at_once(), together, "{seek:?} {limits:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_tenants_stalled_readers_leave_read_ahead_for_another() {
    let segments = conversation(8, MIB).await;
    let frames = |client| {
        let range = segments.range(Seek::SeqNum(0), 0, segments.end());
        segments.reader.clone().frames(SegmentRange { client, ..range })
    };
    let mut stalled = Vec::from_iter((0..20).map(|token| frames(Client::Issued { issuer: 1, token })));
    for reader in &mut stalled {
        reader.next().await.unwrap().unwrap();
    }
    let held = segments.reader.ahead.used();
    assert!(held > MIB / 2, "{held}");
    let mut other = frames(Client::Token(2));
    other.next().await.unwrap().unwrap();
    assert!(segments.reader.ahead.used() > held + 5 * 15_000);
}

#[tokio::test(start_paused = true)]
async fn the_window_and_the_nodes_room_bound_the_requests_of_a_reader() {
    for (room, most) in [(64 * MIB, 64), (110_000, 4), (0, 1)] {
        let segments = conversation(if most > 4 { 150 } else { 8 }, room).await;
        segments.assert_all(&segments.read_all().await.unwrap());
        assert_eq!(segments.store.most_at_once(), most);
        assert_eq!(segments.reader.ahead.used(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_leaves_ends_no_download_and_starts_no_further_one() {
    let mut segments = conversation(10, 0).await;
    let options = PageCacheOptions {
        downloads_max: 1,
        ..PageCacheOptions::default()
    };
    let cache = PageCache::new(segments.store.clone(), &options);
    segments.reader = Arc::new(SegmentReader::new(cache, 64 * MIB));
    timeout(LATENCY / 2, segments.read_all()).await.unwrap_err();
    sleep(10 * LATENCY).await;
    assert_eq!(segments.store.requests(), 4);
    segments.assert_all(&segments.read_all().await.unwrap());
    assert_eq!(segments.store.requests(), 10);
}

#[tokio::test(start_paused = true)]
async fn many_misses_in_one_page_fetch_it_unless_they_are_far_apart() {
    for (pause, requests) in [(0, 4), (4, 50)] {
        let mut segments = Segments::new(0);
        let SegmentRef {
            object, object_len, ..
        } = segments.write(2 * MIB, [10]).await;
        let whole = segments
            .store
            .memory
            .get(&object.to_string(), ReadRange::Full)
            .await;
        let whole = whole.unwrap().unwrap();
        for start in (0..50).map(|n| n * 1001) {
            let found =
                segments
                    .cache
                    .range(object, object_len, start as u64..start as u64 + 1000, Need::DUE);
            assert_eq!(found.await.unwrap().0, whole[start..start + 1000]);
            sleep(Duration::from_secs(pause)).await;
        }
        assert_eq!(segments.store.requests(), requests);
    }
}

/// The copy in the store is good by the time of the read.
#[tokio::test(start_paused = true)]
async fn a_bad_copy_in_memory_is_replaced_whether_it_is_a_range_or_a_page() {
    for as_pages in [false, true] {
        let mut segments = Segments::new(MIB);
        let segment = segments.write(MIB - 100_000, [70_000, 70_000]).await;
        let (object, len, place) = (segment.object, segment.object_len, segment.place);
        segments.store.flip(object, MIB + 500).await;
        if as_pages {
            segments.cache.pages(object, len, 0..2).await.unwrap();
        } else {
            let range = place.offset..place.index_offset();
            segments.cache.range(object, len, range, Need::DUE).await.unwrap();
        }
        segments.store.flip(object, MIB + 500).await;
        for _ in 0..2 {
            segments.assert_all(&segments.read_all().await.unwrap());
        }
        assert_eq!(segments.store.requests(), 2);
        assert_eq!(segments.store.marks.load(Ordering::Relaxed), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_from_a_cached_page_does_not_keep_that_page_alive() {
    let mut segments = Segments::new(MIB);
    let segment = segments.write(100, [1000]).await;
    let pages = segments.cache.pages(segment.object, segment.object_len, 0..1);
    let page = pages.await.unwrap().remove(0);
    let frames = segments.read_all().await.unwrap();
    segments.assert_all(&frames);
    assert_eq!(segments.store.requests(), 1);
    assert!(!page.as_ptr_range().contains(&frames[0].bytes.as_ptr()));
}

#[tokio::test(start_paused = true)]
async fn runs_that_fill_their_objects_leave_page_downloads_to_other_readers() {
    let mut segments = Segments::new(0);
    let large = segments.write(2 * MIB, [10]).await;
    let mut small = Vec::new();
    for _ in 0..200 {
        small.push(segments.write(100, [10]).await);
    }
    let (least, most) = (LATENCY, LATENCY);
    segments.store.faults.add(Rule::new(Fault::Delay { least, most }));
    let range = |it: &SegmentRef| segments.cache.range(it.object, it.object_len, 0..50, Need::DUE);
    timeout(LATENCY / 10, join_all(small.iter().map(range)))
        .await
        .unwrap_err();
    let page = segments.cache.pages(large.object, large.object_len, 0..1);
    timeout(LATENCY * 3 / 2, page).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_range_that_a_reader_waits_for_does_not_queue_behind_read_ahead() {
    let mut segments = conversation(30, 0).await;
    let options = PageCacheOptions {
        downloads_max: 1,
        ..PageCacheOptions::default()
    };
    let cache = PageCache::new(segments.store.clone(), &options);
    segments.reader = Arc::new(SegmentReader::new(cache, 64 * MIB));
    // Three turns, of which two start as read-ahead.
    let last = segments.range(Seek::SeqNum(segments.end() / 30 * 27), 0, segments.end());
    let neighbor = async {
        sleep(LATENCY / 2).await;
        timeout(5 * LATENCY, segments.read(last)).await
    };
    let (all, one) = tokio::join!(segments.read_all(), neighbor);
    segments.assert_all(&all.unwrap());
    segments.assert_right(&one.unwrap().unwrap());
}
