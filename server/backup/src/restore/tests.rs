//! Backups of a small cell, verified and restored into directories.

use std::collections::BTreeSet;
use std::path::PathBuf;

use millrace_api::config::{BasinConfig, StorageClass, StreamConfig};
use millrace_api::durable::Expiry;
use millrace_api::id::{BasinId, ChunkSeq, Epoch, NodeId, StreamId};
use millrace_api::name::StreamName;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::{
    ActivateStream, CommitFlush, CreateBasin, CreateMode, CreateStream, DeleteStream, FinishFork,
    FlushedObject, FlushedRecords, FlushedRun, FlushedStream, PurgeStream,
};
use millrace_metadata::query::{ChannelPhase, Fencing, Slot};
use millrace_server_maintenance::verify::verify_segments;
use millrace_server_stores::fixture::{CHANNEL, Fixture, STREAM, batch, forgotten, produced};
use millrace_wal::segment::{Manifest as ChainIndex, SegmentFooter};
use millrace_wal::{Frame, FrameHeader, ReadRange, SegmentObjectBuilder, ZoneStore, verify_object};
use tokio::sync::mpsc;

use super::*;
use crate::archive::tests::Target;
use crate::verify::verify;

const OTHER: StreamId = StreamId(0xdef);

/// A backup of a cell with two basins, a dead object, a chain index, and an object with records of both basins.
struct Case {
    cell: Fixture,
    shared: SegmentObjectId,
    target: Target,
    manifest: Manifest,
    dir: tempfile::TempDir,
}

impl Case {
    async fn new() -> Self {
        let cell = Fixture::new().await;
        cell.activate(&cell.pad_streams(4).await).await;
        cell.flush_and_trim(2, 1).await;
        cell.flush(3, 2).await;
        let shared = flush_two_basins(&cell, 5, 3).await;
        cell.flush(1, 4).await;
        cell.flush(1, 5).await;
        cell.pack(2, 2).await;
        let target = Target::new();
        let manifest = back_up(&cell, &target).await;
        Self {
            cell,
            shared,
            target,
            manifest,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn url(&self, name: &str) -> String {
        format!("file://{}", self.path(name).display())
    }

    fn on_store(&self) -> Layout {
        Layout {
            cell: None,
            store: Some(self.url("store")),
            express: Vec::new(),
        }
    }

    async fn restore(&self, layout: &Layout, basin: Option<&str>) -> Result<Filled, RestoreError> {
        let basin = basin.map(|name| BasinName::new(name).unwrap());
        self.restore_in(
            layout,
            Scope {
                basin: basin.as_ref(),
                ..Scope::default()
            },
        )
        .await
    }

    async fn restore_in(&self, layout: &Layout, scope: Scope<'_>) -> Result<Filled, RestoreError> {
        Plan::new(self.request(scope), layout, &Env::system())
            .await?
            .copy()
            .await
    }

    fn request<'a>(&'a self, scope: Scope<'a>) -> Request<'a> {
        Request {
            archive: &self.target.archive,
            manifest: &self.manifest,
            scope,
            scratch: None,
            report: &|_| {},
        }
    }

    /// Deletes the backup, as far as a prune that has removed one of its objects.
    async fn begin_prune(&self) {
        for prefix in ["backups/", "objects/"] {
            let key = self.target.keys(prefix).await.remove(0);
            self.target
                .store
                .delete(&millrace_wal::unproven(&key))
                .await
                .unwrap();
        }
    }

    async fn refusal(&self, layout: &Layout, basin: Option<&str>) -> String {
        self.restore(layout, basin)
            .await
            .map(drop)
            .unwrap_err()
            .to_string()
    }

    /// The problems that `verify` finds, as text.
    async fn problems(&self) -> Vec<String> {
        let found = Mutex::new(Vec::new());
        let report = |event: VerifyEvent| {
            if let VerifyEvent::Broken(broken) = event {
                found.lock().push(broken.subject);
            }
        };
        if let Err(error) = verify(&self.target.archive, &self.manifest, None, &report).await {
            found.lock().push(error.to_string());
        }
        found.into_inner()
    }
}

/// Flushes one record of a stream in another basin, then one of the fixture's stream, into one object.
async fn flush_two_basins(cell: &Fixture, first_seq: u64, slot: u64) -> SegmentObjectId {
    let (meta, basin) = (&cell.cell.meta, BasinName::new("basin-two").unwrap());
    let create = CreateBasin {
        name: basin.clone(),
        id: BasinId(2),
        config: BasinConfig::default(),
        class_name: None,
        location: None,
        mode: CreateMode::Ensure,
        now_ms: 1,
    };
    meta.propose(create).await.unwrap();
    let create = CreateStream {
        basin,
        name: StreamName::new("other").unwrap(),
        id: OTHER,
        config: StreamConfig::default(),
        class_name: None,
        mode: CreateMode::Ensure,
        now_ms: 1,
    };
    meta.propose(create).await.unwrap();
    let channel = cell.channel();
    let id = cell.name(SegmentOrigin::Flush, channel.flush_seq.0 + 1);
    let mut builder = SegmentObjectBuilder::new(id);
    let frame = batch(0, 1);
    builder.push(&Frame {
        header: FrameHeader {
            stream: OTHER,
            ..frame.header
        },
        ..frame
    });
    builder.push(&batch(first_seq, 1));
    let object = builder.finish();
    cell.store.upload(&id.to_string(), &object.payload).await.unwrap();
    let mut streams = Vec::new();
    for run in &object.runs {
        let activate = ActivateStream {
            stream: run.stream,
            channel: CHANNEL,
        };
        streams.push(FlushedStream {
            producers: None,
            commands: Vec::new(),
            stream: run.stream,
            streamlet: meta.propose(activate).await.unwrap().streamlet,
            records: FlushedRecords::Run(FlushedRun {
                part: 0,
                place: run.place,
            }),
            fencing: Fencing::default(),
            trim: 0,
            forgotten: 0,
        });
    }
    let commit = CommitFlush {
        channel: CHANNEL,
        epoch: channel.epoch,
        flush_seq: id.seq,
        from: channel.checkpoint,
        through: Slot {
            epoch: channel.epoch,
            slot: ChunkSeq(slot),
        },
        objects: vec![FlushedObject {
            part: 0,
            len: object.payload.len(),
        }],
        streams,
        now_ms: 1,
    };
    meta.propose(commit).await.unwrap();
    id
}

/// Every object of the fixture was committed at the same time, except chain indexes.
async fn back_up(cell: &Fixture, target: &Target) -> Manifest {
    let (state, mut objects) = (cell.cell.meta.state(), BTreeSet::new());
    let draft = target.archive.begin(7, 1).await.unwrap();
    for key in cell.store.list("segments/", None, usize::MAX).await.unwrap() {
        let id: SegmentObjectId = key.parse().unwrap();
        let row = state.segment_object(id).unwrap();
        if row.is_some_and(|row| row.dead_at_ms.is_some()) {
            continue;
        }
        let bytes = cell.store.get(&key, ReadRange::Full).await.unwrap().unwrap();
        let object = ObjectRef {
            id,
            len: bytes.len() as u64,
            committed_at_ms: row.map_or(1, |row| row.committed_at_ms),
        };
        if !draft.has(&object) {
            draft.put(&object, bytes).await.unwrap();
        }
        objects.insert(object);
    }
    let rows = draft.put_rows(&state.moment()).await.unwrap();
    draft.commit(rows, objects, 2).await.unwrap()
}

/// Asserts that rows and standard store agree, and returns the number of objects.
async fn verified(filled: &Filled) -> u64 {
    let (out, _events) = mpsc::channel(1000);
    let store = filled.stores.store.clone().unwrap();
    let checked = verify_segments(filled.rows.reader(), store, Env::system().blocking, out);
    let checked = checked.await.unwrap();
    assert_eq!(checked.broken, 0);
    checked.objects
}

async fn footer(store: &dyn ZoneStore, id: SegmentObjectId) -> SegmentFooter {
    verify_object(
        &store
            .get(&id.to_string(), ReadRange::Full)
            .await
            .unwrap()
            .unwrap(),
    )
    .unwrap()
}

#[tokio::test]
async fn a_restored_cell_has_every_segment_and_nothing_of_the_old_nodes() {
    let case = Case::new().await;
    assert_eq!(case.problems().await, Vec::<String>::new());
    let filled = case.restore(&case.on_store(), None).await.unwrap();
    // One has no row: only the chain index names it.
    assert_eq!((verified(&filled).await, filled.objects), (5, 5));
    let (old, new) = (case.cell.cell.meta.state(), filled.rows.reader());
    assert_ne!(new.cell_id().unwrap(), old.cell_id().unwrap());
    assert_ne!(new.zone(0).unwrap().unwrap(), old.zone(0).unwrap().unwrap());
    assert_eq!(new.applied_index().unwrap(), old.applied_index().unwrap());
    assert_eq!(new.version().unwrap(), old.version().unwrap());
    assert!(new.nodes().unwrap().is_empty() && new.dead_objects(None, 1).unwrap().is_empty());
    assert!(new.open_streamlets(CHANNEL).unwrap().is_empty());
    let channel = new.channel(CHANNEL).unwrap().unwrap();
    assert!(channel.owner.is_none() && channel.epochs.is_empty());
    assert_eq!((channel.epoch, channel.sealed_through), (Epoch(1), Epoch(1)));
    assert_eq!(
        channel.checkpoint,
        Slot {
            epoch: Epoch(2),
            slot: ChunkSeq(0)
        }
    );
    assert_eq!(channel.flush_seq, case.cell.channel().flush_seq);
    let mut expected = old.stream_by_id(STREAM).unwrap().unwrap();
    expected.last_closed = expected.open.take().unwrap().streamlet;
    expected.forgotten = expected.tail.seq_num;
    assert_eq!(new.stream_by_id(STREAM).unwrap(), Some(expected));
    assert_eq!(new.producers(STREAM).unwrap(), None);
}

#[tokio::test]
async fn a_clock_that_is_behind_the_backup_starts_no_empty_timer_in_the_past() {
    let mut case = Case::new().await;
    case.manifest.began_ms = 2 * Env::system().now_ms();
    let filled = case.restore(&case.on_store(), None).await.unwrap();
    let empty = filled.rows.reader().stream_by_id(StreamId(1)).unwrap().unwrap();
    assert_eq!(empty.empty_since_ms, Some(case.manifest.began_ms));
}

#[tokio::test]
async fn a_closing_channel_is_restored_open_and_a_retired_one_stays_retired() {
    let mut case = Case::new().await;
    let retired = case.cell.close_beside_retired().await;
    case.manifest = back_up(&case.cell, &case.target).await;
    let filled = case.restore(&case.on_store(), None).await.unwrap();
    assert_eq!(verified(&filled).await, 5);
    let state = filled.rows.reader();
    assert_eq!(state.channel_phase(CHANNEL).unwrap(), Some(ChannelPhase::Open));
    let retired = state.channel(retired).unwrap().unwrap();
    assert_eq!(retired.phase, ChannelPhase::Retired { pinned: false });
    assert_eq!((retired.epoch, retired.checkpoint.epoch), (Epoch(2), Epoch(3)));
}

#[tokio::test]
async fn each_damaged_or_missing_file_is_named_before_anything_is_written_and_a_new_backup_repairs_it() {
    let case = Case::new().await;
    let mut keys = case.target.keys("objects/").await;
    keys.extend(case.target.keys("parts/").await);
    for key in keys {
        case.target.damage(&key).await;
        assert!(
            case.problems().await.iter().any(|why| why.contains(&key)),
            "{key}"
        );
        assert!(case.refusal(&case.on_store(), None).await.contains(&key), "{key}");
        case.target
            .store
            .delete(&millrace_wal::unproven(&key))
            .await
            .unwrap();
        let (name, _) = key.rsplit_once('.').unwrap();
        assert!(case.refusal(&case.on_store(), None).await.contains(name), "{key}");
        assert!(!case.path("store").exists());
        back_up(&case.cell, &case.target).await;
        assert_eq!(case.problems().await, Vec::<String>::new(), "{key}");
    }
}

#[tokio::test]
async fn streams_with_records_beyond_their_retention_are_counted() {
    let case = Case::new().await;
    // The records were appended in 1970, and are kept for a week.
    let filled = case.restore(&case.on_store(), None).await.unwrap();
    assert_eq!(filled.expired_streams, 2);
    let six_days_ms = 6 * 24 * 3600 * 1000;
    assert_eq!(
        expired::count(&filled.rows.reader(), six_days_ms).await.unwrap(),
        0
    );
}

#[tokio::test]
async fn one_basin_brings_no_row_and_no_record_of_another() {
    let case = Case::new().await;
    let refused = case.refusal(&case.on_store(), Some("basin-three")).await;
    assert!(refused.contains("no basin basin-three"), "{refused}");
    // The second run finds the objects of the first.
    for _ in 0..2 {
        let filled = case.restore(&case.on_store(), Some("basin-one")).await.unwrap();
        assert_eq!(verified(&filled).await, 4);
        let state = filled.rows.reader();
        assert_eq!(state.list_basins("", "", 0).unwrap().items.len(), 1);
        assert_eq!(state.stream_by_id(OTHER).unwrap(), None);
        assert_eq!(state.stream_by_id(STREAM).unwrap().unwrap().segments, Some(4));
        assert_eq!(state.streams_after(None, 0).unwrap().len(), 5);
        assert!(state.manifests(None, 1).unwrap().is_empty());
        let runs = footer(filled.stores.store.as_deref().unwrap(), case.shared)
            .await
            .runs;
        assert_eq!(runs.iter().map(|run| run.stream).collect::<Vec<_>>(), [STREAM]);
    }
    assert_eq!(footer(&*case.cell.store, case.shared).await.runs.len(), 2);
}

#[tokio::test]
async fn damage_in_another_basin_does_not_prevent_the_restore_of_one() {
    let case = Case::new().await;
    for key in case.target.keys("objects/").await {
        let bytes = case
            .target
            .store
            .get(&key, ReadRange::Full)
            .await
            .unwrap()
            .unwrap();
        if ChainIndex::decode(&bytes).is_ok() {
            case.target.damage(&key).await;
        }
    }
    assert!(
        case.refusal(&case.on_store(), Some("basin-one"))
            .await
            .contains("is damaged")
    );
    let filled = case.restore(&case.on_store(), Some("basin-two")).await.unwrap();
    assert_eq!(verified(&filled).await, 1);
}

#[tokio::test]
async fn only_the_same_restore_continues_in_a_store_and_only_until_a_node_has_used_it() {
    let mut case = Case::new().await;
    let first = case.restore(&case.on_store(), None).await.unwrap();
    let store = first.stores.store.clone().unwrap();
    store
        .delete(&millrace_wal::unproven(&case.shared.to_string()))
        .await
        .unwrap();
    let again = case.restore(&case.on_store(), None).await.unwrap();
    assert_eq!(
        (again.stores.cell, verified(&again).await),
        (first.stores.cell, 5)
    );
    assert!(
        case.refusal(&case.on_store(), Some("basin-one"))
            .await
            .contains("is not empty")
    );

    let claim = "claims/0000000000000001/0000000000000001";
    store.upload(claim, &bytes::Bytes::new().into()).await.unwrap();
    assert!(case.refusal(&case.on_store(), None).await.contains(claim));
    store.delete(&millrace_wal::unproven(claim)).await.unwrap();
    case.manifest = back_up(&case.cell, &case.target).await;
    assert!(
        case.refusal(&case.on_store(), None)
            .await
            .contains("is not empty")
    );
}

#[tokio::test]
async fn the_replica_stores_of_another_restore_are_refused() {
    let case = Case::new().await;
    let with_store = |name: &str| Layout {
        cell: None,
        store: Some(case.url(name)),
        express: ["a", "b", "c"].map(|zone| Place::Url(case.url(zone))).into(),
    };
    let filled = case.restore(&with_store("one"), None).await.unwrap();
    assert_eq!(filled.rows.reader().zones().unwrap().len(), 4);
    assert!(!case.path("a/segments").exists());
    assert!(
        case.refusal(&with_store("two"), None)
            .await
            .contains("is not empty")
    );
}

#[tokio::test]
async fn without_a_store_the_own_disk_gets_the_segments_and_the_other_disks_stay_unregistered() {
    let case = Case::new().await;
    let others = [2, 3].map(|node| Place::OtherDisk(NodeId(node)));
    let layout = Layout {
        cell: None,
        store: None,
        express: [Place::OwnDisk(case.path("zone"))]
            .into_iter()
            .chain(others)
            .collect(),
    };
    for _ in 0..2 {
        let filled = case.restore(&layout, None).await.unwrap();
        let state = filled.rows.reader();
        let zones: Vec<u32> = state.zones().unwrap().iter().map(|zone| zone.zone).collect();
        assert_eq!(zones, [0, 1]);
        assert_eq!(
            state.channel(CHANNEL).unwrap().unwrap().class,
            StorageClass::Express
        );
    }
    let disk =
        millrace_server_stores::disk::local::ZoneDisk::open(&case.path("zone"), Default::default()).unwrap();
    assert_eq!(disk.list("segments/", None, 10).await.unwrap().len(), 5);
}

#[tokio::test]
async fn only_the_directory_that_began_a_restore_continues_it_or_starts_over() {
    let case = Case::new().await;
    let on_disk = || Layout {
        cell: None,
        store: None,
        express: vec![Place::OwnDisk(case.path("zone"))],
    };
    for mut layout in [case.on_store(), on_disk()] {
        layout.cell = Some(1);
        case.restore(&layout, None).await.unwrap();
        for other in [Some(2), None] {
            layout.cell = other;
            assert!(case.refusal(&layout, None).await.contains("is not empty"));
        }
        layout.cell = Some(1);
        let filled = case.restore(&layout, Some("basin-two")).await.unwrap();
        if let Some(store) = &filled.stores.store {
            assert_eq!(store.list("segments/", None, 9).await.unwrap().len(), 1);
            assert_eq!(verified(&filled).await, 1);
        }
    }
}

#[tokio::test]
async fn everything_but_a_damaged_object_is_restored_and_its_records_are_named() {
    let case = Case::new().await;
    let scope = Scope {
        skips_damaged: true,
        ..Scope::default()
    };
    let mut found = BTreeSet::new();
    for (at, key) in case.target.keys("objects/").await.iter().enumerate() {
        let layout = Layout {
            store: Some(case.url(&at.to_string())),
            ..case.on_store()
        };
        case.target.damage(key).await;
        let filled = case.restore_in(&layout, scope).await.unwrap();
        let gaps = filled
            .gaps
            .into_iter()
            .map(|gap| format!("{} {:?}", gap.stream.basin, gap.records));
        found.insert((gaps.collect::<Vec<_>>().join(", "), filled.objects));
        // Flips the bit back.
        case.target.damage(key).await;
    }
    let expected = [
        ("basin-one 2..5", 4),
        ("basin-one 2..6", 3),
        ("basin-one 5..6, basin-two 0..1", 4),
        ("basin-one 6..7", 4),
        ("basin-one 7..8", 4),
    ];
    assert_eq!(
        found,
        expected.map(|(gaps, objects)| (gaps.to_owned(), objects)).into()
    );
}

#[tokio::test]
async fn a_prune_is_not_taken_for_damage_and_the_stores_then_accept_another_backup() {
    for (cell, skips_damaged) in [(None, false), (Some(1), false), (Some(1), true)] {
        let (mut case, env) = (Case::new().await, Env::system());
        let layout = Layout {
            cell,
            ..case.on_store()
        };
        let scope = Scope {
            skips_damaged,
            ..Scope::default()
        };
        let is_pruned = |result| matches!(result, Err(RestoreError::Archive(ArchiveError::Pruned(_))));
        let plan = Plan::new(case.request(scope), &layout, &env).await.unwrap();
        case.begin_prune().await;
        match plan.copy().await {
            filled if skips_damaged => assert!(!filled.unwrap().gaps.is_empty()),
            filled => assert!(is_pruned(filled)),
        }
        for _ in ["during the prune", "after it"] {
            assert!(is_pruned(case.restore_in(&layout, scope).await));
            assert!(case.problems().await.last().unwrap().contains("was pruned"));
            case.target.backup(10, &[]).await;
            case.target.prune(0, 10).await;
        }
        case.manifest = back_up(&case.cell, &case.target).await;
        assert_eq!(verified(&case.restore(&layout, None).await.unwrap()).await, 5);
    }
}

#[tokio::test]
async fn a_store_with_metadata_is_never_released() {
    for key in ["meta/state/1", "meta/log/1"] {
        let (case, env) = (Case::new().await, Env::system());
        let layout = case.on_store();
        let filled = case.restore(&layout, None).await.unwrap();
        let store = filled.stores.store.as_ref().unwrap();
        store.upload(key, &bytes::Bytes::new().into()).await.unwrap();
        let origin = Origin::of(&case.request(Scope::default()), &layout);
        assert!(layout.release(origin, &env).await.is_err());
        assert_eq!(verified(&filled).await, 5);
    }
}

#[tokio::test]
async fn a_restore_fails_if_another_run_has_released_its_store() {
    let case = Case::new().await;
    let layout = case.on_store();
    let stores = case.restore(&layout, None).await.unwrap().stores;
    stores.confirm().await.unwrap();
    let origin = Origin::of(&case.request(Scope::default()), &layout);
    layout.release(origin, &Env::system()).await.unwrap();
    assert!(stores.confirm().await.is_err());
}

const FORK: StreamId = StreamId(12);

/// [`STREAM`] is closed and has a producer. Stream 10 is purged and 11 is deleting; both are kept for [`FORK`], which
/// descends from them. Stream 13 is deleting, and has lost its name to 14.
async fn durable_case() -> Case {
    let mut case = Case::new().await;
    let (cell, meta, ttl) = (&case.cell, &case.cell.cell.meta, Expiry::TtlSecs(100));
    cell.finalize().await;
    cell.flush_changed(1, 6, |flushed, _| {
        flushed.fencing.closed_at = Some(8);
        flushed.producers = Some(produced(9, "b").into());
    })
    .await;
    cell.create_durable(10, "root", ttl, None).await;
    for (id, name, source) in [(11, "middle", "root"), (12, "fork", "middle")] {
        cell.create_durable(id, name, ttl, Some(source)).await;
        let finish = FinishFork {
            body_from: None,
            stream: StreamId(id),
            source: StreamId(id - 1),
            tail: 0,
            inherited: Vec::new(),
            config: StreamConfig::default(),
            now_ms: 1,
        };
        meta.propose(finish).await.unwrap();
    }
    cell.create_durable(13, "dated", ttl, None).await;
    for name in ["root", "middle", "dated"] {
        let delete = DeleteStream {
            basin: BasinName::new("basin-one").unwrap(),
            name: StreamName::new(name).unwrap(),
            id: None,
            now_ms: 1,
        };
        meta.propose(delete).await.unwrap();
    }
    meta.propose(PurgeStream { stream: StreamId(10) }).await.unwrap();
    cell.create_durable(14, "dated", Expiry::AtMs(5), None).await;
    cell.create_durable(15, "unfinished", ttl, Some("fork")).await;
    let before = case.manifest.streams;
    case.manifest = back_up(cell, &case.target).await;
    assert_eq!(case.manifest.streams, before + 3);
    case
}

#[tokio::test]
async fn closing_and_fork_counts_stay_while_producers_are_forgotten_and_ttls_restart() {
    for basin in [None, Some("basin-one")] {
        let (case, began_ms) = (durable_case().await, Env::system().now_ms());
        let filled = case.restore(&case.on_store(), basin).await.unwrap();
        verified(&filled).await;
        let state = filled.rows.reader();
        let row = |id| state.stream_by_id(StreamId(id)).unwrap();
        assert_eq!(row(STREAM.0).unwrap().fencing.closed_at, Some(8));
        assert_eq!(
            [STREAM, FORK, StreamId(1), StreamId(10)].map(|id| state.producers(id).unwrap()),
            [
                Some(forgotten(9, Some("b"))),
                Some(forgotten(0, None)),
                None,
                None
            ]
        );
        let family = [10, 11, 12].map(|id| row(id).unwrap());
        assert!(family[2].deadline_ms > Some(began_ms + 100_000));
        assert_eq!(
            family.map(|it| (it.fork_of, it.forks)),
            [(None, 1), (Some(StreamId(10)), 1), (Some(StreamId(11)), 0)]
        );
        assert_eq!(row(13).is_some(), basin.is_none());
        assert_eq!(row(14).unwrap().deadline_ms, Some(5));
    }
}

#[tokio::test]
async fn one_stream_comes_without_its_source_unless_it_is_deleted_unfinished_or_expired() {
    let (case, basin) = (durable_case().await, BasinName::new("basin-one").unwrap());
    let restore = async |name: &str| {
        let name = StreamName::new(name).unwrap();
        let scope = Scope {
            basin: Some(&basin),
            stream: Some(&name),
            ..Scope::default()
        };
        case.restore_in(&case.on_store(), scope).await
    };
    for name in ["root", "unfinished"] {
        assert!(
            matches!(restore(name).await, Err(RestoreError::NoStream(_))),
            "{name}"
        );
    }
    assert!(matches!(restore("dated").await, Err(RestoreError::Expired(_))));
    let filled = restore("fork").await.unwrap();
    let fork = filled.rows.reader().stream_by_id(FORK).unwrap().unwrap();
    assert_eq!((fork.fork_of, fork.deadline_ms), (None, None));
}
