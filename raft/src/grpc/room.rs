//! Bounds the connections of a port for peers.
//!
//! A peer makes its first call as soon as it has connected. A connection without one is closed after a deadline, and
//! sooner if the port is full, so that silent connections cannot keep peers out.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

/// Time for the TLS and HTTP/2 handshakes and the first call together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same while the port is full.
const HANDSHAKE_TIMEOUT_WHEN_FULL: Duration = Duration::from_secs(1);

pub struct Room {
    permits: Arc<Semaphore>,
    is_full: watch::Sender<bool>,
}

/// A connection counts until this is dropped.
pub struct Place {
    _permit: OwnedSemaphorePermit,
    accepted: Instant,
    is_full: watch::Receiver<bool>,
}

impl Room {
    pub fn new(connections_max: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(connections_max)),
            is_full: watch::Sender::new(false),
        }
    }

    /// Waits until one more connection may be accepted.
    pub async fn permit(&self) -> OwnedSemaphorePermit {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            self.is_full.send_if_modified(std::mem::take);
            return permit;
        }
        self.is_full.send_replace(true);
        let permit = self.permits.clone().acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }

    /// For a connection that was accepted just now.
    pub fn place(&self, permit: OwnedSemaphorePermit) -> Place {
        Place {
            _permit: permit,
            accepted: Instant::now(),
            is_full: self.is_full.subscribe(),
        }
    }
}

impl Place {
    /// Resolves when the connection should have made its first call. Cancel safe.
    pub async fn overdue(&mut self) {
        sleep_until(self.accepted + HANDSHAKE_TIMEOUT_WHEN_FULL).await;
        let full = self.is_full.wait_for(|is_full| *is_full);
        // The result does not matter: the port is full or closed, or the time is over.
        let _ = timeout_at(self.accepted + HANDSHAKE_TIMEOUT, full).await;
    }
}
