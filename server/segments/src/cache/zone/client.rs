//! Asks one node of the availability zone for pages, or for a part of a chunk.
//!
//! ```text
//!  request ─► Accepted or Busy, at once, with the node's load ─► the bytes in pieces, or why there are none
//! ```
//!
//! An accepted request that waits too long for its turn is answered with Busy after all. An earlier release takes that
//! for a failure, and reads the store.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::Full;
use millrace_api::id::NodeId;
use millrace_server_base::rpc::calls;
use millrace_server_base::rpc::framing::framed;
use millrace_server_base::rpc::messages::Messages;
use millrace_wal::FormatError;
use millrace_wal::format::CHUNK_LEN_MAX;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::CachePeers;
use super::asked::Asked;
use super::chunks::ChunkAsked;
use super::members::Member;
use super::pb::{self, missing::Why, pages_reply::Reply};
use crate::cache::page_range;

const PAGES: &str = "http://millrace.cache/millrace.cache.v1.Cache/Pages";
const CHUNK: &str = "http://millrace.cache/millrace.cache.v1.Cache/Chunk";
/// A node that says nothing for this long is given up. It confirms a request at once, however long the pages take.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_millis(300);
/// All pages have to arrive within this time. That is enough for the node to get them from a store, and less than a
/// reader waits for.
const PAGES_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's answer to a request for pages.
#[derive(Debug)]
pub(super) enum PeerPages {
    Pages(Arc<[Bytes]>),
    /// It does not have all of them in memory.
    NotKept,
    /// It has too much to do.
    Busy,
    /// It says that the object does not exist, or ends before these pages.
    Absent,
}

/// A node's answer to a request for a part of a chunk.
#[derive(Debug)]
pub(super) enum PeerChunk {
    /// Not checked yet.
    Bytes(Bytes),
    Busy,
    Absent,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unanswered {
    #[error("{0}")]
    Lost(Status),
    #[error("timed out after {0:?}")]
    Late(Duration),
    #[error("invalid response: {0}")]
    Malformed(&'static str),
    /// It could not read the store.
    #[error("the node failed to read the store: {0}")]
    Failed(String),
    #[error("its bytes failed verification: {0}")]
    Invalid(FormatError),
    #[error("it reads the store of another cell")]
    OtherCell,
}

type Replies = Messages<Body, pb::PagesReply>;

/// The node's answer. Its load is noted as soon as it is known.
pub(super) async fn ask(
    cache_peers: &dyn CachePeers,
    (node, member): (NodeId, &Member),
    asked: &Asked,
) -> Result<PeerPages, Unanswered> {
    let request = calls::request(PAGES, Body::new(Full::new(framed(&asked.to_message()))));
    let Some(replies) = begin(cache_peers, (node, member), request).await? else {
        return Ok(PeerPages::Busy);
    };
    let pages = collect(replies, asked.object_len, asked.pages.clone());
    timeout(PAGES_TIMEOUT, pages)
        .await
        .map_err(|_| Unanswered::Late(PAGES_TIMEOUT))?
}

pub(super) async fn ask_for_chunk(
    cache_peers: &dyn CachePeers,
    (node, member): (NodeId, &Member),
    asked: ChunkAsked,
) -> Result<PeerChunk, Unanswered> {
    let request = calls::request(CHUNK, Body::new(Full::new(framed(&asked.to_message()))));
    let Some(replies) = begin(cache_peers, (node, member), request).await? else {
        return Ok(PeerChunk::Busy);
    };
    timeout(PAGES_TIMEOUT, collect_chunk(replies))
        .await
        .map_err(|_| Unanswered::Late(PAGES_TIMEOUT))?
}

/// Sends the request, and returns the replies that follow its acceptance; `None` if the node is busy.
async fn begin(
    cache_peers: &dyn CachePeers,
    (node, member): (NodeId, &Member),
    request: http::Request<Body>,
) -> Result<Option<Replies>, Unanswered> {
    let begun = timeout(FIRST_ANSWER_TIMEOUT, async {
        let response = cache_peers.call(node, request).await;
        let mut replies: Replies = response.and_then(calls::answers).map_err(Unanswered::Lost)?;
        let first = next(&mut replies).await?;
        Ok::<_, Unanswered>((first, replies))
    });
    let (first, replies) = begun
        .await
        .map_err(|_| Unanswered::Late(FIRST_ANSWER_TIMEOUT))??;
    match first {
        Reply::Accepted(accepted) => {
            // Checksums cannot tell another cell's object from ours. Members share the cell's metadata and name none.
            let is_ours = |cell: u128| accepted.cell[..] == cell.to_be_bytes();
            if !accepted.cell.is_empty() && !cache_peers.cell().is_some_and(is_ours) {
                return Err(Unanswered::OtherCell);
            }
            member.report(u64::from(accepted.under_way));
            Ok(Some(replies))
        }
        Reply::Busy(busy) => {
            member.report(u64::from(busy.under_way));
            Ok(None)
        }
        _ => Err(Unanswered::Malformed(
            "response does not start with an acceptance",
        )),
    }
}

async fn next(replies: &mut Replies) -> Result<Reply, Unanswered> {
    let message = replies
        .next()
        .await
        .map_err(|malformed| Unanswered::Malformed(malformed.0))?
        .ok_or(Unanswered::Malformed("response is truncated"))?;
    message.reply.ok_or(Unanswered::Malformed(
        "unknown reply type, possibly from a newer release",
    ))
}

async fn collect(mut replies: Replies, object_len: u64, pages: Range<u32>) -> Result<PeerPages, Unanswered> {
    let mut collected = Vec::with_capacity(pages.len());
    let mut piece = Bytes::new();
    for page in pages {
        let range = page_range(page, object_len);
        let page_len = (range.end - range.start) as usize;
        // A page has memory of its own, however it was sent.
        let mut page = BytesMut::with_capacity(page_len);
        while page.len() < page_len {
            if piece.is_empty() {
                match next(&mut replies).await? {
                    Reply::Piece(more) => piece = more,
                    Reply::Missing(missing) => return why(missing),
                    Reply::Busy(_) => return Ok(PeerPages::Busy),
                    _ => return Err(Unanswered::Malformed("duplicate acceptance")),
                }
            }
            let part = piece.split_to(piece.len().min(page_len - page.len()));
            page.extend_from_slice(&part);
        }
        collected.push(page.freeze());
    }
    if piece.is_empty() {
        Ok(PeerPages::Pages(collected.into()))
    } else {
        Err(Unanswered::Malformed("more data than requested"))
    }
}

async fn collect_chunk(mut replies: Replies) -> Result<PeerChunk, Unanswered> {
    let len = match next(&mut replies).await? {
        Reply::Length(len) if len <= CHUNK_LEN_MAX => len as usize,
        Reply::Busy(_) => return Ok(PeerChunk::Busy),
        Reply::Missing(missing) => return why(missing).map(|_| PeerChunk::Absent),
        _ => return Err(Unanswered::Malformed("response has no valid length")),
    };
    let mut bytes = BytesMut::with_capacity(len);
    while bytes.len() < len {
        match next(&mut replies).await? {
            Reply::Piece(piece) if piece.len() <= len - bytes.len() => bytes.extend_from_slice(&piece),
            _ => return Err(Unanswered::Malformed("data does not match the announced length")),
        }
    }
    Ok(PeerChunk::Bytes(bytes.freeze()))
}

fn why(missing: pb::Missing) -> Result<PeerPages, Unanswered> {
    match missing.why {
        Some(Why::NotKept(_)) => Ok(PeerPages::NotKept),
        Some(Why::Gone(_) | Why::Short(_)) => Ok(PeerPages::Absent),
        Some(Why::Failed(why)) => Err(Unanswered::Failed(why)),
        None => Err(Unanswered::Malformed(
            "unknown failure reason, possibly from a newer release",
        )),
    }
}
