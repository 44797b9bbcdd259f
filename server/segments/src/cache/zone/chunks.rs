//! Footers and pieces of chunks in the zone cache.
//!
//! One node looks after a whole chunk, because it needs the footer to find a piece. This module carries the bytes; the
//! chunk reader keeps and checks them. Only a refusal moves a chunk to another node, not uneven load: after a takeover
//! all readers want the same few chunks, and each move would be another download.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use millrace_api::config::StorageClass;
use millrace_api::id::{NodeId, StreamId, StreamletId};
use millrace_wal::{ChunkId, FormatError};

use super::client::{self, PeerChunk, Unanswered};
use super::members::Members;
use super::{ASKED_MAX, Asking, Told, Zone, pb, rendezvous};

/// A part of a chunk that a node is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkAsked {
    pub chunk: ChunkId,
    /// Names the stores. A dedicated cache has no metadata to look it up.
    pub class: StorageClass,
    pub part: ChunkPart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkPart {
    /// As it is stored.
    Footer,
    /// The streamlet's frames in the piece that begins at this offset, without the frames between them.
    Piece { of: (StreamId, StreamletId), start: u64 },
}

/// Answers requests for parts of chunks from memory or from the stores. It never asks another node.
#[async_trait]
pub trait ChunkSource: Send + Sync {
    /// `None` if the stores have no chunk at the slot. An error is a text for the asking node's log.
    async fn part(self: Arc<Self>, asked: ChunkAsked) -> Result<Option<Bytes>, String>;
}

/// Asks the node of the availability zone that looks after a chunk.
pub struct ZoneChunks {
    asking: Arc<Asking>,
    /// Different nodes may look after the two classes.
    standard: Members,
    express: Members,
}

impl ZoneChunks {
    pub(in crate::cache) fn new(zone: &Zone) -> Self {
        Self {
            asking: zone.asking.clone(),
            standard: Members::default(),
            express: Members::default(),
        }
    }

    /// What `check` makes of the first answer that passes it. After any other outcome the caller reads the store.
    pub async fn ask<T>(
        &self,
        asked: ChunkAsked,
        check: impl Fn(Bytes) -> Result<T, FormatError>,
    ) -> Told<T> {
        let peers = &*self.asking.cache_peers;
        let keepers = self.asking.trusted(&peers.chunk_keepers(asked.class));
        let order = rendezvous::order_of_chunk(&keepers, asked.chunk);
        let members = match asked.class {
            StorageClass::Standard => self.standard.known(&order),
            StorageClass::Express => self.express.known(&order),
        };
        for (node, member) in order.into_iter().zip(members).take(ASKED_MAX) {
            if node == peers.here() {
                break;
            }
            let Some(pass) = member.breaker.admit() else {
                continue;
            };
            let told = match client::ask_for_chunk(peers, (node, &member), asked).await {
                Ok(PeerChunk::Bytes(bytes)) => check(bytes).map(Told::Found).map_err(Unanswered::Invalid),
                Ok(PeerChunk::Absent) => Ok(Told::Absent(node)),
                Ok(PeerChunk::Busy) => Ok(Told::Nothing),
                Err(error) => Err(error),
            };
            match told {
                Ok(Told::Nothing) => pass.answered(),
                Ok(told) => {
                    pass.answered();
                    return told;
                }
                Err(error) => self.asking.failed(node, pass, &error),
            }
        }
        Told::Nothing
    }

    /// The store has a chunk that the node said was absent.
    pub fn disprove(&self, node: NodeId, chunk: ChunkId) {
        self.asking.disprove(node, &chunk.key());
    }
}

impl ChunkAsked {
    pub(super) fn to_message(self) -> pb::ChunkRequest {
        let piece = match self.part {
            ChunkPart::Footer => None,
            ChunkPart::Piece {
                of: (stream, streamlet),
                start,
            } => Some(pb::ChunkPiece {
                stream: Bytes::copy_from_slice(&stream.to_bytes()),
                streamlet: streamlet.0,
                start,
            }),
        };
        pb::ChunkRequest {
            chunk: self.chunk.key(),
            express: self.class == StorageClass::Express,
            piece,
        }
    }

    /// `None` if it names no chunk or no stream.
    pub(super) fn from_message(message: pb::ChunkRequest) -> Option<Self> {
        let part = match message.piece {
            None => ChunkPart::Footer,
            Some(piece) => {
                let stream = StreamId::from_bytes(piece.stream[..].try_into().ok()?);
                ChunkPart::Piece {
                    of: (stream, StreamletId(piece.streamlet)),
                    start: piece.start,
                }
            }
        };
        let class = if message.express {
            StorageClass::Express
        } else {
            StorageClass::Standard
        };
        Some(Self {
            chunk: ChunkId::parse(&message.chunk)?,
            class,
            part,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_chunks_can_be_asked_for() {
        for key in ["zone", "claims/1/1", "wal/../zone", ""] {
            let message = pb::ChunkRequest {
                chunk: key.into(),
                ..pb::ChunkRequest::default()
            };
            assert_eq!(ChunkAsked::from_message(message), None, "{key}");
        }
    }
}
