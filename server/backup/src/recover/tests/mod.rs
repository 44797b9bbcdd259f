//! A survivor with one channel and one stream, and stores that hold more than it knows.

mod durable;
mod erasure;
mod speculation;

use std::net::SocketAddr;

use bytes::BytesMut;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, FlushSeq, StreamId, StreamletId};
use millrace_api::proto;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::DeleteStream;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::StreamletRow;
use millrace_metadata::state::table::{ChannelStreamlets, Streams};
use millrace_raft::group::Timing;
use millrace_server_base::config::{BalanceConfig, LeaseTiming};
use millrace_server_channel::fixture::{chunk, meta};
use millrace_server_stores::fixture::{CHANNEL, Fixture, NODE, STREAM, batch};
use millrace_wal::{
    Chunk, ChunkBuilder, ChunkId, ChunkKind, ChunkMeta, CreateOutcome, Frame, FrameFlags, FrameHeader,
    FrameWriter, MemoryStore, ReadRange, SegmentObjectBuilder, ZoneStore, verify_object,
};
use prost::Message;

use super::stores::Copies;
use super::*;

const WINDOW: u64 = 4;

/// What is left when a node has stopped.
struct Scene {
    survivor: Survivor,
    setup: Setup,
    stores: Reachable,
    store: Arc<MemoryStore>,
    _dir: tempfile::TempDir,
}

impl Scene {
    async fn after(fixture: Fixture) -> Self {
        let store = fixture.store.clone();
        let dir = fixture.stop().await;
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let cluster = ClusterConfig {
            name: "test".into(),
            node: NODE,
            zone: String::new(),
            peers: Vec::new(),
            role: millrace_server_base::config::Role::Node,
            joins: None,
            cluster_addr: address,
            cluster_advertise: String::new(),
            forward_addr: address,
            forward_advertise: None,
            connections_max: 1,
            tls: None,
            lease: LeaseTiming::default(),
            timing: Timing::default(),
            balance: BalanceConfig::default(),
        };
        let setup = Setup {
            data_dir: dir.path().to_owned(),
            metadata_dir: dir.path().join("meta"),
            zone_dir: dir.path().join("zone"),
            cluster,
            store: None,
            express: None,
            zones_from: None,
            window: WINDOW,
            env: Env::system(),
            progress: Arc::new(|_: &str| {}),
        };
        let stores = Reachable {
            standard: Copies {
                stores: vec![store.clone()],
                is_complete: true,
            },
            express: Copies {
                stores: Vec::new(),
                is_complete: true,
            },
            ..Reachable::default()
        };
        Self {
            survivor: Survivor::open(&setup.metadata_dir, NODE).unwrap(),
            setup,
            stores,
            store,
            _dir: dir,
        }
    }

    async fn chunk(&self, id: ChunkId, frames: Vec<Frame>) {
        self.chunk_of(ChunkKind::Chunk, id, frames).await;
    }

    async fn chunk_of(&self, kind: ChunkKind, id: ChunkId, frames: Vec<Frame>) {
        let mut builder = ChunkBuilder::new();
        frames.into_iter().for_each(|frame| builder.push(frame));
        let meta = ChunkMeta {
            id,
            ..meta(0, 0, kind)
        };
        self.store
            .upload(&id.key(), &builder.finish(meta).payload)
            .await
            .unwrap();
    }

    async fn object(&self, origin: SegmentOrigin, seq: u64, frames: &[Frame]) -> SegmentObjectId {
        self.object_in(Epoch(1), origin, seq, frames).await
    }

    async fn object_in(
        &self,
        epoch: Epoch,
        origin: SegmentOrigin,
        seq: u64,
        frames: &[Frame],
    ) -> SegmentObjectId {
        let id = SegmentObjectId {
            channel: CHANNEL,
            epoch,
            origin,
            seq: FlushSeq(seq),
            part: 0,
        };
        let mut builder = SegmentObjectBuilder::new(id);
        frames.iter().for_each(|frame| builder.push(frame));
        self.store
            .upload(&id.to_string(), &builder.finish().payload)
            .await
            .unwrap();
        id
    }

    async fn plan(&self) -> Plan {
        let mut cache = ObjectCache::default();
        let survey = Survey::read(&self.setup, &self.survivor, &self.stores, &mut cache).await;
        Plan::make(&self.survivor, &self.stores, survey.unwrap())
            .await
            .unwrap()
    }

    /// Returns the kinds of the losses.
    async fn recover(&self) -> Vec<&'static str> {
        fence::seal(&self.stores, &self.survivor, WINDOW).await.unwrap();
        let plan = self.plan().await;
        let losses = plan.losses.iter().map(Loss::kind).collect();
        let lost = BTreeSet::from([NodeId(2)]);
        rewrite::apply(&self.setup, &self.stores, &self.survivor.draft, plan, &lost)
            .await
            .unwrap();
        losses
    }

    fn stream(&self) -> StreamRecord {
        self.survivor
            .draft
            .reader()
            .stream_by_id(STREAM)
            .unwrap()
            .unwrap()
    }

    /// The bounds of the segments from the trim point on, each checked against its object.
    async fn segments(&self) -> Vec<(u64, u64)> {
        let mut bounds = Vec::new();
        let chain = self.survivor.draft.reader().chain(STREAM, self.stream().trim, 0);
        for link in chain.unwrap() {
            let row = &link.segment().unwrap().row;
            let bytes = self.store.get(&row.object.to_string(), ReadRange::Full).await;
            let footer = verify_object(&bytes.unwrap().unwrap()).unwrap();
            assert!(footer.runs.iter().any(|run| run.place == row.place));
            bounds.push((link.first_seq(), link.end_seq()));
        }
        bounds
    }
}

fn at(epoch: u64, slot: u64) -> ChunkId {
    ChunkId::new(CHANNEL, Epoch(epoch), ChunkSeq(slot))
}

fn changed(frame: &Frame, body: &[u8], change: impl FnOnce(&mut FrameHeader)) -> Frame {
    let (mut buffer, mut header) = (BytesMut::new(), frame.header.clone());
    change(&mut header);
    let mut writer = FrameWriter::begin(&mut buffer, body.len());
    writer.body().extend_from_slice(body);
    writer.finish(header)
}

fn command(seq_num: u64, operation: &'static [u8], body: &[u8]) -> Frame {
    let header = proto::Header {
        value: operation.into(),
        ..Default::default()
    };
    let record = proto::SequencedRecord {
        seq_num,
        headers: vec![header],
        body: body.to_vec().into(),
        ..Default::default()
    };
    let records = proto::ReadBatch {
        records: vec![record],
        ..Default::default()
    };
    changed(&batch(seq_num, 1), &records.encode_to_vec(), |header| {
        header.flags = FrameFlags::HAS_COMMANDS;
    })
}

#[tokio::test]
async fn unflushed_records_become_segments_and_the_old_epoch_takes_no_more() {
    let fixture = Fixture::new().await;
    // More than are closed in one step.
    fixture.activate(&fixture.pad_streams(1100).await).await;
    fixture.flush(2, 2).await;
    // Slot 4 was in flight, so slot 5 was never acknowledged.
    for slot in [2, 3, 5] {
        fixture.chunk(1, slot).await;
    }
    let scene = Scene::after(fixture).await;
    assert!(scene.recover().await.is_empty());
    assert_eq!(scene.segments().await, [(0, 2), (2, 4)]);
    let stream = scene.stream();
    assert_eq!((stream.tail.seq_num, stream.forgotten, stream.open), (4, 4, None));
    assert_eq!(
        scene
            .survivor
            .draft
            .reader()
            .open_streamlets_count(CHANNEL)
            .unwrap(),
        0
    );
    for slot in [4, 6] {
        let late = scene
            .store
            .create(&at(1, slot).key(), &chunk(1, slot).payload)
            .await;
        assert_eq!(late, Ok(CreateOutcome::Exists));
    }
}

#[tokio::test]
async fn unknown_epochs_channels_and_streamlets_count_and_their_numbers_are_not_reused() {
    let fixture = Fixture::new().await;
    fixture.chunk(1, 0).await;
    fixture.seal(1, 1).await;
    let scene = Scene::after(fixture).await;
    scene.chunk(at(2, 0), vec![batch(1, 2)]).await;
    let moved = |frame: Frame| changed(&frame, &frame.body(), |it| it.streamlet = StreamletId(900));
    let elsewhere = ChunkId::new(ChannelId(2), Epoch(7), ChunkSeq(0));
    scene
        .chunk(elsewhere, vec![moved(batch(1, 2)), moved(batch(3, 1))])
        .await;
    let plan = scene.plan().await;
    assert_eq!((plan.is_behind, plan.last_streamlet), (true, StreamletId(900)));
    assert!(scene.recover().await.is_empty());
    assert_eq!(scene.segments().await, [(0, 4)]);
    let channels = scene.survivor.draft.reader().channels().unwrap();
    assert_eq!(channels.len(), 2);
    assert!(
        channels
            .iter()
            .all(|it| it.epoch > Epoch(7) && it.checkpoint.epoch > it.epoch)
    );
}

#[tokio::test]
async fn records_of_a_closing_channel_and_of_one_that_was_reopened_unseen_count() {
    let fixture = Fixture::new().await;
    fixture.chunk(1, 0).await;
    let retired = fixture.close_beside_retired().await;
    let scene = Scene::after(fixture).await;
    let frame = batch(1, 2);
    let moved = changed(&frame, &frame.body(), |it| it.streamlet = StreamletId(900));
    let reopened = ChunkId::new(retired, Epoch(3), ChunkSeq(0));
    scene.chunk(reopened, vec![moved]).await;
    assert_eq!(scene.recover().await, Vec::<&str>::new());
    assert_eq!(scene.segments().await, [(0, 3)]);
    let channels = scene.survivor.draft.reader().channels().unwrap();
    assert_eq!(channels.len(), 3);
    assert!(
        channels
            .iter()
            .all(|it| it.phase.is_open() && it.epoch > Epoch(3))
    );
}

#[tokio::test]
async fn what_a_former_owner_wrote_too_late_does_not_count() {
    let fixture = Fixture::new().await;
    fixture.chunk(1, 0).await;
    fixture.seal(1, 1).await;
    let scene = Scene::after(fixture).await;
    scene.chunk(at(1, 2), vec![batch(1, 5)]).await;
    assert_eq!(scene.plan().await.records, 1);

    // Without the seal, the next owner's records show it.
    scene
        .store
        .delete(&millrace_wal::unproven(&at(1, 1).key()))
        .await
        .unwrap();
    scene.chunk(at(2, 0), vec![batch(1, 2)]).await;
    assert!(scene.recover().await.is_empty());
    assert_eq!(scene.segments().await, [(0, 3)]);
}

#[tokio::test]
async fn without_the_seal_a_former_owners_batch_does_not_continue_a_later_flush() {
    let mut scene = Scene::after(Fixture::new().await).await;
    scene.chunk(at(1, 0), vec![batch(0, 1), batch(1, 1)]).await;
    let moved = changed(&batch(0, 1), b"the second batch again", |it| {
        it.streamlet = StreamletId(900);
    });
    scene.object(SegmentOrigin::Flush, 1, &[moved]).await;
    scene.stores.standard.is_complete = false;
    assert_eq!(scene.recover().await, ["cut"]);
    assert_eq!(scene.segments().await, [(0, 1)]);
}

#[tokio::test]
async fn a_deletion_that_may_have_been_overwritten_is_reported() {
    let fixture = Fixture::new().await;
    fixture.chunk(1, 0).await;
    let before = fixture.cell.meta.applied_index();
    let stream = fixture.cell.meta.state().stream_by_id(STREAM).unwrap().unwrap();
    let basin = fixture
        .cell
        .meta
        .state()
        .basin_by_id(stream.basin)
        .unwrap()
        .unwrap();
    let delete = DeleteStream {
        basin: basin.name,
        name: stream.name,
        id: None,
        now_ms: 2,
    };
    fixture.cell.meta.propose(delete).await.unwrap();
    let mut scene = Scene::after(fixture).await;
    assert!(scene.plan().await.losses.is_empty());
    scene.survivor.committed = before;
    assert_eq!(scene.recover().await, ["deleted"]);
}

#[tokio::test]
async fn later_flushes_and_compactions_stand_in_for_what_was_deleted() {
    let fixture = Fixture::new().await;
    let compacted = fixture.flush(2, 2).await;
    let scene = Scene::after(fixture).await;
    scene
        .store
        .delete(&millrace_wal::unproven(&compacted.to_string()))
        .await
        .unwrap();
    assert_eq!(scene.plan().await.losses[0].kind(), "unreadable");

    scene.object(SegmentOrigin::Merge, 1, &[batch(0, 4)]).await;
    scene
        .object(SegmentOrigin::Flush, 3, &[command(4, b"fence", b"writer")])
        .await;
    scene
        .chunk(at(1, 40), vec![command(5, b"trim", &1u64.to_be_bytes())])
        .await;
    assert_eq!(scene.recover().await, ["flushes"], "flush 2 has no object");
    assert_eq!(scene.segments().await, [(0, 4), (4, 5), (5, 6)]);
    let stream = scene.stream();
    assert_eq!(
        (stream.fencing.seq_num, stream.trim, stream.segments),
        (Some(4), 1, Some(3))
    );
    let dead = scene.survivor.draft.reader().dead_objects(None, 10).unwrap();
    assert_eq!(dead[0].object, compacted);
}

#[tokio::test]
async fn a_stream_continues_behind_what_was_trimmed_and_deleted() {
    for has_manifest in [false, true] {
        let fixture = Fixture::new().await;
        for slot in 1..=3 {
            fixture.flush(1, slot).await;
        }
        if has_manifest {
            fixture.pack(0, 2).await;
        }
        let scene = Scene::after(fixture).await;
        scene.object(SegmentOrigin::Flush, 9, &[batch(50, 5)]).await;
        let losses = scene.plan().await.losses;
        assert!(
            matches!(losses[1], Loss::Skipped { dropped: 3, .. }),
            "{losses:?}"
        );
        assert_eq!(scene.recover().await, ["flushes", "skipped"]);
        assert_eq!(
            (scene.stream().trim, scene.segments().await),
            (50, vec![(50, 55)])
        );
        let chain = scene.survivor.draft.reader().chain(STREAM, 0, 0).unwrap();
        assert!(
            chain
                .windows(2)
                .all(|pair| pair[0].end_seq() == pair[1].first_seq())
        );
    }
}

#[tokio::test]
async fn a_damaged_object_is_not_taken_for_a_trim() {
    let fixture = Fixture::new().await;
    fixture.flush(2, 2).await;
    fixture
        .put(fixture.name(SegmentOrigin::Flush, 2), "damaged")
        .await;
    let scene = Scene::after(fixture).await;
    scene.object(SegmentOrigin::Flush, 3, &[batch(5, 1)]).await;
    assert_eq!(scene.recover().await, ["damaged", "flushes", "cut"]);
    assert_eq!(scene.segments().await, [(0, 2)]);
}

#[tokio::test]
async fn a_flush_explains_only_the_oldest_missing_chunks() {
    let scene = Scene::after(Fixture::new().await).await;
    scene.object(SegmentOrigin::Flush, 1, &[batch(0, 1)]).await;
    scene.chunk(at(1, 1), vec![batch(1, 1)]).await;
    assert_eq!(scene.plan().await.losses, [Loss::Flushes { channel: CHANNEL }]);
    scene.chunk(at(1, 2 + WINDOW), Vec::new()).await;
    assert_eq!(scene.recover().await, ["chunks"]);
}

#[tokio::test]
async fn records_that_no_stream_gets_are_reported_and_kept() {
    let fixture = Fixture::new().await;
    fixture.chunk(1, 0).await;
    let scene = Scene::after(fixture).await;
    let of = |stream, streamlet| {
        changed(&batch(0, 1), b"x", |header| {
            (header.stream, header.streamlet) = (StreamId(stream), StreamletId(streamlet));
        })
    };
    // The first stream was purged before the survivor's last entry, the second created after it.
    scene.chunk(at(1, 1), vec![of(1, 2)]).await;
    scene.chunk(at(1, 2), vec![of(2, 900)]).await;
    scene.chunk(at(1, 3 + WINDOW), vec![batch(7, 1)]).await;
    assert_eq!(scene.recover().await, ["chunks", "cut", "unknown_stream"]);
    assert_eq!(scene.segments().await, [(0, 1)]);
    let kept = scene.store.list("unrecovered/", None, 10).await.unwrap();
    assert_eq!(
        kept,
        [2, 3 + WINDOW].map(|slot| format!("unrecovered/{}", at(1, slot).key()))
    );
}

#[tokio::test]
async fn a_recovery_that_wrote_its_objects_can_be_repeated() {
    let fixture = Fixture::new().await;
    for slot in 0..3 {
        fixture.chunk(1, slot).await;
    }
    let mut scene = Scene::after(fixture).await;
    assert!(scene.recover().await.is_empty());
    drop(scene.survivor);
    scene.survivor = Survivor::open(&scene.setup.metadata_dir, NODE).unwrap();
    assert_eq!(scene.stream().tail.seq_num, 0, "the original is unchanged");
    assert!(scene.recover().await.is_empty());
    assert_eq!(scene.segments().await, [(0, 3)]);
}

#[tokio::test]
async fn a_recovery_from_one_zone_that_wrote_only_its_first_object_loses_nothing_when_repeated() {
    let mut scene = Scene::after(Fixture::new().await).await;
    scene.stores.standard.is_complete = false;
    scene.chunk(at(1, 0), vec![batch(0, 1), batch(1, 1)]).await;
    let epoch = Epoch(1 + millrace_server_stores::EPOCHS_SKIPPED);
    scene
        .object_in(epoch, SegmentOrigin::Flush, 1, &[batch(0, 1)])
        .await;
    assert!(scene.recover().await.is_empty());
    assert_eq!(scene.segments().await, [(0, 1), (1, 2)]);
}

#[tokio::test]
async fn a_move_that_may_have_been_overwritten_does_not_continue_a_later_flush() {
    let scene = Scene::after(Fixture::new().await).await;
    let streamlet = StreamletId(scene.survivor.committed + 1);
    let mut stream = scene.stream();
    stream.open.as_mut().unwrap().streamlet = streamlet;
    let frames = [batch(0, 1).bytes, batch(1, 1).bytes].concat();
    let moved = scene.survivor.draft.edit(|txn| {
        txn.write::<Streams>(&STREAM, &stream);
        txn.write::<ChannelStreamlets>(&(CHANNEL, STREAM), &StreamletRow { streamlet, frames });
        Ok(())
    });
    moved.unwrap();
    assert_eq!(scene.plan().await.records, 2);
    scene
        .object_in(Epoch(2), SegmentOrigin::Flush, 1, &[batch(0, 1)])
        .await;
    assert_eq!(scene.recover().await, ["flushes", "cut"]);
    assert_eq!(scene.segments().await, [(0, 1)]);
}

#[tokio::test]
async fn a_released_epoch_continues_the_next_owners_partial_flush() {
    let scene = Scene::after(Fixture::new().await).await;
    scene.chunk(at(1, 0), vec![batch(0, 1), batch(1, 1)]).await;
    scene.chunk(at(2, 0), vec![batch(2, 1)]).await;
    scene
        .object_in(Epoch(2), SegmentOrigin::Flush, 1, &[batch(0, 1)])
        .await;
    assert!(scene.recover().await.is_empty());
    assert_eq!(scene.segments().await, [(0, 1), (1, 3)]);
}

#[tokio::test]
async fn chunks_of_an_epoch_that_was_never_active_do_not_continue_a_later_compaction() {
    let scene = Scene::after(Fixture::new().await).await;
    let adopted = ChunkKind::Adopted { source: at(1, 0) };
    scene
        .chunk_of(adopted, at(2, 0), vec![batch(0, 1), batch(1, 1)])
        .await;
    scene
        .object_in(Epoch(3), SegmentOrigin::Merge, 1, &[batch(0, 1)])
        .await;
    assert_eq!(scene.recover().await, ["cut"]);
    assert_eq!(scene.segments().await, [(0, 1)]);
}

#[tokio::test]
async fn a_command_counts_although_its_record_was_flushed_without_it() {
    let fixture = Fixture::new().await;
    fixture.flush(1, 0).await;
    let scene = Scene::after(fixture).await;
    scene.chunk(at(1, 0), vec![command(0, b"fence", b"writer")]).await;
    assert!(scene.recover().await.is_empty());
    assert_eq!(scene.stream().fencing.seq_num, Some(0));
}

#[tokio::test]
async fn a_chunk_counts_unless_two_zones_have_a_seal_in_its_slot() {
    let mut scene = Scene::after(Fixture::new().await).await;
    let others = [Arc::new(MemoryStore::new()), Arc::new(MemoryStore::new())];
    scene.chunk(at(1, 0), vec![batch(0, 1)]).await;
    let seal = Chunk::seal(meta(1, 0, ChunkKind::Seal { by: Epoch(2) }));
    for (other, records) in others.into_iter().zip([1, 0]) {
        other.upload(&at(1, 0).key(), &seal.payload).await.unwrap();
        scene.stores.standard.stores.push(other);
        assert_eq!(scene.plan().await.records, records);
    }
}

#[tokio::test]
async fn a_survivors_slow_clock_does_not_age_the_recovered_records() {
    let scene = Scene::after(Fixture::new().await).await;
    let (frame, cluster_ms) = (batch(0, 1), scene.setup.env.now_ms() + 30 * 24 * 3600 * 1000);
    let record = proto::SequencedRecord {
        timestamp: cluster_ms,
        ..Default::default()
    };
    let body = proto::ReadBatch {
        records: vec![record],
        ..Default::default()
    };
    let frame = changed(&frame, &body.encode_to_vec(), |header| {
        (header.first_timestamp, header.last_timestamp) = (cluster_ms, cluster_ms);
    });
    scene.chunk(at(1, 0), vec![frame]).await;
    scene.recover().await;
    let chain = scene.survivor.draft.reader().chain(STREAM, 0, 1).unwrap();
    assert_eq!(chain[0].segment().unwrap().row.appended_before_ms, cluster_ms);
}

#[tokio::test]
async fn a_manifest_under_the_key_of_another_is_a_loss() {
    let fixture = Fixture::new().await;
    let [first, second, _] = fixture.flush_and_pack_three().await.map(|id| id.to_string());
    let object = fixture.name(SegmentOrigin::Flush, 1).to_string();
    let scene = Scene::after(fixture).await;
    assert!(scene.plan().await.losses.is_empty());
    let bytes = scene.store.get(&second, ReadRange::Full).await.unwrap().unwrap();
    scene.store.overwrite(&first, bytes);
    // Otherwise the manifest is rebuilt from the footers.
    scene
        .store
        .delete(&millrace_wal::unproven(&object))
        .await
        .unwrap();
    assert_eq!(scene.plan().await.losses.len(), 1);
}
