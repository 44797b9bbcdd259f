//! The chunk reader's part in the zone cache: it asks the node that looks after a chunk, and answers others.
//!
//! ```text
//!  reader ─► memory ─► one request for all readers ─► the node that looks after the chunk ─► its memory ─► store
//!                                                     └─ no answer, bad bytes or "absent" ─────────────────► store
//! ```
//!
//! Requests to other nodes and downloads are joined separately, and an answer waits only for a download. So two nodes
//! that ask each other for the same chunk cannot wait for each other.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::future::FutureExt;
use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::NodeId;
use millrace_server_segments::cache::Origin;
use millrace_server_segments::cache::zone::{ChunkAsked, ChunkPart, ChunkSource, Told, ZoneChunks};
use millrace_wal::format::FooterSuffix;
use millrace_wal::{ChunkId, Footer, FormatError, Frame};
use moka::future::Cache;

use super::{ChunkReader, Fetched, Piece, PieceKey, ReadError, is_of, pieces_of};

/// The way to the other nodes of the availability zone.
pub(super) struct InZone {
    chunks: ZoneChunks,
    /// Whether Express chunks go this way too.
    express: bool,
    /// These two keep nothing. They only join requests that are under way.
    footers: Cache<ChunkId, (Arc<Footer>, Origin)>,
    pieces: Cache<PieceKey, (Fetched, Origin)>,
}

impl ChunkReader {
    /// Reads through the zone cache from now on; Express chunks only with `express`.
    pub fn in_zone(self, chunks: ZoneChunks, express: bool) -> Self {
        let zone = Some(InZone {
            chunks,
            express,
            footers: Cache::new(0),
            pieces: Cache::new(0),
        });
        Self { zone, ..self }
    }

    fn zone_for(&self, class: StorageClass) -> Option<&InZone> {
        let zone = self.zone.as_ref();
        zone.filter(|zone| zone.express || class == StorageClass::Standard)
    }

    /// A footer that was not in memory a moment ago.
    pub(super) async fn missing_footer(
        self: Arc<Self>,
        chunk: ChunkId,
        class: StorageClass,
    ) -> Result<(Arc<Footer>, Origin), ReadError> {
        let Some(zone) = self.zone_for(class) else {
            return Ok((self.stored_footer(chunk, class).await?, Origin::Store));
        };
        let asking = self.ask_for_footer(zone, chunk, class).boxed();
        let footer = zone.footers.try_get_with(chunk, asking).await;
        footer.map_err(Arc::unwrap_or_clone)
    }

    /// A piece that was not in memory a moment ago.
    pub(super) async fn missing_piece(
        self: Arc<Self>,
        piece: Piece,
        class: StorageClass,
    ) -> Result<(Fetched, Origin), ReadError> {
        let Some(zone) = self.zone_for(class) else {
            return Ok((self.stored_piece(&piece, class).await?, Origin::Store));
        };
        let asking = self.ask_for_piece(zone, &piece, class).boxed();
        let fetched = zone.pieces.try_get_with(piece.key(), asking).await;
        fetched.map_err(Arc::unwrap_or_clone)
    }

    async fn ask_for_footer(
        &self,
        zone: &InZone,
        chunk: ChunkId,
        class: StorageClass,
    ) -> Result<(Arc<Footer>, Origin), ReadError> {
        if let Some(footer) = self.footers.get(&chunk).await {
            return Ok((footer, Origin::Memory));
        }
        let part = ChunkPart::Footer;
        let check = |bytes: Bytes| checked_footer(chunk, &bytes);
        let told = zone.chunks.ask(ChunkAsked { chunk, class, part }, check).await;
        if let Told::Found(footer) = told {
            self.stats.zone_hits.inc();
            self.footers.insert(chunk, footer.clone()).await;
            return Ok((footer, Origin::Node));
        }
        let said_absent = said_absent(&told, chunk)?;
        let footer = self.stored_footer(chunk, class).await?;
        if let Some(node) = said_absent {
            zone.chunks.disprove(node, chunk);
        }
        Ok((footer, Origin::Store))
    }

    async fn ask_for_piece(
        &self,
        zone: &InZone,
        piece: &Piece,
        class: StorageClass,
    ) -> Result<(Fetched, Origin), ReadError> {
        let key = piece.key();
        if let Some(fetched) = self.pieces.get(&key).await {
            return Ok((fetched, Origin::Memory));
        }
        let PieceKey { chunk, of, start } = key;
        let part = ChunkPart::Piece { of, start };
        let check = |bytes: Bytes| checked_piece(piece, bytes);
        let told = zone.chunks.ask(ChunkAsked { chunk, class, part }, check).await;
        if let Told::Found(fetched) = told {
            self.stats.zone_hits.inc();
            self.pieces.insert(key, fetched.clone()).await;
            return Ok((fetched, Origin::Node));
        }
        let said_absent = said_absent(&told, chunk)?;
        let fetched = self.stored_piece(piece, class).await?;
        if let Some(node) = said_absent {
            zone.chunks.disprove(node, chunk);
        }
        Ok((fetched, Origin::Store))
    }

    /// The bytes that another node asks for; `None` if the chunk has no such piece.
    async fn stored_part(&self, asked: ChunkAsked) -> Result<Option<Bytes>, ReadError> {
        let ChunkAsked { chunk, class, part } = asked;
        let ChunkPart::Piece { of, start } = part else {
            return Ok(Some(self.stored_footer(chunk, class).await?.encode()));
        };
        if let Some(kept) = self.pieces.get(&PieceKey { chunk, of, start }).await {
            return Ok(Some(concatenated(&kept.frames)));
        }
        let footer = self.stored_footer(chunk, class).await?;
        let pieces = pieces_of(chunk, &footer, of, None);
        let Some(piece) = pieces.into_iter().find(|piece| piece.start == start) else {
            return Ok(None);
        };
        let fetched = self.stored_piece(&piece, class).await?;
        Ok(Some(concatenated(&fetched.frames)))
    }
}

#[async_trait]
impl ChunkSource for ChunkReader {
    async fn part(self: Arc<Self>, asked: ChunkAsked) -> Result<Option<Bytes>, String> {
        let reader = self.clone();
        let found = super::apart(async move { reader.stored_part(asked).await }.boxed()).await;
        match found {
            Ok(Some(bytes)) => {
                self.stats.zone_served.inc();
                Ok(Some(bytes))
            }
            Ok(None) => Err(format!("chunk {} has no such piece", asked.chunk)),
            Err(ReadError::Missing(_) | ReadError::Wal(millrace_wal::ReadError::Gone(_))) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// The node that said that the chunk is absent. That is no reason to give up: only the store can say so.
fn said_absent<T>(told: &Told<T>, chunk: ChunkId) -> Result<Option<NodeId>, ReadError> {
    match told {
        Told::Absent(_) if planted(Bug::CacheAbsenceBelieved) => Err(ReadError::Missing(chunk)),
        Told::Absent(node) => Ok(Some(*node)),
        Told::Found(_) | Told::Nothing => Ok(None),
    }
}

fn concatenated(frames: &[Frame]) -> Bytes {
    if let [only] = frames {
        return only.bytes.clone();
    }
    let mut bytes = BytesMut::with_capacity(frames.iter().map(|frame| frame.bytes.len()).sum());
    for frame in frames {
        bytes.extend_from_slice(&frame.bytes);
    }
    bytes.freeze()
}

/// The footer of this chunk, and not of another one or of a seal.
pub(super) fn checked_footer(chunk: ChunkId, bytes: &[u8]) -> Result<Arc<Footer>, FormatError> {
    let FooterSuffix::Whole(footer) = Footer::decode(bytes)? else {
        return Err(FormatError::BadField {
            what: "footer length",
        });
    };
    if footer.meta.id != chunk || footer.meta.kind.is_seal() {
        return Err(FormatError::Mismatch { what: "key" });
    }
    Ok(Arc::new(footer))
}

/// Exactly the frames that the footer lists for the piece, each with valid checksums.
pub(super) fn checked_piece(piece: &Piece, mut bytes: Bytes) -> Result<Fetched, FormatError> {
    let len = bytes.len() as u64;
    let entries = piece.footer.entries[piece.entries.clone()].iter();
    let mut frames = Vec::new();
    for entry in entries.filter(|entry| is_of(&entry.header, piece.of)) {
        let frame = Frame::decode(&bytes)?;
        if frame.header != entry.header {
            return Err(FormatError::Mismatch { what: "frame header" });
        }
        bytes = bytes.slice(frame.bytes.len()..);
        frames.push(frame);
    }
    if !bytes.is_empty() {
        return Err(FormatError::Mismatch { what: "piece" });
    }
    Ok(Fetched {
        frames: frames.into(),
        bytes: len,
    })
}
