//! The owner's right to answer from its own copy of the metadata.
//!
//! A request that shows that no successor existed when it was sent grants [`LEASE`] from that moment. The lease must be
//! unexpired on both the boot clock and the wall clock, because either can miss the time for which a virtual machine was
//! paused.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::LEASE;

/// The clocks that measure a lease.
pub trait Clock: Send + Sync {
    /// Time since the machine started, including suspension.
    fn boot(&self) -> Duration;
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
}

/// The lease on a metadata log in a store. While it is valid, no other process serves from that log. Clones share it.
#[derive(Clone)]
pub struct StoreLease(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    held: Mutex<Held>,
    renewed: Notify,
}

#[derive(Debug, Clone, Copy)]
enum Held {
    NotYet,
    Since(Reading),
    Ended,
}

/// One moment on both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    boot: Duration,
    wall: Duration,
}

impl StoreLease {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Shared {
            clock,
            held: Mutex::new(Held::NotYet),
            renewed: Notify::new(),
        }))
    }

    /// Whether this process may answer now. Never again once it is superseded, has failed or is stopping.
    pub fn is_valid(&self) -> bool {
        if planted(Bug::BucketReadsWithoutLease) {
            return true;
        }
        let held = *self.0.held.lock();
        let Held::Since(since) = held else {
            return false;
        };
        let now = self.now();
        now.boot < since.boot + LEASE && now.wall < since.wall + LEASE
    }

    /// Resolves when the lease is valid, which may be never. Cancel safe.
    pub async fn valid(&self) {
        loop {
            let mut renewed = std::pin::pin!(self.0.renewed.notified());
            renewed.as_mut().enable();
            if self.is_valid() {
                return;
            }
            renewed.await;
        }
    }

    /// Call this before sending a request that may renew the lease.
    pub(super) fn now(&self) -> Reading {
        Reading {
            boot: self.0.clock.boot(),
            wall: Duration::from_millis(self.0.clock.now_ms()),
        }
    }

    /// No successor existed at `sent`.
    pub(super) fn renew(&self, sent: Reading) {
        let mut held = self.0.held.lock();
        match *held {
            Held::Ended => return,
            Held::Since(since) if since.boot > sent.boot => return,
            Held::NotYet | Held::Since(_) => *held = Held::Since(sent),
        }
        drop(held);
        self.0.renewed.notify_waiters();
    }

    /// Gives the lease up permanently.
    pub(crate) fn end(&self) {
        *self.0.held.lock() = Held::Ended;
    }
}

impl std::fmt::Debug for StoreLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let held = *self.0.held.lock();
        f.debug_tuple("StoreLease").field(&held).finish()
    }
}
