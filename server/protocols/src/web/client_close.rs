//! Tells a live read or a held request that its HTTP/1 client has closed its side, and so has probably left.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

/// An extension of the request.
#[derive(Clone)]
pub(crate) struct ClientClose(pub Arc<AtomicBool>);

impl ClientClose {
    /// Needs no waker, because the task that runs the handler sets the flag and then wakes itself.
    pub async fn wait(&self) {
        poll_fn(|_| {
            if self.0.load(Ordering::Relaxed) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}
