//! Records and chunks of one stream on one channel, for the tests of this crate and of those above it.

use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, Nonce, StreamId, StreamletId, WriterId};
use millrace_api::id::{NodeId, ZoneGen};
use millrace_raft::group::Blocking;
use millrace_server_base::env::Env;
use millrace_wal::{
    Chunk, ChunkBuilder, ChunkId, ChunkKind, ChunkMeta, Frame, FrameFlags, FrameHeader, FrameKind,
    FrameWriter,
};
use millrace_wal::{MemoryStore, Wal, WalOptions, Zone, ZoneStore};

use super::claims::Claims;
use super::wals::Wals;

pub const CHANNEL: ChannelId = ChannelId(4);
pub const STREAM: StreamId = StreamId(0xabc);

/// A chunk with one record, whose sequence number is the slot.
pub fn chunk(epoch: u64, slot: u64) -> Chunk {
    let mut builder = ChunkBuilder::new();
    builder.push(batch(slot, 1));
    builder.finish(meta(epoch, slot, ChunkKind::Chunk))
}

pub fn meta(epoch: u64, slot: u64, kind: ChunkKind) -> ChunkMeta {
    ChunkMeta {
        id: ChunkId::new(CHANNEL, Epoch(epoch), ChunkSeq(slot)),
        kind,
        nonce: Nonce(3),
    }
}

/// Records that end a millisecond apart.
pub fn batch(first_seq: u64, count: u32) -> Frame {
    let mut buffer = BytesMut::new();
    let mut writer = FrameWriter::begin(&mut buffer, 100);
    writer.body().put_bytes(b'x', 100);
    writer.finish(FrameHeader {
        kind: FrameKind::Records,
        flags: FrameFlags::NONE,
        stream: STREAM,
        streamlet: StreamletId(1),
        first_seq,
        record_count: count,
        metered_bytes: 100,
        first_timestamp: 1000 + first_seq,
        last_timestamp: 999 + first_seq + u64::from(count),
        writer: WriterId(0),
        number: 0,
        body_len: 0,
        body_crc: 0,
    })
}

/// For tests about other things: claims of `directory` in a store of their own.
pub fn claims_apart(directory: &Path) -> Claims {
    claims(directory, &[Arc::new(MemoryStore::new())])
}

pub fn claims(directory: &Path, stores: &[Arc<dyn ZoneStore>]) -> Claims {
    let zones = stores
        .iter()
        .zip(1..)
        .map(|(store, zone_gen)| Zone::new(store.clone(), ZoneGen(zone_gen)));
    let wal = Wal::new(zones.collect(), stores.len() / 2 + 1, WalOptions::default()).unwrap();
    let env = Env {
        blocking: Blocking::Inline,
        ..Env::system()
    };
    Claims::new(NodeId(1), directory.to_owned(), env, Wals::only(wal))
}
