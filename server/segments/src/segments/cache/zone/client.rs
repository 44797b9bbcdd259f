//! Asks one node of the availability zone for pages.
//!
//! ```text
//!  request ─► Accepted or Busy, at once, with the node's load ─► the pages in pieces, or why there are none
//! ```

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::Full;
use millrace_api::id::NodeId;
use millrace_api::segment::SegmentObjectId;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::CachePeers;
use super::asked::Asked;
use super::members::Member;
use super::pb::{self, missing::Why, pages_reply::Reply};
use crate::rpc::calls;
use crate::rpc::framing::framed;
use crate::rpc::messages::Messages;
use crate::segments::cache::{PageError, page_range};

const PAGES: &str = "http://millrace.cache/millrace.cache.v1.Cache/Pages";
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
    /// The pages do not exist.
    None(PageError),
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
}

type Replies = Messages<Body, pb::PagesReply>;

/// The node's answer. Its load is noted as soon as it is known.
pub(super) async fn ask(
    cache_peers: &dyn CachePeers,
    (node, member): (NodeId, &Member),
    asked: &Asked,
) -> Result<PeerPages, Unanswered> {
    let begun = timeout(FIRST_ANSWER_TIMEOUT, async {
        let mut replies = open(cache_peers, node, asked).await.map_err(Unanswered::Lost)?;
        let first = next(&mut replies).await?;
        Ok((first, replies))
    });
    let (first, replies) = begun
        .await
        .map_err(|_| Unanswered::Late(FIRST_ANSWER_TIMEOUT))??;
    match first {
        Reply::Accepted(accepted) => member.report(u64::from(accepted.under_way)),
        Reply::Busy(busy) => {
            member.report(u64::from(busy.under_way));
            return Ok(PeerPages::Busy);
        }
        _ => {
            return Err(Unanswered::Malformed(
                "response does not start with an acceptance",
            ));
        }
    }
    let pages = collect(replies, asked.object, asked.object_len, asked.pages.clone());
    timeout(PAGES_TIMEOUT, pages)
        .await
        .map_err(|_| Unanswered::Late(PAGES_TIMEOUT))?
}

async fn open(cache_peers: &dyn CachePeers, node: NodeId, asked: &Asked) -> Result<Replies, Status> {
    let message = framed(&asked.to_message());
    let request = calls::request(PAGES, Body::new(Full::new(message)));
    calls::answers(cache_peers.call(node, request).await?)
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

async fn collect(
    mut replies: Replies,
    object: SegmentObjectId,
    object_len: u64,
    pages: Range<u32>,
) -> Result<PeerPages, Unanswered> {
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
                    Reply::Missing(missing) => return why(missing, object),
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

fn why(missing: pb::Missing, object: SegmentObjectId) -> Result<PeerPages, Unanswered> {
    match missing.why {
        Some(Why::NotKept(_)) => Ok(PeerPages::NotKept),
        Some(Why::Gone(_)) => Ok(PeerPages::None(PageError::Gone(object))),
        Some(Why::Short(end)) => Ok(PeerPages::None(PageError::Short { object, end })),
        Some(Why::Failed(why)) => Err(Unanswered::Failed(why)),
        None => Err(Unanswered::Malformed(
            "unknown failure reason, possibly from a newer release",
        )),
    }
}
