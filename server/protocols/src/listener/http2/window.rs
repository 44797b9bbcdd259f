//! Narrows the stream windows of a connection whose requests are about to wait for memory.
//!
//! Requests that wait do not read their bodies. With wide windows, their bytes would fill the connection, ahead of the
//! rest of those requests that have memory. These could not finish, so no memory would become free.
//!
//! Bytes that are on their way by then arrive all the same. So with little memory the connection window is small, too,
//! and grows only by what waiting requests have left unread.

use std::time::Duration;

use h2::server::Connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::CONNECTION_WINDOW;
use super::backlog::Outgoing;
use super::request::Bodies;

/// The most that all streams of a connection may send ahead while memory is short.
const NARROWED_BYTES_MAX: u32 = 4 * 1024 * 1024;
/// Windows are restored when memory has not been short for so long.
const NARROWED_FOR: Duration = Duration::from_secs(15);

pub(super) struct Windows {
    /// The stream window.
    usual: u32,
    /// The connection window without unread bytes, and as it is now.
    in_flight: u32,
    connection: u32,
    /// What the client was told last.
    told: u32,
    /// Set while it has to be narrower, and until when.
    narrowed: Option<(u32, Instant)>,
}

impl Windows {
    pub fn new(usual: u32, in_flight: u32) -> Self {
        Self {
            usual,
            in_flight,
            connection: in_flight,
            told: usual,
            narrowed: None,
        }
    }

    /// Returns whether the connection has something new to send.
    pub fn adjust<T: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<T, Outgoing>,
        bodies: &Bodies,
    ) -> bool {
        if bodies.take_shortage() {
            let each = self.in_flight.min(NARROWED_BYTES_MAX) / bodies.count().next_power_of_two() as u32;
            self.narrowed = Some((each.min(self.usual), Instant::now() + NARROWED_FOR));
        }
        self.narrowed.take_if(|(_, until)| *until <= Instant::now());
        let wanted = self.narrowed.map_or(self.usual, |(window, _)| window);
        // It fails until the client has confirmed the last change.
        let is_changed = wanted != self.told && connection.set_initial_window_size(wanted).is_ok();
        if is_changed {
            self.told = wanted;
        }
        self.follow_unread(connection, bodies) || is_changed
    }

    fn follow_unread<T: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<T, Outgoing>,
        bodies: &Bodies,
    ) -> bool {
        let step = self.in_flight / 4;
        let unread = bodies.unread().min(CONNECTION_WINDOW as usize) as u32;
        let wanted = CONNECTION_WINDOW.min(self.in_flight + unread / step * step);
        let is_changed = std::mem::replace(&mut self.connection, wanted) != wanted;
        if is_changed {
            connection.set_target_window_size(wanted);
        }
        is_changed
    }
}
