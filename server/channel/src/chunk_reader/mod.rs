//! Reads a stream's older records back from chunks.
//!
//! ```text
//!  channel: "from this chunk on" ─► footers, one by one ─► pieces of the stream ─► fetch, check ─► frames, in order
//!                                   └──── cached ─────┘                            └─ cached ─┘
//! ```
//!
//! - A reader always has its next piece fetched. It fetches further ahead only while `read-ahead-bytes` has room on the
//!   node, and never waits for that room: a reader that stands still holds up nobody.
//! - The walk ends with the chunk that holds the last record before the newest ones in memory. If the stream's chunks
//!   lie far apart, the channel names an earlier end and is asked again there.
//! - A chunk falls into the same pieces for every reader of a stream. So readers that follow each other fetch each
//!   piece once. All readers that lag do so after a takeover, when the new owner's memory is empty.
//! - In a cluster, footers and pieces come through the zone cache (`zone`). Only chunks of the log that the owner names
//!   are asked for, so whatever else a store or a cache holds is never served.

mod zone;

use std::sync::Arc;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use millrace_api::config::StorageClass;
use millrace_api::id::{StreamId, StreamletId};
use millrace_api::position::SeqNum;
use millrace_api::read::Seek;
use millrace_server_base::memory::{Budget, Client};
use millrace_server_base::metrics::{Counter, Registry};
use millrace_server_base::read_ahead::{self, Part, ReadAhead, Window};
use millrace_server_base::traces::{FROM, KEY, Span, Trace};
use millrace_wal::joined;
use millrace_wal::{ChunkId, Footer, FooterEntry, Frame, FrameHeader, FrameKind, Wal};
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use tokio_util::task::AbortOnDropHandle;

use self::zone::InZone;
use crate::log::{ChunkLog, LogPosition};
use crate::wals::{NoWal, Wals};

/// What a piece costs in memory besides its bytes and frames, about.
const PIECE_OVERHEAD: usize = 256;
/// Bytes that one request to a store asks for, unless a single frame is larger.
const PIECE_BYTES: u64 = 1024 * 1024;
/// Bytes of other streams' frames that are fetched along, instead of asking twice.
const GAP_BYTES: u64 = 64 * 1024;
/// The waits before a failed read is made again.
const RETRIES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_factor(4.0)
    .with_max_times(3);
/// Requests of one reader: up to four at a time, and only while it waits.
const WINDOW: Window = Window {
    due: 1,
    waiting: 3,
    grown_at_first: 0,
    grown_max: 0,
};

/// Which frames of a stream are wanted.
#[derive(Debug, Clone)]
pub struct ChunkRange {
    pub stream: StreamId,
    pub streamlet: StreamletId,
    /// The walk begins with this chunk.
    pub start: LogPosition,
    /// The first record wanted. Frames wholly before it are left out.
    pub seek: Seek,
    /// Records below are not wanted: they are trimmed.
    pub floor: SeqNum,
    /// Behind the last record wanted.
    pub end: SeqNum,
    pub log: Arc<ChunkLog>,
    /// Whose share of the read-ahead it uses.
    pub client: Client,
    /// What the read is a part of, if it is traced.
    pub trace: Option<Trace>,
}

/// Why records could not be read back, after some attempts. They may still be stored: a store that does not answer has
/// lost nothing. A chunk that is missing or corrupt in every copy is lost.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Wal(#[from] millrace_wal::ReadError),
    #[error("chunk {} is missing", .0.key())]
    Missing(ChunkId),
}

/// Reads chunks for all readers of a node, and caches footers and pieces.
pub struct ChunkReader {
    wals: Wals,
    footers: Cache<ChunkId, Arc<Footer>>,
    /// Frames that passed their checks.
    pieces: Cache<PieceKey, Fetched>,
    /// Bytes that all readers together may hold beyond the piece that each of them takes next.
    ahead: Budget,
    /// `None` on a standalone node and on a dedicated cache.
    zone: Option<InZone>,
    stats: ChunkCacheStats,
}

/// Hits and misses of the caches since the node started.
#[derive(Debug, Default)]
pub struct ChunkCacheStats {
    /// Pieces that were there when a reader asked.
    pub hits: Counter,
    /// Bytes of these pieces.
    pub hit_bytes: Counter,
    /// Pieces that a reader waited for, whoever fetched them.
    pub misses: Counter,
    /// Footers that were there when a reader asked.
    pub footer_hits: Counter,
    /// Footers that had to be fetched.
    pub footer_misses: Counter,
    /// Footers and pieces that this node read from a store.
    pub downloads: Counter,
    /// Footers and pieces that another node of the availability zone gave to this one.
    pub zone_hits: Counter,
    /// Footers and pieces that this node gave to others.
    pub zone_served: Counter,
}

impl ChunkCacheStats {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Chunk cache hits, counted in chunk pieces";
        registry.counter("chunk_cache_hits", help, &self.hits);
        let help = "Bytes served from the chunk cache";
        registry.counter("chunk_cache_hit_bytes", help, &self.hit_bytes);
        let help = "Chunk cache misses: chunk pieces that a reader had to wait for";
        registry.counter("chunk_cache_misses", help, &self.misses);
        let help = "Chunk footer cache hits";
        registry.counter("footer_cache_hits", help, &self.footer_hits);
        let help = "Chunk footer cache misses: footers that a reader had to wait for";
        registry.counter("footer_cache_misses", help, &self.footer_misses);
        let help = "Chunk footers and pieces read from a store, for readers or for other nodes";
        registry.counter("chunk_cache_downloads", help, &self.downloads);
        let help = "Chunk footers and pieces received from other nodes in the same availability zone";
        registry.counter("chunk_cache_zone_hits", help, &self.zone_hits);
        let help = "Chunk footers and pieces served to other nodes in the same availability zone";
        registry.counter("chunk_cache_zone_served", help, &self.zone_served);
    }
}

/// Identifies a piece of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PieceKey {
    chunk: ChunkId,
    of: (StreamId, StreamletId),
    /// Its offset in the chunk.
    start: u64,
}

/// The checked frames of a piece.
#[derive(Debug, Clone)]
struct Fetched {
    frames: Arc<[Frame]>,
    /// Size of the memory that the frames share with what lies between them.
    bytes: u64,
}

/// Frames of one stream in one chunk that one request fetches.
struct Piece {
    chunk: ChunkId,
    footer: Arc<Footer>,
    /// Adjacent entries of the footer. Those of other streams are fetched along and left out.
    entries: std::ops::Range<usize>,
    /// Its offset in the chunk.
    start: u64,
    /// Behind its last byte in the chunk.
    end: u64,
    of: (StreamId, StreamletId),
    trace: Option<Trace>,
}

impl ChunkReader {
    /// Caches up to this many bytes of footers and of pieces, and lets readers fetch `read_ahead_bytes` ahead. Pieces
    /// that are being read at the moment come on top.
    pub fn new(wals: Wals, footer_bytes: usize, piece_bytes: usize, read_ahead_bytes: usize) -> Self {
        let footers = Cache::builder()
            .weigher(|_, footer: &Arc<Footer>| {
                u32::try_from(footer.entries.len() * size_of::<FooterEntry>() + 256).unwrap_or(u32::MAX)
            })
            .eviction_policy(EvictionPolicy::lru())
            .max_capacity(footer_bytes as u64)
            .build();
        let pieces = Cache::builder()
            .weigher(|_, fetched: &Fetched| {
                let frames = fetched.frames.len() * size_of::<Frame>();
                u32::try_from(fetched.bytes as usize + frames + PIECE_OVERHEAD).unwrap_or(u32::MAX)
            })
            .eviction_policy(EvictionPolicy::lru())
            .max_capacity(piece_bytes as u64)
            .build();
        Self {
            wals,
            footers,
            pieces,
            ahead: read_ahead::budget(read_ahead_bytes),
            zone: None,
            stats: ChunkCacheStats::default(),
        }
    }

    pub fn stats(&self) -> &ChunkCacheStats {
        &self.stats
    }

    /// The frames of the range in order, checked against their CRCs. Nothing is fetched unless the stream is polled.
    /// Dropping it ends what is under way.
    pub fn frames(self: Arc<Self>, range: ChunkRange) -> BoxStream<'static, Result<Vec<Frame>, ReadError>> {
        let reader = self.clone();
        let first = range.log.at_or_after(range.start);
        let wanted = range.clone();
        let walk = stream::try_unfold((range, first), move |(range, position)| {
            let reader = reader.clone();
            async move { reader.step(range, position).await }
        });
        let pieces = walk
            .map_ok(|pieces| stream::iter(pieces.into_iter().map(Ok::<_, ReadError>)))
            .try_flatten();
        let room = self.ahead.of(wanted.client);
        let fetch = move |piece, _| self.clone().fetch(piece).boxed();
        let ahead = ReadAhead::new(pieces.boxed(), WINDOW, room, fetch);
        let fetched = stream::try_unfold(ahead, async |mut ahead| {
            let frames = ahead.next().await?.transpose()?;
            Ok::<_, ReadError>(frames.map(|frames| (frames, ahead)))
        });
        let of_range = move |frames: Arc<[Frame]>| {
            let frames = frames.iter().filter(|frame| wanted.wants(&frame.header));
            frames.cloned().collect()
        };
        fetched.map_ok(of_range).boxed()
    }

    /// Looks at the footer of one chunk. `None` when the walk is over.
    async fn step(
        self: &Arc<Self>,
        range: ChunkRange,
        position: Option<LogPosition>,
    ) -> Result<Step, ReadError> {
        let Some(position) = position else { return Ok(None) };
        let chunk = range.log.chunk_id(position);
        let footer = self.footer(chunk, range.trace.as_ref()).await?;
        let of = (range.stream, range.streamlet);
        let over = footer
            .entries
            .iter()
            .any(|entry| is_of(&entry.header, of) && entry.header.end_seq() >= range.end);
        let pieces = plan(chunk, &footer, &range);
        let next = if over { None } else { range.log.after(position) };
        Ok(Some((pieces, (range, next))))
    }

    async fn footer(
        self: &Arc<Self>,
        chunk: ChunkId,
        trace: Option<&Trace>,
    ) -> Result<Arc<Footer>, ReadError> {
        if let Some(footer) = self.footers.get(&chunk).await {
            self.stats.footer_hits.inc();
            return Ok(footer);
        }
        self.stats.footer_misses.inc();
        let mut span = trace.map(|trace| span("footer", trace, chunk));
        let class = self.class(chunk)?;
        let (footer, origin) = apart(self.clone().missing_footer(chunk, class).boxed()).await?;
        if let Some(span) = &mut span {
            span.say(FROM, origin.as_str());
        }
        Ok(footer)
    }

    /// The frames of the piece. If it is being fetched already, waits for that. A failure is not cached.
    async fn fetch(self: Arc<Self>, piece: Piece) -> Result<Arc<[Frame]>, ReadError> {
        let trace = piece.trace.as_ref();
        let mut span = trace.map(|trace| span("chunk", trace, piece.chunk));
        let mut came_from = |from| {
            if let Some(span) = &mut span {
                span.say(FROM, from);
            }
        };
        if let Some(kept) = self.pieces.get(&piece.key()).await {
            came_from("memory");
            self.stats.hits.inc();
            self.stats.hit_bytes.inc_by(kept.bytes);
            return Ok(kept.frames);
        }
        self.stats.misses.inc();
        let class = self.class(piece.chunk)?;
        let (fetched, origin) = apart(self.missing_piece(piece, class).boxed()).await?;
        came_from(origin.as_str());
        Ok(fetched.frames)
    }

    fn class(&self, chunk: ChunkId) -> Result<StorageClass, millrace_wal::ReadError> {
        Ok(self.wals.class(chunk.channel)?)
    }

    fn wal(&self, chunk: ChunkId, class: StorageClass) -> Result<Wal, millrace_wal::ReadError> {
        let missing = match class {
            StorageClass::Standard => NoWal::NoStandard(chunk.channel),
            StorageClass::Express => NoWal::NoExpress(chunk.channel),
        };
        Ok(self.wals.of_class(class).ok_or(missing)?)
    }

    /// The footer from memory or from a store, read once for all who wait. A seal is no footer and is not kept: the
    /// other stores may have the chunk.
    async fn stored_footer(&self, chunk: ChunkId, class: StorageClass) -> Result<Arc<Footer>, ReadError> {
        let download = self.download_footer(chunk, class).boxed();
        let footer = self.footers.try_get_with(chunk, download).await;
        footer.map_err(Arc::unwrap_or_clone)
    }

    async fn download_footer(&self, chunk: ChunkId, class: StorageClass) -> Result<Arc<Footer>, ReadError> {
        let wal = self.wal(chunk, class)?;
        let footer = (|| wal.footer(chunk))
            .retry(RETRIES)
            .sleep(tokio::time::sleep)
            .when(millrace_wal::ReadError::retryable)
            .await?
            .ok_or(ReadError::Missing(chunk))?;
        self.stats.downloads.inc();
        Ok(footer)
    }

    /// The piece from memory or from a store, read once for all who wait.
    async fn stored_piece(&self, piece: &Piece, class: StorageClass) -> Result<Fetched, ReadError> {
        let download = self.download_piece(piece, class).boxed();
        let fetched = self.pieces.try_get_with(piece.key(), download).await;
        fetched.map_err(Arc::unwrap_or_clone)
    }

    async fn download_piece(&self, piece: &Piece, class: StorageClass) -> Result<Fetched, ReadError> {
        let entries = &piece.footer.entries[piece.entries.clone()];
        let wal = self.wal(piece.chunk, class)?;
        let mut frames = (|| wal.frames(piece.chunk, entries))
            .retry(RETRIES)
            .sleep(tokio::time::sleep)
            .when(millrace_wal::ReadError::retryable)
            .await?;
        frames.retain(|frame| is_of(&frame.header, piece.of));
        self.stats.downloads.inc();
        Ok(Fetched {
            frames: frames.into(),
            bytes: piece.end - piece.start,
        })
    }
}

/// Runs a fetch in a task of its own, so that it goes on while this reader is busy: others may wait for it.
async fn apart<T: Send + 'static>(fetch: BoxFuture<'static, Result<T, ReadError>>) -> Result<T, ReadError> {
    let done = joined(AbortOnDropHandle::new(tokio::spawn(fetch))).await;
    done.unwrap_or_else(|| Err(millrace_wal::ReadError::Retry("shutting down".into()).into()))
}

/// A read of the chunk that begins now.
fn span(name: &'static str, trace: &Trace, chunk: ChunkId) -> Box<Span> {
    let mut span = trace.part(name);
    span.say(KEY, chunk.key());
    span
}

impl Piece {
    fn key(&self) -> PieceKey {
        PieceKey {
            chunk: self.chunk,
            of: self.of,
            start: self.start,
        }
    }
}

impl Part for Piece {
    fn weight(&self) -> u32 {
        1
    }

    fn bytes(&self) -> u64 {
        self.end - self.start
    }
}

/// The pieces of one chunk, and where the walk goes on.
type Step = Option<(Vec<Piece>, (ChunkRange, Option<LogPosition>))>;

impl ChunkRange {
    /// Whether the frame holds records of the range.
    fn wants(&self, header: &FrameHeader) -> bool {
        let end = header.end_seq();
        if !is_of(header, (self.stream, self.streamlet)) {
            return false;
        }
        let sought = match self.seek {
            Seek::SeqNum(seq_num) => end > seq_num,
            Seek::Timestamp(timestamp) => header.last_timestamp >= timestamp,
        };
        sought && end > self.floor && header.first_seq < self.end
    }
}

/// The pieces that hold something wanted. Where pieces begin and end does not depend on the range.
fn plan(chunk: ChunkId, footer: &Arc<Footer>, range: &ChunkRange) -> Vec<Piece> {
    let mut pieces = pieces_of(
        chunk,
        footer,
        (range.stream, range.streamlet),
        range.trace.as_ref(),
    );
    let holds_wanted = |piece: &Piece| {
        let entries = &footer.entries[piece.entries.clone()];
        entries.iter().any(|entry| range.wants(&entry.header))
    };
    pieces.retain(holds_wanted);
    pieces
}

/// Groups the stream's entries into pieces, over small gaps of other streams' frames.
fn pieces_of(
    chunk: ChunkId,
    footer: &Arc<Footer>,
    of: (StreamId, StreamletId),
    trace: Option<&Trace>,
) -> Vec<Piece> {
    let mut pieces: Vec<Piece> = Vec::new();
    let entries = footer.entries.iter().enumerate();
    for (index, entry) in entries.filter(|(_, entry)| is_of(&entry.header, of)) {
        match pieces.last_mut() {
            Some(piece)
                if entry.offset <= piece.end + GAP_BYTES && entry.end() <= piece.start + PIECE_BYTES =>
            {
                piece.entries.end = index + 1;
                piece.end = entry.end();
            }
            _ => pieces.push(Piece {
                chunk,
                footer: footer.clone(),
                entries: index..index + 1,
                start: entry.offset,
                end: entry.end(),
                of,
                trace: trace.cloned(),
            }),
        }
    }
    pieces
}

fn is_of(header: &FrameHeader, (stream, streamlet): (StreamId, StreamletId)) -> bool {
    header.kind == FrameKind::Records && header.stream == stream && header.streamlet == streamlet
}

#[cfg(test)]
mod tests;
