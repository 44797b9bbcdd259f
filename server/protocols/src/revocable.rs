//! Ends a session when its token is revoked or expires, or when a session without one meets authentication being
//! turned on, even if the client does not read.
//!
//! A session runs only while its response body is polled, so one whose client has stopped reading would keep its place in
//! the session limits. A task therefore runs it to its end. The client gets the rest when it reads again: all
//! acknowledgements, and the error.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Body as _, Frame};
use millrace_server_base::rpc::output::Broken;
use millrace_server_service::access::{Access, Permission};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// A session whose client reads has ended by itself after this.
const HEAD_START: Duration = Duration::from_millis(200);
/// A session that has more left to say is broken off. Acknowledgements are far smaller, so this concerns only reads.
const REST_BYTES_MAX: usize = 2 * 1024 * 1024;

type Item = Result<Frame<Bytes>, axum::Error>;

/// Wraps the response of a session of this caller.
pub(crate) fn revocable(caller: &Access, response: Response) -> Response {
    let ending = caller.ending(Permission::Token);
    if ending.is_never() {
        return response;
    }
    response.map(|body| finished_after(ending, body))
}

fn finished_after(ending: impl Future<Output: Send> + Send + 'static, body: Body) -> Body {
    let state = Arc::new(Mutex::new(State {
        session: Some(body),
        is_finishing: false,
        rest: VecDeque::new(),
        rest_bytes: 0,
        reader: Waker::noop().clone(),
    }));
    let watched = Arc::downgrade(&state);
    let finisher = tokio::spawn(async move {
        ending.await;
        // Boxed, so that the many sessions with a valid token have no room for it.
        Box::pin(finish(watched)).await;
    });
    Body::new(Revocable {
        state,
        _finisher: AbortOnDropHandle::new(finisher),
    })
}

async fn finish(state: Weak<Mutex<State>>) {
    tokio::time::sleep(HEAD_START).await;
    poll_fn(|cx| match state.upgrade() {
        Some(state) => state.lock().poll_finish(cx),
        None => Poll::Ready(()),
    })
    .await;
}

struct Revocable {
    state: Arc<Mutex<State>>,
    _finisher: AbortOnDropHandle<()>,
}

struct State {
    /// `None` once it has ended.
    session: Option<Body>,
    /// The task polls the session, and the connection reads `rest`.
    is_finishing: bool,
    rest: VecDeque<Item>,
    rest_bytes: usize,
    reader: Waker,
}

impl State {
    fn poll_session(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let Some(session) = &mut self.session else {
            return Poll::Ready(None);
        };
        let item = ready!(Pin::new(session).poll_frame(cx));
        if !matches!(item, Some(Ok(_))) {
            self.session = None;
        }
        Poll::Ready(item)
    }

    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.is_finishing = true;
        while let Some(item) = ready!(self.poll_session(cx)) {
            let data = item.as_ref().ok().and_then(Frame::data_ref);
            self.rest_bytes += data.map_or(0, Bytes::len);
            if self.rest_bytes > REST_BYTES_MAX {
                self.session = None;
                self.rest = VecDeque::from([Err(axum::Error::new(Broken))]);
                break;
            }
            self.rest.push_back(item);
            self.reader.wake_by_ref();
        }
        self.reader.wake_by_ref();
        Poll::Ready(())
    }
}

impl http_body::Body for Revocable {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let mut state = self.state.lock();
        state.reader.clone_from(cx.waker());
        if !state.is_finishing {
            return state.poll_session(cx);
        }
        match state.rest.pop_front() {
            None if state.session.is_some() => Poll::Pending,
            item => Poll::Ready(item),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use millrace_server_base::rpc::output::written_by;
    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;

    /// A session of so many chunks whose token has ended, and what resolves when the session is gone.
    fn revoked(chunks: usize, chunk: &'static [u8]) -> (Body, oneshot::Receiver<()>) {
        let (place, freed) = oneshot::channel();
        let session = written_by(move |output| async move {
            let _place = place;
            for _ in 0..chunks {
                output.send(Bytes::from_static(chunk)).await?;
                sleep(Duration::from_millis(10)).await;
            }
            Ok::<(), Broken>(())
        });
        (finished_after(async {}, session), freed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_ends_without_its_reader_who_gets_the_rest_later() {
        let (body, freed) = revoked(100, b"ack");
        freed.await.unwrap_err();
        assert_eq!(body.collect().await.unwrap().to_bytes(), "ack".repeat(100));
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_waits_misses_nothing() {
        let (body, _freed) = revoked(100, b"ack");
        assert_eq!(body.collect().await.unwrap().to_bytes(), "ack".repeat(100));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_rest_is_not_kept() {
        static CHUNK: [u8; 64 * 1024] = [0; 64 * 1024];
        let (body, freed) = revoked(usize::MAX, &CHUNK);
        freed.await.unwrap_err();
        assert!(body.collect().await.is_err());
    }
}
