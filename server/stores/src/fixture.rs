//! A cell for tests: real metadata in a temporary directory, a store in memory, one channel, one stream.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use millrace_api::config::{BasinConfig, StorageClass, StreamConfig};
use millrace_api::durable::{ContentType, Expiry, Tags};
use millrace_api::id::{
    BasinId, ChannelId, ChunkSeq, Epoch, FlushSeq, Incarnation, NodeId, StreamId, StreamletId, ZoneGen,
};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::*;
use millrace_metadata::query::{
    ChannelRecord, DurableSettings, Fencing, ForkRequest, ProducerEntry, Producers, Slot,
};
use millrace_metadata::version::VERSION_MAX;
use millrace_raft::group::{Meta, MetaOptions};
use millrace_server_channel::claims::Claims;
use millrace_wal::marker::MARKER_KEY;
use millrace_wal::segment::SegmentObject;
use millrace_wal::{
    Chunk, ChunkId, ChunkKind, FrameWriter, Marker, MemoryStore, Payload, SegmentObjectBuilder, Wal,
    WalOptions, Zone, ZoneStore, create_marker,
};

use super::cell::Cell;
use millrace_server_base::env::Env;
pub use millrace_server_channel::fixture::{CHANNEL, STREAM, batch};
use millrace_server_channel::fixture::{chunk, claims_apart, meta};
use millrace_server_channel::wals::Wals;
use millrace_server_segments::cache::{PageCache, PageCacheOptions};
use millrace_server_segments::manifest::Chains;

pub const NODE: NodeId = NodeId(1);
const CELL: u128 = 7;
const GEN: ZoneGen = ZoneGen(9);
const LIFE: Incarnation = Incarnation(1);

/// One producer, whose append with this `Stream-Seq` ends at `end`.
pub fn produced(end: u64, stream_seq: &str) -> Producers {
    Producers {
        entries: vec![ProducerEntry {
            key: 1,
            epoch: 0,
            first_seq: 0,
            last_seq: end,
            end,
        }],
        forgotten: None,
        stream_seq: Some(stream_seq.into()),
        key_check: None,
    }
}

pub fn forgotten(through: u64, stream_seq: Option<&str>) -> Producers {
    Producers {
        entries: Vec::new(),
        forgotten: Some(through),
        stream_seq: stream_seq.map(Vec::from),
        key_check: None,
    }
}

pub struct Fixture {
    pub cell: Cell,
    pub store: Arc<MemoryStore>,
    streamlet: StreamletId,
    dir: tempfile::TempDir,
}

impl Fixture {
    /// The channel is in its first epoch, the stream active on it and empty.
    pub async fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NODE)).await;
        let meta = meta.expect("fresh metadata");
        let store = Arc::new(MemoryStore::new());
        let zone = Zone::new(store.clone(), GEN);
        let wal = Wal::new(vec![zone], 1, WalOptions::default()).expect("one zone");
        let cell = Cell {
            meta: meta.clone(),
            segments: store.clone(),
            wals: Wals::only(wal),
        };
        let basin = BasinName::new("basin-one").unwrap();
        meta.propose(InitCell { cell_id: CELL }).await.unwrap();
        meta.propose(RegisterZone {
            zone: 0,
            gen_id: GEN,
            replaces: None,
        })
        .await
        .unwrap();
        let register = RegisterNode {
            node: NODE,
            incarnation: LIFE,
            zone: String::new(),
            address: String::new(),
            proves_old_dead: true,
            now_ms: 1,
            replaces: None,
        };
        meta.propose(register).await.unwrap();
        let class = StorageClass::Standard;
        let channel = CHANNEL;
        meta.propose(CreateChannel { channel, class }).await.unwrap();
        let create = CreateBasin {
            name: basin.clone(),
            id: BasinId(1),
            config: BasinConfig::default(),
            class_name: None,
            location: None,
            mode: CreateMode::Ensure,
            now_ms: 1,
        };
        meta.propose(create).await.unwrap();
        let create = CreateStream {
            basin,
            name: StreamName::new("s").unwrap(),
            id: STREAM,
            config: StreamConfig::default(),
            class_name: None,
            mode: CreateMode::Ensure,
            now_ms: 1,
        };
        meta.propose(create).await.unwrap();
        let mut fixture = Self {
            cell,
            store,
            streamlet: StreamletId(0),
            dir,
        };
        fixture.next_epoch(0).await;
        let stream = STREAM;
        let activated = meta.propose(ActivateStream { stream, channel }).await.unwrap();
        fixture.streamlet = activated.streamlet;
        fixture
    }

    /// Restarts [`NODE`] beside a second node, and returns that one. Only as a stand-in does it have all the work.
    pub async fn stand_in(&self) -> NodeId {
        let other = NodeId(NODE.0 + 1);
        for node in [other, NODE] {
            let register = RegisterNode {
                node,
                incarnation: Incarnation(LIFE.0 + 1),
                zone: String::new(),
                address: String::new(),
                proves_old_dead: false,
                now_ms: Env::system().now_ms(),
                replaces: None,
            };
            self.cell.meta.propose(register).await.unwrap();
        }
        other
    }

    pub async fn finalize(&self) {
        let version = VERSION_MAX;
        self.cell.meta.propose(SetVersion { version }).await.unwrap();
    }

    /// Raises the cluster to the newest version, and builds the stream index.
    pub async fn index(&self) {
        let meta = &self.cell.meta;
        if meta.version().unwrap() < VERSION_MAX {
            self.finalize().await;
        }
        while !meta.state().is_indexed().unwrap() {
            meta.propose(IndexStreams { limit: 0 }).await.unwrap();
        }
    }

    /// Dormant streams with these ids, empty since the first millisecond.
    pub async fn create_streams(&self, ids: Range<u128>, config: StreamConfig) -> Vec<StreamId> {
        let create = |id: u128| CreateStream {
            basin: BasinName::new("basin-one").unwrap(),
            name: StreamName::new(format!("s{id}")).unwrap(),
            id: StreamId(id),
            config,
            class_name: None,
            mode: CreateMode::Ensure,
            now_ms: 1,
        };
        for created in join_all(ids.clone().map(|id| self.cell.meta.propose(create(id)))).await {
            created.unwrap();
        }
        ids.map(StreamId).collect()
    }

    /// An empty stream of the Durable Streams protocol. With a `source`, it is an unfinished fork.
    pub async fn create_durable(&self, id: u128, name: &str, expiry: Expiry, source: Option<&str>) {
        let command = CreateDurableStream {
            create: CreateStream {
                basin: BasinName::new("basin-one").unwrap(),
                name: StreamName::new(name).unwrap(),
                id: StreamId(id),
                config: StreamConfig::default(),
                class_name: None,
                mode: CreateMode::Ensure,
                now_ms: 1,
            },
            settings: DurableSettings {
                content_type: ContentType::default(),
                expiry: Some(expiry),
                tags: Tags::of(StreamId(id)),
                fork: source.map(|source| ForkRequest {
                    source: StreamName::new(source).unwrap(),
                    offset: None,
                    sub_offset: 0,
                }),
                has_first_append: false,
            },
            most: None,
            channel: None,
            replaces: None,
            start: 0,
            cipher: None,
        };
        self.cell.meta.propose(command).await.unwrap();
    }

    /// Creates dormant streams that sort before [`STREAM`], so that a scan finds it only on a later page.
    pub async fn pad_streams(&self, count: u128) -> Vec<StreamId> {
        assert!(count < STREAM.0);
        self.create_streams(1..count + 1, StreamConfig::default()).await
    }

    pub async fn activate(&self, streams: &[StreamId]) -> Vec<StreamletId> {
        let channel = CHANNEL;
        let activate = |&stream| self.cell.meta.propose(ActivateStream { stream, channel });
        let activated = join_all(streams.iter().map(activate)).await;
        activated.into_iter().map(|it| it.unwrap().streamlet).collect()
    }

    /// Gives [`STREAM`] more manifests than a page: three with two records each, and then a segment with one.
    pub async fn flush_and_pack_three(&self) -> [SegmentObjectId; 3] {
        for slot in 1..=7 {
            self.flush(1, slot).await;
        }
        [
            self.pack(0, 2).await,
            self.pack(2, 2).await,
            self.pack(4, 2).await,
        ]
    }

    /// Activates these empty streams and commits one flush with a record of 100 metered bytes for each, appended in
    /// the first millisecond. Its one object is not uploaded.
    pub async fn flush_one_record_each(&self, streams: &[StreamId]) -> SegmentObject {
        let (meta, channel) = (&self.cell.meta, self.channel());
        let id = self.name(SegmentOrigin::Flush, channel.flush_seq.0 + 1);
        let (mut builder, mut frame) = (SegmentObjectBuilder::new(id), batch(0, 1));
        for stream in streams {
            frame.header.stream = *stream;
            let mut buffer = BytesMut::new();
            let mut writer = FrameWriter::begin(&mut buffer, 100);
            writer.body().extend_from_slice(&frame.body());
            builder.push(&writer.finish(frame.header.clone()));
        }
        let object = builder.finish();
        let streamlets = self.activate(streams).await;
        let mut flushed = Vec::new();
        for (run, streamlet) in object.runs.iter().zip(streamlets) {
            let (stream, place) = (run.stream, run.place);
            flushed.push(FlushedStream {
                producers: None,
                commands: Vec::new(),
                stream,
                streamlet,
                records: FlushedRecords::Run(FlushedRun { part: 0, place }),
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
            through: channel.checkpoint,
            objects: vec![FlushedObject {
                part: 0,
                len: object.payload.len(),
            }],
            streams: flushed,
            now_ms: 1,
        };
        meta.propose(commit).await.unwrap();
        object
    }

    /// Zones from 0 on, the store among them, of which so many have each chunk.
    pub fn spread(&mut self, others: &[Arc<MemoryStore>], quorum: usize) {
        let others = others.iter().zip(100..);
        let others = others.map(|(store, zone_gen)| Zone::new(store.clone(), ZoneGen(zone_gen)));
        let zones = [Zone::new(self.store.clone(), GEN)].into_iter().chain(others);
        let wal = Wal::new(zones.collect(), quorum, WalOptions::default()).expect("zones");
        self.cell.wals = Wals::only(wal);
    }

    pub fn channel(&self) -> ChannelRecord {
        self.cell.meta.state().channel(CHANNEL).unwrap().unwrap()
    }

    /// Gives each zone the marker that a store has once a node has used it.
    pub async fn mark(&self) {
        for (_, Zone { store, zone_gen }) in self.cell.zones() {
            store.delete(&millrace_wal::unproven(MARKER_KEY)).await.unwrap();
            let marker = Marker { cell: CELL, zone_gen };
            assert_eq!(create_marker(&*store, &marker).await, Ok(marker));
        }
    }

    /// The channel's next epoch begins; the one before, if there is one, has ended at this slot.
    pub async fn next_epoch(&self, end: u64) -> Epoch {
        self.next_epoch_adopting(end, 0).await
    }

    /// The same, and the new epoch begins with so many chunks that continue the other.
    pub async fn next_epoch_adopting(&self, end: u64, adopted: u64) -> Epoch {
        let meta = &self.cell.meta;
        let assign = AssignChannel {
            channel: CHANNEL,
            node: NODE,
            incarnation: LIFE,
            gens: vec![GEN],
        };
        let epoch = meta.propose(assign).await.unwrap();
        if epoch.0 > 1 {
            let seal = SealEpoch {
                channel: CHANNEL,
                epoch: Epoch(epoch.0 - 1),
                end: ChunkSeq(end),
                by: epoch,
                adopted,
            };
            meta.propose(seal).await.unwrap();
        }
        let channel = CHANNEL;
        meta.propose(ActivateChannel { channel, epoch }).await.unwrap();
        epoch
    }

    /// The channel begins to close, beside one that is open and one that an operator has retired after its first epoch.
    /// Returns the retired one.
    pub async fn close_beside_retired(&self) -> ChannelId {
        let (meta, class) = (&self.cell.meta, StorageClass::Standard);
        let (retired, open) = (ChannelId(CHANNEL.0 + 1), ChannelId(CHANNEL.0 + 2));
        meta.propose(SetVersion { version: VERSION_MAX }).await.unwrap();
        for channel in [retired, open] {
            meta.propose(CreateChannel { channel, class }).await.unwrap();
        }
        let assign = AssignChannel {
            channel: retired,
            node: NODE,
            incarnation: LIFE,
            gens: vec![GEN],
        };
        let (channel, epoch) = (retired, meta.propose(assign).await.unwrap());
        meta.propose(ActivateChannel { channel, epoch }).await.unwrap();
        for channel in [retired, CHANNEL] {
            meta.propose(CloseChannel {
                channel,
                pinned: true,
            })
            .await
            .unwrap();
        }
        meta.propose(RetireChannel { channel, epoch }).await.unwrap();
        retired
    }

    /// A name that the current epoch may use.
    pub fn name(&self, origin: SegmentOrigin, seq: u64) -> SegmentObjectId {
        SegmentObjectId {
            channel: CHANNEL,
            epoch: self.channel().epoch,
            origin,
            seq: FlushSeq(seq),
            part: 0,
        }
    }

    /// Flushes the next `count` records up to this slot of the current epoch, as `change` makes metadata believe.
    pub async fn flush_changed(
        &self,
        count: u32,
        slot: u64,
        change: impl FnOnce(&mut FlushedStream, &mut Vec<FlushedObject>),
    ) -> SegmentObjectId {
        let channel = self.channel();
        let id = self.name(SegmentOrigin::Flush, channel.flush_seq.0 + 1);
        let first = self
            .cell
            .meta
            .state()
            .stream_by_id(STREAM)
            .unwrap()
            .unwrap()
            .tail
            .seq_num;
        let mut builder = SegmentObjectBuilder::new(id);
        builder.push(&batch(first, count));
        let object = builder.finish();
        self.store.upload(&id.to_string(), &object.payload).await.unwrap();
        let mut flushed = FlushedStream {
            producers: None,
            commands: Vec::new(),
            stream: STREAM,
            streamlet: self.streamlet,
            records: FlushedRecords::Run(FlushedRun {
                part: 0,
                place: object.runs[0].place,
            }),
            fencing: Fencing::default(),
            trim: 0,
            forgotten: 0,
        };
        let mut objects = vec![FlushedObject {
            part: 0,
            len: object.payload.len(),
        }];
        change(&mut flushed, &mut objects);
        let commit = CommitFlush {
            channel: CHANNEL,
            epoch: channel.epoch,
            flush_seq: id.seq,
            from: channel.checkpoint,
            through: Slot {
                epoch: channel.epoch,
                slot: ChunkSeq(slot),
            },
            objects,
            streams: vec![flushed],
            now_ms: 1,
        };
        self.cell.meta.propose(commit).await.unwrap();
        id
    }

    pub async fn flush(&self, count: u32, slot: u64) -> SegmentObjectId {
        self.flush_changed(count, slot, |_, _| {}).await
    }

    /// Nobody may read the stream's first records any more: those of the flush that trims, and all before.
    pub async fn flush_a_trim(&self, count: u32, slot: u64) -> SegmentObjectId {
        self.flush_changed(count, slot, |flushed, _| flushed.trim = flushed.tail().seq_num)
            .await
    }

    /// The same, and the segments have gone.
    pub async fn flush_and_trim(&self, count: u32, slot: u64) -> SegmentObjectId {
        let id = self.flush_a_trim(count, slot).await;
        let drop = DropSegments {
            stream: STREAM,
            limit: 0,
            now_ms: 2,
        };
        assert!(self.cell.meta.propose(drop).await.unwrap().done);
        id
    }

    pub fn chains(&self) -> Chains {
        Chains {
            env: Env::system(),
            meta: self.cell.meta.clone(),
            store: self.store.clone(),
            cache: PageCache::new(self.store.clone(), &PageCacheOptions::default()),
        }
    }

    /// Puts so many of the stream's segments from this record on into an index.
    pub async fn pack(&self, first_seq: u64, count: usize) -> SegmentObjectId {
        self.pack_of(STREAM, first_seq, count).await
    }

    pub async fn pack_of(&self, stream: StreamId, first_seq: u64, count: usize) -> SegmentObjectId {
        let id = self.name(SegmentOrigin::Index, self.channel().pack_seq.0 + 1);
        let segments = self.cell.meta.state().packable(stream, first_seq, count).unwrap();
        let name = (id.channel, id.epoch, id.seq);
        let packed = self
            .chains()
            .pack(name, id.part, stream, &segments)
            .await
            .unwrap();
        assert_eq!(packed as usize, count);
        id
    }

    /// An object under any name.
    pub async fn put(&self, key: impl ToString, bytes: impl Into<Bytes>) -> String {
        let key = key.to_string();
        self.store
            .upload(&key, &Payload::from(bytes.into()))
            .await
            .unwrap();
        key
    }

    pub async fn chunk(&self, epoch: u64, slot: u64) -> String {
        self.stand(chunk(epoch, slot)).await
    }

    pub async fn seal(&self, epoch: u64, slot: u64) -> String {
        let by = Epoch(epoch + 1);
        self.stand(Chunk::seal(meta(epoch, slot, ChunkKind::Seal { by })))
            .await
    }

    async fn stand(&self, chunk: Chunk) -> String {
        let key = chunk.meta().id.key();
        self.store.upload(&key, &chunk.payload).await.unwrap();
        key
    }

    /// In a store of their own.
    pub fn claims(&self) -> Claims {
        claims_apart(self.dir.path())
    }

    /// Stops the metadata, which are under `meta` in the directory.
    pub async fn stop(self) -> tempfile::TempDir {
        self.cell.meta.shutdown().await;
        self.dir
    }

    /// Every key of the store.
    pub async fn keys(&self) -> Vec<String> {
        self.store.list("", None, usize::MAX).await.unwrap()
    }
}

pub fn chunk_key(channel: ChannelId, epoch: u64, slot: u64) -> String {
    ChunkId::new(channel, Epoch(epoch), ChunkSeq(slot)).key()
}
