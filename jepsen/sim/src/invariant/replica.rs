//! A replica's state in memory, for tests: what an invariant must refuse is made here.

use millrace_api::config::{BasinConfig, StorageClass, StreamConfig};
use millrace_api::id::{BasinId, ChannelId, Epoch, FlushSeq, Incarnation, NodeId, StreamId, ZoneGen};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::segment::{RunPlace, SegmentObjectId, SegmentOrigin, SegmentRow};
use millrace_metadata::apply::{advance, apply};
use millrace_metadata::command::{
    AssignChannel, Command, CreateBasin, CreateChannel, CreateMode, CreateStream, IndexStreams, InitCell,
    RegisterNode, RegisterZone, SetVersion,
};
use millrace_metadata::query::{ChannelRecord, View};
use millrace_metadata::record::segment::{ChainRow, SegmentObjectRow};
use millrace_metadata::record::{LogPosition, StreamRecord};
use millrace_metadata::state::memory::MemoryState;
use millrace_metadata::state::table::{Channels, Nodes, ReadTable, SegmentObjects, Segments, Streams};
use millrace_metadata::state::txn::Txn;
use millrace_metadata::version::VERSION_MAX;

const CHANNEL: ChannelId = ChannelId(1);
const GEN: ZoneGen = ZoneGen(7);
pub const STREAM: StreamId = StreamId(3);

#[derive(Clone, Default)]
pub struct Replica {
    state: MemoryState,
    index: u64,
}

impl Replica {
    /// Two nodes, a channel of nobody, and a stream.
    pub fn new() -> Self {
        let name = BasinName::new("basin-one").expect("a name");
        let mut replica = Self::default();
        replica.apply(InitCell { cell_id: 1 });
        replica.apply(RegisterZone {
            zone: 0,
            gen_id: GEN,
            replaces: None,
        });
        for node in [1, 2] {
            replica.apply(RegisterNode {
                node: NodeId(node),
                incarnation: Incarnation(u128::from(node)),
                zone: String::new(),
                address: String::new(),
                proves_old_dead: true,
                now_ms: 0,
                replaces: None,
            });
        }
        replica.apply(CreateChannel {
            channel: CHANNEL,
            class: StorageClass::Standard,
        });
        let mode = || CreateMode::CreateOnly { request_key: None };
        replica.apply(CreateBasin {
            name: name.clone(),
            id: BasinId(1),
            config: BasinConfig::default(),
            class_name: None,
            location: None,
            mode: mode(),
            now_ms: 0,
        });
        replica.apply(CreateStream {
            basin: name,
            name: StreamName::new("stream").expect("a name"),
            id: STREAM,
            config: StreamConfig::default(),
            class_name: None,
            mode: mode(),
            now_ms: 0,
        });
        replica
    }

    /// Gives the channel to the node, and answers nothing: what is refused changes nothing.
    pub fn assign(&mut self, node: u64) {
        self.apply(AssignChannel {
            channel: CHANNEL,
            node: NodeId(node),
            incarnation: Incarnation(u128::from(node)),
            gens: vec![GEN],
        });
    }

    pub fn channel(&self) -> ChannelRecord {
        let channel = self.view().channel(CHANNEL).expect("a sound state");
        channel.expect("the channel")
    }

    /// The channel's epoch.
    pub fn epoch(&self) -> Epoch {
        self.channel().epoch
    }

    /// An entry that changes nothing.
    pub fn advance(&mut self) {
        self.change(|_| {});
    }

    /// Changes the stream behind the back of all rules.
    pub fn forge(&mut self, forge: impl FnOnce(&mut StreamRecord)) {
        let stream = self.view().stream_by_id(STREAM).expect("a sound state");
        let mut stream = stream.expect("the stream");
        forge(&mut stream);
        self.change(|txn| txn.write::<Streams>(&STREAM, &stream));
    }

    /// Removes the node's row, behind the back of all rules.
    pub fn forget(&mut self, node: u64) {
        self.change(|txn| txn.remove::<Nodes>(&NodeId(node)));
    }

    /// Says that there is an object with something alive in it, behind the back of all rules.
    pub fn name(&mut self, id: SegmentObjectId) {
        let row = SegmentObjectRow {
            len: 1,
            live_runs: 1,
            live_bytes: 1,
            packed_runs: 0,
            packed_bytes: 0,
            sorted: false,
            committed_at_ms: 0,
            death: None,
        };
        self.change(|txn| txn.write::<SegmentObjects>(&id, &row));
    }

    /// Says that a flush has named the object, behind the back of all rules.
    pub fn flush(&mut self, id: SegmentObjectId) {
        self.name(id);
        self.change(|txn| {
            let row = txn.row::<Channels>(&id.channel).expect("a sound state");
            let mut row = row.expect("the channel");
            row.flush_seq = id.seq;
            txn.write::<Channels>(&id.channel, &row);
        });
    }

    /// Goes to the newest version, and builds the stream index.
    pub fn build_index(&mut self) {
        self.apply(SetVersion { version: VERSION_MAX });
        while !self.view().is_indexed().expect("a sound state") {
            self.apply(IndexStreams { limit: 0 });
        }
    }

    /// Gives the stream a first record of so many bytes, behind the back of all rules.
    pub fn store(&mut self, metered_bytes: u64) {
        let object = SegmentObjectId {
            channel: CHANNEL,
            epoch: Epoch(1),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(1),
            part: 0,
        };
        let row = ChainRow::Segment(SegmentRow {
            object,
            place: RunPlace {
                first_seq: 0,
                end_seq: 1,
                first_timestamp: 0,
                last_timestamp: 0,
                metered_bytes,
                offset: 0,
                frames_len: 1,
                index_len: 1,
            },
            appended_before_ms: 1,
            marks: Vec::new(),
        });
        self.name(object);
        self.change(|txn| txn.write::<Segments>(&(STREAM, 0), &row));
        self.forge(|stream| {
            stream.tail.seq_num = 1;
            stream.empty_since_ms = None;
        });
    }

    pub fn view(&self) -> View<'_> {
        View::new(&self.state)
    }

    fn apply(&mut self, command: impl Into<Command>) {
        let (command, at) = (command.into(), self.at(1));
        self.change(|txn| {
            let applied = apply(txn, &command, at).expect("a sound state");
            applied.expect("nothing against it");
        });
    }

    fn change(&mut self, change: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.state);
        change(&mut txn);
        advance(&mut txn, self.at(1), None).expect("a sound state");
        let changes = txn.into_changes();
        self.state.commit(changes);
        self.index += 1;
    }

    fn at(&self, further: u64) -> LogPosition {
        LogPosition {
            term: 1,
            node: 1,
            index: self.index + further,
        }
    }
}
