//! The timer with which hyper limits the wait for the head of a request.
//!
//! hyper starts a new sleep for every request. Adding one to the runtime's timer wheel and removing it takes a lock
//! that all threads share, and postponing one takes none. So all sleeps of a connection use the same entry, which
//! works because an HTTP/1 connection waits for one head at a time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;
use tokio::time::Instant;

type Entry = Arc<Mutex<Pin<Box<tokio::time::Sleep>>>>;

/// The timer of one connection.
pub(super) struct HeadTimer(Entry);

impl HeadTimer {
    pub(super) fn new(timeout: Duration) -> Self {
        Self(Arc::new(Mutex::new(Box::pin(tokio::time::sleep(timeout)))))
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(Wait {
            entry: self.0.clone(),
            deadline: Instant::from_std(deadline),
        })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

/// Dropping it leaves the entry in place. If that fires, the connection is polled once for nothing.
struct Wait {
    entry: Entry,
    deadline: Instant,
}

impl Future for Wait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut entry = self.entry.lock();
        if entry.deadline() != self.deadline {
            entry.as_mut().reset(self.deadline);
        }
        entry.as_mut().poll(cx)
    }
}

impl Sleep for Wait {}
