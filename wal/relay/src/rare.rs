//! Waits for something rare in a task that runs often.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use futures::task::{ArcWake, waker_ref};

/// Polls the future only when it has asked for that. Each poll of a signal to stop takes locks that all tasks share.
pub fn rare<F: Future + Unpin>(future: F) -> Rare<F> {
    Rare { future, signal: None }
}

/// See [`rare`].
pub struct Rare<F> {
    future: F,
    signal: Option<Arc<Signal>>,
}

struct Signal {
    woken: AtomicBool,
    task: Waker,
}

impl ArcWake for Signal {
    fn wake_by_ref(signal: &Arc<Self>) {
        signal.woken.store(true, Ordering::Release);
        signal.task.wake_by_ref();
    }
}

impl<F: Future + Unpin> Future for Rare<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, signal } = self.get_mut();
        let waits =
            |signal: &Signal| !signal.woken.load(Ordering::Acquire) && signal.task.will_wake(cx.waker());
        if signal.as_deref().is_some_and(waits) {
            return Poll::Pending;
        }
        let signal = signal.insert(Arc::new(Signal {
            woken: AtomicBool::new(false),
            task: cx.waker().clone(),
        }));
        Pin::new(future).poll(&mut Context::from_waker(&waker_ref(signal)))
    }
}
