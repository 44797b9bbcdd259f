//! The body of a forwarded request, and the copy that allows one retry.
//!
//! A node that stops gracefully excludes the requests that cross its GOAWAY. Its successor, or another node, takes them.

use axum::http::Request;
use bytes::Bytes;
use millrace_api::limits::BATCH_METERED_BYTES_MAX;
use millrace_server_service::clusters::Lane;

use crate::intake::{Intake, Unreceived};

/// A longer request is not retried.
const KEPT_BYTES_MAX: usize = 2 * BATCH_METERED_BYTES_MAX;

pub(super) struct Upload {
    pub has_body: bool,
    /// `None` after the end of the body.
    intake: Option<Intake>,
    retry: Option<Box<Retry>>,
    /// The chunks that a retry sends before it goes on with `intake`.
    resent: std::vec::IntoIter<Bytes>,
}

struct Retry {
    lane: Lane,
    head: Request<()>,
    sent: Vec<Bytes>,
    sent_bytes: usize,
}

impl Upload {
    pub fn new(intake: Option<Intake>) -> Self {
        Self {
            has_body: intake.is_some(),
            intake,
            retry: None,
            resent: Default::default(),
        }
    }

    pub fn keep_for_retry(&mut self, lane: Lane, head: Request<()>) {
        let (sent, sent_bytes) = (Vec::new(), 0);
        self.retry = Some(Box::new(Retry {
            lane,
            head,
            sent,
            sent_bytes,
        }));
    }

    /// The next bytes from the client. Cancel safe.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Unreceived> {
        let Some(intake) = &mut self.intake else {
            return Ok(None);
        };
        let chunk = intake.chunk(false).await?;
        self.intake.take_if(|_| chunk.is_none());
        Ok(chunk)
    }

    /// Every chunk must pass through here, unless [`Self::give_up_retry`] is called. It stays in memory, with its leases.
    pub fn keep(&mut self, chunk: Bytes) -> Bytes {
        if let Some(retry) = &mut self.retry {
            retry.sent.push(chunk.clone());
            retry.sent_bytes += chunk.len();
        }
        self.retry.take_if(|it| it.sent_bytes > KEPT_BYTES_MAX);
        chunk
    }

    pub fn give_up_retry(&mut self) {
        self.retry = None;
    }

    /// Where to send which head again, if a retry is possible.
    pub fn begin_retry(&mut self) -> Option<(Lane, Request<()>)> {
        let retry = self.retry.take()?;
        self.resent = retry.sent.into_iter();
        Some((retry.lane, retry.head))
    }

    pub fn next_resent(&mut self) -> Option<Bytes> {
        self.resent.next()
    }
}
