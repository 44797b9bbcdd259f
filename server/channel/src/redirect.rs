//! Tells a session at once that its stream is moving.
//!
//! A session awaits the answers to its inputs in order. Without this signal it would see the refusal of a later input
//! only after the old owner's last chunk, and the new owner could not write beside it.

use std::future::poll_fn;
use std::task::Poll;

use futures::task::AtomicWaker;
use millrace_api::id::ChannelId;
use parking_lot::Mutex;

/// The input with this number was refused, and later ones will be. They belong to another channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redirect {
    pub to: ChannelId,
    pub number: u64,
}

/// Keeps the redirect of the earliest input, for one waiter.
#[derive(Default)]
pub struct RedirectSignal {
    earliest: Mutex<Option<Redirect>>,
    waiter: AtomicWaker,
}

impl RedirectSignal {
    pub fn send(&self, redirect: Redirect) {
        let mut earliest = self.earliest.lock();
        if earliest.is_none_or(|it| redirect.number < it.number) {
            *earliest = Some(redirect);
        }
        drop(earliest);
        self.waiter.wake();
    }

    /// Resolves once there is a redirect, and at once from then on.
    pub fn received(&self) -> impl Future<Output = Redirect> + '_ {
        poll_fn(|context| {
            self.waiter.register(context.waker());
            self.earliest.lock().map_or(Poll::Pending, Poll::Ready)
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_waiter_is_woken_with_the_earliest_input() {
        let signal = RedirectSignal::default();
        let of = |number| Redirect {
            to: ChannelId(2),
            number,
        };
        let send = async {
            tokio::task::yield_now().await;
            for number in [8, 7, 9] {
                signal.send(of(number));
            }
        };
        let (received, ()) = tokio::join!(signal.received(), send);
        assert_eq!(received, of(7));
        assert_eq!(signal.received().now_or_never(), Some(of(7)));
    }
}
