//! Finds out whether an HTTP/1.1 reader that has closed its side still reads.
//!
//! Only a write tells: a client that is gone resets the connection, and the next write fails. A session at the tail
//! writes rarely, so it gets a few extra keep-alives, which clients ignore.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use tokio::time::{Sleep, sleep};

use crate::frontend::web::media::{self, ContentType};

/// Before the first probe. Each further pause is twice as long, to allow for the round trip of the reset.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PROBES_MAX: u32 = 5;

/// A comment line.
const SSE_PROBE: &[u8] = b":\n";
/// A frame with an empty batch.
const S2S_PROBE: &[u8] = &[0, 0, 1, 0];
const S2S_LENGTH_BYTES: u8 = 3;

/// Belongs to the response of one read session.
pub(super) struct Probe {
    has_closed: Arc<AtomicBool>,
    /// `None` for server-sent events, which are written whole.
    frames: Option<Frames>,
    sent: u32,
    pause: Option<Pin<Box<Sleep>>>,
}

/// The position in a sequence of S2S frames.
#[derive(Default)]
struct Frames {
    /// Bytes of the current frame's length that have passed. 0 between frames.
    length_bytes: u8,
    /// The length so far, and then what is left of it.
    left: usize,
}

impl Probe {
    /// `None` unless the response with these headers is a session.
    pub(super) fn of(response: &HeaderMap, has_closed: Arc<AtomicBool>) -> Option<Self> {
        let frames = match media::content_type(response) {
            ContentType::S2s => Some(Frames::default()),
            _ if response.get(http::header::CONTENT_TYPE)? == media::EVENT_STREAM => None,
            _ => return None,
        };
        Some(Self {
            has_closed,
            frames,
            sent: 0,
            pause: None,
        })
    }

    /// Takes note of what the session writes.
    pub(super) fn pass(&mut self, data: &[u8]) {
        if let Some(frames) = &mut self.frames {
            frames.pass(data);
        }
    }

    /// The next probe. Call it while the session has nothing to write.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Bytes> {
        let probe = match &self.frames {
            None => SSE_PROBE,
            Some(frames) if frames.length_bytes == 0 => S2S_PROBE,
            Some(_) => return Poll::Pending,
        };
        if self.sent == PROBES_MAX || !self.has_closed.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        let time = FIRST_PAUSE * 2_u32.pow(self.sent);
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(time)));
        ready!(pause.as_mut().poll(cx));
        (self.pause, self.sent) = (None, self.sent + 1);
        Poll::Ready(Bytes::from_static(probe))
    }
}

impl Frames {
    fn pass(&mut self, mut data: &[u8]) {
        while let Some((first, rest)) = data.split_first() {
            if self.length_bytes < S2S_LENGTH_BYTES {
                self.left = (self.left << 8) | usize::from(*first);
                self.length_bytes += 1;
                data = rest;
                continue;
            }
            let len = self.left.min(data.len());
            self.left -= len;
            data = &data[len..];
            if self.left == 0 {
                self.length_bytes = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_frame_is_found_however_it_is_split() {
        let frame = [&[0, 1, 2][..], &[0; 258]].concat();
        let sent = [S2S_PROBE, &frame, S2S_PROBE].concat();
        for at in 0..=sent.len() {
            let mut frames = Frames::default();
            frames.pass(&sent[..at]);
            assert_eq!(frames.length_bytes == 0, [0, 4, 265, 269].contains(&at), "{at}");
            frames.pass(&sent[at..]);
            assert_eq!(frames.length_bytes, 0);
        }
    }
}
