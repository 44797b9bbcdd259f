//! Gives pages and parts of chunks to other nodes of the availability zone.
//!
//! `millrace.cache.v1.Cache` is served without generated code, like the service of `millrace_server_channel::peer`: pages are sent from
//! the memory that they are in.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use bytes::{Bytes, BytesMut};
use millrace_server_base::rpc::framing::{HEAD_LEN, field_len, framed, put_field_head, put_head};
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_base::rpc::reply::{self, Refusal};
use tonic::Status;

use super::Zone;
use super::asked::Asked;
use super::chunks::{ChunkAsked, ChunkSource};
use super::pb::{self, missing::Why, pages_reply::Reply};
use super::turns::Turns;
use crate::cache::{CacheStats, PageCache, PageError, PageKey};

/// Requests for pages that a node answers at a time. Each holds up to 4 MiB.
const ANSWERING_MAX: usize = 32;
/// Requests for chunks that are answered for each of those. Each holds about 1 MiB.
const CHUNKS_PER_PAGES: usize = 2;
const REQUEST_LEN_MAX: usize = 4 * 1024;
/// Bytes of a page that one message has.
const PIECE_BYTES: usize = 256 * 1024;
/// The field number of `piece` in `cache.proto`.
const REPLY_PIECE: u32 = 3;

/// The service. It refuses requests before [`serve`](Self::serve) and after [`close`](Self::close). Connections may
/// outlive that, but keep nothing of the node alive. Clones share it.
#[derive(Clone)]
pub struct CacheService {
    served: Arc<ArcSwapOption<Served>>,
    answering_pages: Turns,
    answering_chunks: Turns,
}

#[derive(Clone)]
struct Served {
    zone: Arc<Zone>,
    chunks: Arc<dyn ChunkSource>,
    /// Empty on a member of the cluster.
    cell: Bytes,
}

impl Default for CacheService {
    fn default() -> Self {
        Self::new(ANSWERING_MAX)
    }
}

impl CacheService {
    /// Answers so many requests for pages at a time.
    pub fn new(answering_max: usize) -> Self {
        Self {
            served: Arc::default(),
            answering_pages: Turns::new(answering_max),
            answering_chunks: Turns::new(CHUNKS_PER_PAGES * answering_max),
        }
    }

    pub fn router(self) -> Router {
        Router::new()
            .route("/millrace.cache.v1.Cache/Pages", any(pages))
            .route("/millrace.cache.v1.Cache/Chunk", any(chunk))
            .with_state(self)
    }

    /// Answers from these from now on. A dedicated cache names the `cell` that its stores belong to.
    pub fn serve(&self, pages: &PageCache, chunks: Arc<dyn ChunkSource>, cell: Option<u128>) {
        let cell = cell.map_or_else(Bytes::new, |cell| Bytes::copy_from_slice(&cell.to_be_bytes()));
        let served = pages.zone.clone().map(|zone| Served { zone, chunks, cell });
        self.served.store(served.map(Arc::new));
    }

    pub fn close(&self) {
        self.served.store(None);
    }

    fn served(&self) -> Result<Served, Status> {
        let served = self.served.load_full().map(Arc::unwrap_or_clone);
        served.ok_or_else(|| Status::unavailable("this node is starting or stopping"))
    }
}

async fn pages(State(service): State<CacheService>, request: Request) -> Result<Response, Refusal> {
    let asked: pb::PagesRequest = Incoming::new(request, REQUEST_LEN_MAX)?.only().await?;
    let asked = Asked::from_message(asked).map_err(|why| Status::invalid_argument(why.to_string()))?;
    let Served { zone, cell, .. } = service.served()?;
    let here = zone.asking.here();
    let working = here.begin();
    let under_way = u32::try_from(here.under_way()).unwrap_or(u32::MAX);
    let Some(queued) = service.answering_pages.queue() else {
        return Ok(reply::message(&message(busy(&zone.stats, under_way))));
    };
    Ok(reply::stream(move |output| async move {
        let _working = working;
        send(&output, Reply::Accepted(pb::Accepted { under_way, cell })).await?;
        // Whoever asks for kept pages holds a turn of its own. Two nodes must not wait for each other's.
        match queued.turn(!asked.kept_only).await {
            Some(_turn) => answer(zone, asked, output).await?,
            None => send(&output, busy(&zone.stats, under_way)).await?,
        }
        Ok(Ok(()))
    }))
}

async fn chunk(State(service): State<CacheService>, request: Request) -> Result<Response, Refusal> {
    let asked: pb::ChunkRequest = Incoming::new(request, REQUEST_LEN_MAX)?.only().await?;
    let asked = ChunkAsked::from_message(asked);
    let asked = asked.ok_or_else(|| Status::invalid_argument("malformed chunk request"))?;
    let Served { zone, chunks, cell } = service.served()?;
    let stats = zone.stats.clone();
    let Some(queued) = service.answering_chunks.queue() else {
        return Ok(reply::message(&message(busy(&stats, 0))));
    };
    Ok(reply::stream(move |output| async move {
        send(&output, Reply::Accepted(pb::Accepted { under_way: 0, cell })).await?;
        let Some(_turn) = queued.turn(true).await else {
            send(&output, busy(&stats, 0)).await?;
            return Ok(Ok(()));
        };
        let found = chunks.part(asked).await;
        match found {
            Ok(Some(bytes)) => {
                send(&output, Reply::Length(bytes.len() as u64)).await?;
                send_bytes(&output, bytes).await?;
            }
            Ok(None) => send(&output, missing(Why::Gone(true))).await?,
            Err(why) => send(&output, missing(Why::Failed(why))).await?,
        }
        Ok(Ok(()))
    }))
}

fn busy(stats: &CacheStats, under_way: u32) -> Reply {
    stats.zone_refused.inc();
    Reply::Busy(pb::Busy { under_way })
}

async fn answer(zone: Arc<Zone>, asked: Asked, output: Output) -> Result<(), Broken> {
    let found = find(&zone, &asked).await;
    let stats = zone.stats.clone();
    // A slow transfer does not keep the node alive.
    drop(zone);
    let pages = match found {
        Ok(Some(pages)) => pages,
        Ok(None) => return send(&output, missing(Why::NotKept(true))).await,
        Err(error) => return send(&output, missing(why(error))).await,
    };
    for page in pages {
        stats.zone_served.inc();
        stats.zone_served_bytes.inc_by(page.len() as u64);
        send_bytes(&output, page).await?;
    }
    Ok(())
}

async fn send_bytes(output: &Output, mut bytes: Bytes) -> Result<(), Broken> {
    while !bytes.is_empty() {
        let piece = bytes.split_to(bytes.len().min(PIECE_BYTES));
        output.send(piece_head(piece.len())).await?;
        output.send(piece).await?;
    }
    Ok(())
}

/// The pages; `None` if only kept ones are wanted and some are missing.
async fn find(zone: &Zone, asked: &Asked) -> Result<Option<Vec<Bytes>>, PageError> {
    let Asked {
        object,
        object_len,
        pages,
        kept_only,
        bad,
    } = asked;
    for (page, hash) in bad {
        let key = PageKey {
            object: *object,
            page: *page,
        };
        zone.drop_copy(key, *hash).await;
    }
    let mut found = Vec::with_capacity(pages.len());
    for page in pages.clone() {
        found.push(zone.kept.get(*object, *object_len, page).await);
    }
    if *kept_only {
        return Ok(found.into_iter().collect());
    }
    let missing = |page: &u32| found[(page - pages.start) as usize].is_none();
    let missing: Vec<u32> = pages.clone().filter(missing).collect();
    let (arrived, _) = zone.origin.pages(*object, *object_len, &missing).await?;
    let mut arrived = arrived.into_iter();
    let all = found.into_iter().map(|found| found.or_else(|| arrived.next()));
    Ok(all.collect())
}

fn why(error: PageError) -> Why {
    match error {
        PageError::Gone(_) => Why::Gone(true),
        PageError::Short { end, .. } => Why::Short(end),
        PageError::Store(error) => Why::Failed(error.to_string()),
    }
}

fn missing(why: Why) -> Reply {
    Reply::Missing(pb::Missing { why: Some(why) })
}

fn message(reply: Reply) -> pb::PagesReply {
    pb::PagesReply { reply: Some(reply) }
}

async fn send(output: &Output, reply: Reply) -> Result<(), Broken> {
    output.send(framed(&message(reply))).await
}

/// The start of a message with a piece, up to the piece itself.
fn piece_head(piece_len: usize) -> Bytes {
    let len = field_len(REPLY_PIECE, piece_len);
    let mut head = BytesMut::with_capacity(HEAD_LEN + len - piece_len);
    put_head(len, &mut head);
    put_field_head(REPLY_PIECE, piece_len, &mut head);
    head.freeze()
}
