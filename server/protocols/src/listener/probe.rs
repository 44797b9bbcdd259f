//! Finds out whether an HTTP/1.1 reader that has closed its side still reads.
//!
//! Only a write tells: a client that is gone resets the connection, and the next write fails. A session at the tail
//! writes rarely, so server-sent events get a few comments.
//!
//! S2S has nothing to write: clients take an empty batch for "caught up". A session that would never end is broken off
//! when it falls silent. A bounded one goes on until it ends or a heartbeat fails.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Uri, header};
use millrace_server_base::rpc::output::Broken;
use tokio::time::{Sleep, sleep};

use crate::web::media;

/// Before the first comment. Each further pause is twice as long, to allow for the round trip of the reset.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const COMMENTS_MAX: u32 = 5;
const COMMENT: &[u8] = b":\n";
/// An endless S2S session that is silent for so long is taken to wait at the tail.
const S2S_SILENCE: Duration = Duration::from_secs(2);

/// Belongs to the response of one read session.
pub(super) struct Probe {
    has_closed: Arc<AtomicBool>,
    /// How many comments were sent; `None` for S2S.
    comments: Option<u32>,
    pause: Option<Pin<Box<Sleep>>>,
    /// A forwarded event arrives in pieces, and a comment must not fall into one of its lines.
    is_in_line: bool,
}

impl Probe {
    /// For the response with these headers to a read at `uri`, if it needs one.
    pub(super) fn of(uri: &Uri, response: &HeaderMap, has_closed: Arc<AtomicBool>) -> Option<Self> {
        // This body is a stream's content, whatever its type.
        if response.contains_key("stream-next-offset") {
            return None;
        }
        let comments = match response.get(header::CONTENT_TYPE)?.to_str().ok()? {
            media::EVENT_STREAM => Some(0),
            media::S2S if is_endless(uri) => None,
            _ => return None,
        };
        Some(Self {
            has_closed,
            comments,
            pause: None,
            is_in_line: false,
        })
    }

    /// The session has written something that ends with this byte.
    pub(super) fn restart(&mut self, last: Option<u8>) {
        self.is_in_line = last.map_or(self.is_in_line, |it| it != b'\n' && self.comments.is_some());
        self.pause = None;
    }

    /// What to write next, or the error that ends the response. Call it while the session has nothing to write.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Broken>> {
        if self.comments == Some(COMMENTS_MAX) || self.is_in_line || !self.has_closed.load(Ordering::Relaxed)
        {
            return Poll::Pending;
        }
        let time = self
            .comments
            .map_or(S2S_SILENCE, |sent| FIRST_PAUSE * 2_u32.pow(sent));
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(time)));
        ready!(pause.as_mut().poll(cx));
        self.pause = None;
        let Some(sent) = &mut self.comments else {
            return Poll::Ready(Err(Broken));
        };
        *sent += 1;
        Poll::Ready(Ok(Bytes::from_static(COMMENT)))
    }
}

fn is_endless(uri: &Uri) -> bool {
    let pairs = uri.query().unwrap_or_default().split('&');
    let mut names = pairs.filter_map(|pair| Some(pair.split_once('=')?.0));
    !names.any(|name| matches!(name, "count" | "bytes" | "until" | "wait"))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_comment_follows_only_the_end_of_a_line() {
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, media::EVENT_STREAM.try_into().unwrap())]);
        let mut probe = Probe::of(&Uri::default(), &headers, Arc::new(AtomicBool::new(true))).unwrap();
        for (last, comments) in [(Some(b'x'), false), (None, false), (Some(b'\n'), true)] {
            probe.restart(last);
            let next = timeout(S2S_SILENCE, poll_fn(|cx| probe.poll(cx))).await;
            assert_eq!(next.is_ok(), comments);
        }
    }
}
