//! Narrows the stream windows of a connection whose requests are about to wait for memory.
//!
//! Requests that wait do not read their bodies. With wide windows, their bytes would fill the connection, ahead of the
//! rest of those requests that have memory. These could not finish, so no memory would become free.

use std::time::Duration;

use h2::server::Connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::backlog::Outgoing;
use super::request::Bodies;

/// What all streams of a connection may send ahead while memory is short: half of what a client may leave unread on a node
/// with 256 MiB.
const NARROWED_BYTES: u32 = 4 * 1024 * 1024;
/// Windows are restored when memory has not been short for so long.
const NARROWED_FOR: Duration = Duration::from_secs(15);

pub(super) struct StreamWindow {
    usual: u32,
    /// What the client was told last.
    told: u32,
    /// Bytes that the connection had read at the last look.
    read: usize,
    /// Set while it has to be narrower, and until when.
    narrowed: Option<(u32, Instant)>,
}

impl StreamWindow {
    pub fn new(usual: u32) -> Self {
        Self {
            usual,
            told: usual,
            read: 0,
            narrowed: None,
        }
    }

    /// Returns whether the connection has something new to send. It has `read` so many bytes so far.
    pub fn adjust<T: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<T, Outgoing>,
        bodies: &Bodies,
        read: usize,
    ) -> bool {
        if bodies.take_shortage() {
            let each = NARROWED_BYTES / bodies.count().next_power_of_two() as u32;
            self.narrowed = Some((each.min(self.usual), Instant::now() + NARROWED_FOR));
        }
        self.narrowed.take_if(|(_, until)| *until <= Instant::now());
        // The client's confirmation may have come. This wakes the connection, so it must not happen at every poll.
        if std::mem::replace(&mut self.read, read) != read && self.told < self.usual {
            bodies.send_window_updates();
        }
        let wanted = self.narrowed.map_or(self.usual, |(window, _)| window);
        // It fails until the client has confirmed the last change.
        let is_changed = wanted != self.told && connection.set_initial_window_size(wanted).is_ok();
        if is_changed {
            self.told = wanted;
        }
        is_changed
    }
}
