//! Records outlive their chunks, and their segments go when nobody may read them any more.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use millrace_api::config::{Patch, RetentionPolicy, StreamConfig};
use millrace_api::name::StreamName;
use millrace_api::read::ReadStart;
use millrace_server_node::config::Settings;
use millrace_server_service::operations::types::{ListRequest, ReadEvent};
use millrace_wal::fault::{Fault, Faults, Op, Rule};
use millrace_wal::format::decode_chunk;
use millrace_wal::{FrameKind, StoreError};
use tokio::time::sleep;

use crate::cell::{Running, decode, eventually, from_start, internal, stream, with_faults};

/// Flushes at once, and keeps nothing for long.
pub fn hasty(settings: &mut Settings) {
    settings.flush_interval = Some(Duration::from_millis(100));
    settings.reader_grace = Some(Duration::from_millis(200));
    settings.housekeeping_interval = Some(Duration::from_millis(200));
    settings.idle_timeout = Some(Duration::from_millis(500));
    settings.recent_bytes = Some(bytesize::ByteSize::b(0));
}

/// All files below a directory of the store.
pub fn files(dir: &Path, under: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![dir.join("store").join(under)];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => open.push(entry.path()),
                _ => found.push(entry.path()),
            }
        }
    }
    found
}

/// The segment objects of one origin, in order: `f` for flushed, `m` for merged and `i` for indexes.
pub fn objects(dir: &Path, origin: char) -> Vec<PathBuf> {
    let mut paths = files(dir, "segments");
    paths.retain(|path| {
        path.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(origin))
    });
    paths.sort();
    paths
}

/// Waits until the store has no segment object.
pub async fn emptied(dir: &Path) {
    eventually("all segment objects are deleted", async || {
        let left = files(dir, "segments");
        left.is_empty().then_some(()).ok_or(left)
    })
    .await;
}

/// Waits until everything that is durable is in segments, and its chunks are gone.
pub async fn settled(dir: &Path) {
    let has_records = |path: &PathBuf| {
        // One that was just deleted has none.
        let Ok(bytes) = std::fs::read(path) else {
            return false;
        };
        let chunk = decode_chunk(bytes.into()).expect("a whole chunk");
        let mut kinds = chunk.frames.iter().map(|frame| frame.header.kind);
        kinds.any(|kind| kind == FrameKind::Records)
    };
    eventually("chunks are deleted", async || {
        !files(dir, "wal").iter().any(has_records)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn records_outlive_their_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let names: Vec<_> = (0..5).map(stream).collect();
    let mut expected: BTreeMap<usize, Vec<(u64, Vec<u8>)>> = BTreeMap::new();
    let mut append = async |node: &Running, round: usize| {
        for number in 0..60 {
            let which = (number * number + round) % names.len();
            let body = format!("{round}/{number}/").repeat(1 + number % 40);
            let ack = node
                .append(&names[which], &[body.as_bytes(), b"!"])
                .await
                .expect("an ack");
            let records = expected.entry(which).or_default();
            records.push((ack.start.seq_num, body.into_bytes()));
            records.push((ack.start.seq_num + 1, b"!".to_vec()));
        }
        expected.clone()
    };
    let mut node = Running::start(dir.path(), hasty).await;
    for name in &names {
        node.create(name).await.unwrap();
    }
    for round in 0..3 {
        let expected = append(&node, round).await;
        if round > 0 {
            settled(dir.path()).await;
            assert!(!files(dir.path(), "segments").is_empty());
        }
        for restarted in [false, true] {
            if restarted {
                node.stop().await;
                node = Running::start(dir.path(), hasty).await;
            }
            for (which, expected) in &expected {
                let name = &names[*which];
                assert_eq!(&node.read(name, ReadStart::SeqNum(0)).await, expected);
                let middle = expected.len() / 2;
                let from = expected[middle].0;
                assert_eq!(node.read(name, ReadStart::SeqNum(from)).await, expected[middle..]);
                assert_eq!(node.read(name, ReadStart::Timestamp(0)).await, *expected);
                let end = node.read(name, ReadStart::TailOffset(3)).await;
                assert_eq!(end, expected[expected.len() - 3..]);
                assert_eq!(node.tail(name).await, expected.len() as u64);
            }
        }
    }
    // Streams rest now that nothing of them is in the WAL only; they are read without waking them.
    eventually("the streams are dormant", async || {
        names.iter().all(|name| node.record(name).open.is_none())
    })
    .await;
    for (which, expected) in &expected {
        assert_eq!(&node.read(&names[*which], ReadStart::SeqNum(0)).await, expected);
        assert_eq!(node.tail(&names[*which]).await, expected.len() as u64);
    }
    for (which, name) in names.iter().enumerate() {
        let ack = node.append(name, &[b"awake"]).await.expect("an ack");
        assert_eq!(ack.start.seq_num, expected[&which].len() as u64);
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn flushed_records_of_a_local_store_are_read_from_memory_only_if_a_size_is_set() {
    let size = Some(bytesize::ByteSize::mib(64));
    for (recent_bytes, cache_bytes, source) in [
        (None, None, "store"),
        (None, size, "page cache"),
        (size, None, "channel"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let node = Running::start(dir.path(), |settings| {
            settings.flush_interval = Some(Duration::from_millis(100));
            settings.channels = Some(1);
            (settings.recent_bytes, settings.cache_bytes) = (recent_bytes, cache_bytes);
        })
        .await;
        let name = stream("s");
        node.create(&name).await.unwrap();
        for _ in 0..6 {
            node.append(&name, &[&vec![7; 1_000_000]]).await.unwrap();
        }
        eventually("all is flushed", async || node.flushed_records(&name) == 6).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(node.read_all(&name).await.len(), 6);
        let downloads = node.metric("millrace_cache_downloads_total").await.unwrap();
        let hits = node.metric("millrace_cache_hits_total").await.unwrap();
        let found = match (downloads, hits) {
            (0, 0) => "channel",
            (0, _) => "page cache",
            _ => "store",
        };
        assert_eq!(found, source);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn segments_go_with_what_is_trimmed_or_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (kept, deleted) = (stream("kept"), stream("deleted"));
    let node = Running::start(dir.path(), hasty).await;
    for name in [&kept, &deleted] {
        node.create(name).await.unwrap();
    }
    for number in 0..10u8 {
        for name in [&kept, &deleted] {
            node.append(name, &[&[number; 300]]).await.unwrap();
        }
        sleep(Duration::from_millis(30)).await;
    }
    settled(dir.path()).await;
    node.trim(&kept, 4).await;
    let left = node.read(&kept, ReadStart::SeqNum(0)).await;
    assert_eq!(left.first().map(|(seq_num, _)| *seq_num), Some(4));
    node.trim(&kept, u64::MAX).await;
    assert_eq!(node.read(&kept, ReadStart::SeqNum(0)).await, []);
    node.delete(&deleted).await;
    emptied(dir.path()).await;
    assert_eq!(node.tail(&kept).await, 12);
    let ack = node.append(&kept, &[b"goes on"]).await.unwrap();
    assert_eq!(ack.start.seq_num, 12);
    eventually("the name is free again", async || {
        node.create(&deleted).await.is_ok()
    })
    .await;
    assert_eq!(node.tail(&deleted).await, 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn most_of_a_segment_goes_with_what_is_trimmed_while_the_stream_rests() {
    const RECORDS: u64 = 65;
    let dir = tempfile::tempdir().unwrap();
    let all_at_once = |settings: &mut Settings| {
        hasty(settings);
        settings.flush_interval = Some(Duration::from_secs(3600));
        settings.flush_bytes = Some(bytesize::ByteSize::mib(4));
    };
    let name = stream("trimmed");
    let node = Running::start(dir.path(), all_at_once).await;
    node.create(&name).await.unwrap();
    let body = |number: u64| vec![number as u8; 64 << 10];
    for number in 0..RECORDS {
        node.append(&name, &[&body(number)]).await.unwrap();
    }
    // Its chunks go when metadata have the flush; an object alone may be of one that is made again.
    let is_flushed = async || files(dir.path(), "wal").len() < RECORDS as usize / 2;
    eventually("enough for one flush", is_flushed).await;
    node.stop().await;

    let node = Running::start(dir.path(), hasty).await;
    settled(dir.path()).await;
    let stored = || {
        let objects = files(dir.path(), "segments").into_iter();
        let lens = objects.filter_map(|object| Some(object.metadata().ok()?.len()));
        lens.sum::<u64>()
    };
    assert!(stored() > RECORDS << 16);
    node.trim(&name, RECORDS - 5).await;
    eventually("what is below the trim point is deleted", async || {
        stored() < 8 << 16
    })
    .await;
    let left = node.read_all(&name).await;
    let expected = (RECORDS - 5..RECORDS).map(|number| (number, body(number)));
    assert!(left.into_iter().take(5).eq(expected));
    node.stop().await;

    let node = Running::start(dir.path(), hasty).await;
    assert_eq!(node.read_all(&name).await.len(), 6, "and the trim");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_merge_that_fails_is_retried_with_backoff() {
    let (dir, faults, name) = (tempfile::tempdir().unwrap(), Faults::new(0), stream("s"));
    let tried = Arc::new(AtomicUsize::new(0));
    let count = tried.clone();
    faults.add(Rule::new(Fault::FailBefore).op(Op::Upload).key(move |key| {
        let is_merged = key.contains("/m");
        count.fetch_add(is_merged.into(), Relaxed);
        is_merged
    }));
    let node = Running::start_in(dir.path(), with_faults(&faults), hasty).await;
    node.create(&name).await.unwrap();
    for count in 1..=8 {
        node.append(&name, &[b"x"]).await.unwrap();
        eventually("it is flushed", async || node.flushed_records(&name) == count).await;
    }
    sleep(Duration::from_secs(60)).await;
    let at_first = tried.swap(0, Relaxed);
    sleep(Duration::from_secs(60)).await;
    assert!(
        (1..=at_first / 3).contains(&tried.load(Relaxed)),
        "{at_first}, then {tried:?}"
    );
    faults.heal();
    sleep(Duration::from_secs(180)).await;
    assert_eq!(objects(dir.path(), 'm').len(), 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn compaction_pauses_while_the_store_has_no_room_for_a_claim() {
    let (dir, faults, name) = (tempfile::tempdir().unwrap(), Faults::new(0), stream("s"));
    let node = Running::start_in(dir.path(), with_faults(&faults), hasty).await;
    node.create(&name).await.unwrap();
    let full = Fault::Refuse(StoreError::Full("no room".into()));
    faults.add(
        Rule::new(full)
            .op(Op::Create)
            .key(|key| key.starts_with("claims/")),
    );
    for count in 1..=8 {
        node.append(&name, &[b"x"]).await.unwrap();
        eventually("it is flushed", async || node.flushed_records(&name) == count).await;
    }
    sleep(Duration::from_secs(10)).await;
    assert_eq!(objects(dir.path(), 'm').len(), 0);
    faults.heal();
    eventually("it resumes", async || !objects(dir.path(), 'm').is_empty()).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_retention_set_later_applies_to_what_is_there_already() {
    let dir = tempfile::tempdir().unwrap();
    let name = stream("aging");
    let node = Running::start(dir.path(), hasty).await;
    node.create(&name).await.unwrap();
    for number in 0..10u8 {
        node.append(&name, &[&[number; 300]]).await.unwrap();
    }
    settled(dir.path()).await;
    sleep(Duration::from_millis(1500)).await;
    assert_eq!(node.read(&name, ReadStart::SeqNum(0)).await.len(), 10);
    node.reconfigure(&name, |it| it.retention = Patch::Set(RetentionPolicy::Age(1)))
        .await;
    eventually("old records are gone", async || {
        node.read(&name, ReadStart::SeqNum(0)).await.is_empty()
    })
    .await;
    emptied(dir.path()).await;
    let ack = node.append(&name, &[b"young"]).await.unwrap();
    assert_eq!(ack.start.seq_num, 10);
    assert_eq!(
        node.read(&name, ReadStart::SeqNum(0)).await,
        [(10, b"young".to_vec())]
    );
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_retention_set_later_lets_go_of_the_old_part_of_what_was_merged() {
    const OLD: u64 = 4;
    const AGE_SECS: u64 = 7;
    let dir = tempfile::tempdir().unwrap();
    let name = stream("aging");
    let node = Running::start(dir.path(), |settings| {
        hasty(settings);
        settings.flush_interval = Some(Duration::from_millis(20));
        settings.idle_timeout = None;
    })
    .await;
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Infinite),
        ..StreamConfig::default()
    };
    node.create_with(&name, config).await;
    let append = async || {
        node.append(&name, &[&[7; 300]]).await.unwrap();
        sleep(Duration::from_millis(60)).await;
    };
    // Too few to be merged by themselves.
    for _ in 0..OLD {
        append().await;
    }
    sleep(Duration::from_secs(AGE_SECS + 1)).await;
    assert!(objects(dir.path(), 'm').is_empty());
    eventually("old and young records are merged", async || {
        append().await;
        !objects(dir.path(), 'm').is_empty()
    })
    .await;
    node.reconfigure(&name, |it| {
        it.retention = Patch::Set(RetentionPolicy::Age(AGE_SECS));
    })
    .await;
    let mut left = Vec::new();
    eventually("old records are gone", async || {
        left = node.read_all(&name).await;
        left.first().is_none_or(|(first, _)| *first > 0)
    })
    .await;
    let end = node.tail(&name).await;
    assert!(left.iter().map(|(seq_num, _)| *seq_num).eq(OLD..end), "{left:?}");
    emptied(dir.path()).await;
    assert_eq!(node.read_all(&name).await, []);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn records_that_are_too_old_are_not_read_from_memory_either() {
    let dir = tempfile::tempdir().unwrap();
    let name = stream("aging");
    let node = Running::start(dir.path(), |settings| {
        hasty(settings);
        settings.recent_bytes = None;
        settings.idle_timeout = None;
    })
    .await;
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Age(1)),
        ..StreamConfig::default()
    };
    node.create_with(&name, config).await;
    for number in 0..10u8 {
        node.append(&name, &[&[number; 300]]).await.unwrap();
    }
    eventually("old records are gone", async || {
        node.read(&name, ReadStart::SeqNum(0)).await.is_empty()
    })
    .await;
    assert_eq!(node.read(&name, ReadStart::SeqNum(5)).await, []);
    assert_eq!(node.read(&name, ReadStart::Timestamp(0)).await, []);
    let ack = node.append(&name, &[b"young"]).await.unwrap();
    assert_eq!(ack.start.seq_num, 10);
    assert_eq!(node.read_all(&name).await, [(10, b"young".to_vec())]);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_stream_is_deleted_when_it_is_configured_to_be() {
    let dir = tempfile::tempdir().unwrap();
    let (empty, trimmed, full) = (stream("empty"), stream("trimmed"), stream("full"));
    let node = Running::start(dir.path(), hasty).await;
    for name in [&empty, &trimmed, &full] {
        let config = StreamConfig {
            delete_on_empty_min_age_secs: Some(1),
            ..StreamConfig::default()
        };
        node.create_with(name, config).await;
    }
    node.append(&full, &[b"stays"]).await.unwrap();
    node.append(&trimmed, &[b"goes"]).await.unwrap();
    node.trim(&trimmed, u64::MAX).await;
    // Without a request to one of them: a stream that is used does not rest.
    eventually("only the full stream is left", async || {
        let list = node
            .frontend
            .list_streams(&node.basin, ListRequest::default())
            .await
            .unwrap();
        let left = list.items.iter().filter(|it| it.deleted_at_ms.is_none());
        left.map(|it| &it.name).eq([&full])
    })
    .await;
    assert_eq!(node.tail(&full).await, 1);
    node.stop().await;
}

/// What a session from the start delivers up to the tail, a little at a time.
async fn read_slowly(node: &Running, name: &StreamName) -> Vec<u64> {
    let end = node.tail(name).await;
    let mut session = node.session(name, None).await.expect("a session");
    let mut seen = Vec::new();
    while (seen.len() as u64) < end {
        match session.next().await.expect("it follows").expect("records") {
            ReadEvent::Batch(batch) => {
                for record in decode(batch.parts) {
                    assert_eq!(record.body[..8], *format!("{:08}", record.seq_num).as_bytes());
                    seen.push(record.seq_num);
                }
                sleep(Duration::from_millis(20)).await;
            }
            ReadEvent::Heartbeat { .. } | ReadEvent::KeepAlive { .. } => {}
        }
    }
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_reader_sees_every_record_once_while_segments_are_merged_and_deleted() {
    const RECORDS: u64 = 600;
    let dir = tempfile::tempdir().unwrap();
    let names: Vec<_> = (0..2).map(stream).collect();
    let node = Running::start(dir.path(), |settings| {
        hasty(settings);
        settings.flush_interval = Some(Duration::from_millis(20));
        // Whoever comes late has to find the records anew.
        settings.reader_grace = Some(Duration::ZERO);
    })
    .await;
    for name in &names {
        node.create(name).await.unwrap();
    }
    let write = async {
        for number in 0..RECORDS {
            let body = format!("{number:08}").repeat(40);
            for name in &names {
                let ack = node.append(name, &[body.as_bytes()]).await.expect("an ack");
                assert_eq!(ack.start.seq_num, number);
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let read = async {
        loop {
            for name in &names {
                let seen = read_slowly(&node, name).await;
                assert!(seen.iter().copied().eq(0..seen.len() as u64), "{seen:?}");
                if seen.len() as u64 == RECORDS {
                    return;
                }
            }
        }
    };
    tokio::join!(write, read);
    settled(dir.path()).await;
    eventually("few objects are left", async || {
        !objects(dir.path(), 'm').is_empty() && files(dir.path(), "segments").len() < 30
    })
    .await;
    for name in &names {
        assert_eq!(read_slowly(&node, name).await.len() as u64, RECORDS);
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_client_leaves_read_ahead_for_another_clients_replay() {
    replay_beside_stalled_readers(true).await;
    replay_beside_stalled_readers(false).await;
}

async fn replay_beside_stalled_readers(is_flushed: bool) {
    const LATENCY: Duration = Duration::from_millis(100);
    const HOUR: Duration = Duration::from_secs(3600);
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
    let settings = |it: &mut Settings| {
        hasty(it);
        it.housekeeping_interval = Some(HOUR);
        if !is_flushed {
            (it.flush_interval, it.idle_timeout) = (Some(HOUR), Some(HOUR));
        }
        it.read_ahead_bytes = Some(bytesize::ByteSize::mib(5));
    };
    let mut node = Running::start_in(dir.path(), with_faults(&faults), settings).await;
    let (large, turns, between) = (stream("large"), stream("turns"), stream("between"));
    node.create(&between).await.unwrap();
    for (name, len) in [(&large, 900_000), (&turns, 100)] {
        node.create(name).await.unwrap();
        for count in 1..=12 {
            node.append(name, &[&vec![b'x'; len]]).await.unwrap();
            node.append(&between, &[b"x"]).await.unwrap();
            eventually("a flush", async || {
                !is_flushed || node.flushed_records(name) == count
            })
            .await;
        }
    }
    if is_flushed {
        node.stop().await;
        node = Running::start_in(dir.path(), with_faults(&faults), settings).await;
    } else {
        // This caches the footers of all chunks, which are fetched one at a time.
        node.read_all(&between).await;
    }
    let (least, most) = (LATENCY, LATENCY);
    faults.add(Rule::new(Fault::Delay { least, most }).op(Op::Get));
    let open = async |host: u8, name, start| {
        let mut ctx = internal().clone();
        ctx.set_address(([192, 0, 2, host], 1).into());
        let mut request = from_start();
        (request.start, request.limits.count) = (ReadStart::SeqNum(start), Some(12));
        let opened = node.frontend.read_session(&ctx, &node.basin, name, request);
        opened.await.unwrap()
    };
    let mut stalled = Vec::new();
    for number in 0..10 {
        // A reader of segments reads ahead once it has waited, and a reader of chunks only while it waits.
        let (start, batches) = if is_flushed { (0, 3) } else { (number % 3 * 4, 1) };
        let mut session = open(1, &large, start).await;
        for _ in 0..batches {
            session.next().await.unwrap().unwrap();
        }
        stalled.push(session);
    }
    let (began, mut replay) = (tokio::time::Instant::now(), open(2, &turns, 0).await);
    while replay.next().await.transpose().unwrap().is_some() {}
    assert!(began.elapsed() < 5 * LATENCY, "{:?}", began.elapsed());
    drop((stalled, replay));
    node.stop().await;
}
