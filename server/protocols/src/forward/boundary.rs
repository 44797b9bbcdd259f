//! Finds the ends of messages and events in bytes that pass through, without keeping them.

use memchr::memchr;
use millrace_api::sse::Ping;

use crate::class::Framing;

const S2S_TERMINAL: u8 = 0x80;
/// An empty message, which is not valid S2S.
const S2S_END_MARK: &[u8] = &[0; 3];
const CONTENT_END_MARK: &[u8] = b"\xffmillrace\x00ends\xfe";
/// A gRPC message with an empty batch. S2S has no keep-alives.
const KEEP_ALIVE_LEN: usize = 2;
/// Enough for a field's name, an event's type, or the longest ping.
const LINE_START_LEN: usize = 128;

impl Framing {
    /// For those that cannot tell a cut from an end by themselves.
    pub fn end_mark(self) -> Option<&'static [u8]> {
        match self {
            Self::S2s => Some(S2S_END_MARK),
            Self::Content => Some(CONTENT_END_MARK),
            Self::Grpc | Self::Events | Self::DurableEvents => None,
        }
    }
}

pub(super) struct Boundary {
    framing: Framing,
    /// Bytes of the current message's prefix that have passed, and the last four of them.
    prefix: (usize, u32),
    /// Bytes of its content that are still to come.
    remaining: usize,
    /// The first byte of the latest message's content.
    flags: Option<u8>,
    /// Whether any message was longer than a keep-alive.
    has_batch: bool,
    events: Events,
    /// `Some` if the response ends with a [mark](Framing::end_mark): whether that has come.
    end_mark: Option<bool>,
    /// The last bytes of [`Framing::Content`].
    tail: Vec<u8>,
}

/// A node ends its lines with a line feed only.
#[derive(Default)]
struct Events {
    /// The start of the line that has not ended yet.
    line: Vec<u8>,
    /// `None` between two events.
    current: Option<EventType>,
    previous: Option<EventType>,
    has_position: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EventType {
    /// In S2's API, it ends a complete read.
    Unnamed,
    Error,
    Ping,
    Data,
    Other,
}

impl Events {
    /// Passes the bytes up to the end of one line, and returns their number.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        let end = memchr(b'\n', bytes);
        let kept = end.unwrap_or(bytes.len()).min(LINE_START_LEN - self.line.len());
        self.line.extend_from_slice(&bytes[..kept]);
        let Some(end) = end else { return bytes.len() };
        let mut parts = self.line.splitn(2, |byte| *byte == b':');
        match (parts.next(), parts.next().map(<[u8]>::trim_ascii_start)) {
            (Some(b""), None) => self.previous = self.current.take().or(self.previous),
            // A comment.
            (Some(b""), Some(_)) => {}
            (Some(b"event"), name) => {
                self.current = Some(match name {
                    Some(b"error") => EventType::Error,
                    Some(b"ping") => EventType::Ping,
                    Some(b"data") => EventType::Data,
                    _ => EventType::Other,
                });
            }
            (Some(b"data"), Some(data)) if self.current == Some(EventType::Ping) => {
                self.has_position |= serde_json::from_slice::<Ping>(data).is_ok_and(|it| it.tail.is_some());
            }
            (field, _) => {
                self.has_position |= field == Some(b"id");
                self.current.get_or_insert(EventType::Unnamed);
            }
        }
        self.line.clear();
        end + 1
    }
}

impl Boundary {
    pub fn new(framing: Framing) -> Self {
        Self {
            framing,
            prefix: (0, 0),
            remaining: 0,
            flags: None,
            has_batch: false,
            events: Events::default(),
            end_mark: None,
            tail: Vec::new(),
        }
    }

    pub fn expecting_end_mark(self, is_expected: bool) -> Self {
        Self {
            end_mark: is_expected.then_some(false),
            ..self
        }
    }

    /// How many of the latest bytes are the end mark, or may become it. The client must not get them.
    pub fn withheld(&self) -> usize {
        match self.end_mark {
            None => 0,
            Some(_) if self.framing == Framing::Content => self.tail.len(),
            Some(false) => self.prefix.0,
            Some(true) => S2S_END_MARK.len(),
        }
    }

    /// Whether the response can be whole if it ends here, without trailers.
    pub fn is_complete(&self) -> bool {
        match self.framing {
            Framing::S2s => self.is_reached() && (self.end_mark != Some(false) || self.is_terminal()),
            Framing::Grpc => false,
            Framing::Events => self.is_reached() && self.is_terminal(),
            Framing::DurableEvents => self.is_reached(),
            Framing::Content => self.tail == CONTENT_END_MARK,
        }
    }

    pub fn is_reached(&self) -> bool {
        let events = &self.events;
        self.framing != Framing::Content
            && self.prefix.0 == 0
            && self.remaining == 0
            && events.line.is_empty()
            && events.current.is_none()
            && events.previous != Some(EventType::Data)
    }

    /// Whether a read session has said where it stands, by the next boundary. A keep-alive does not say that.
    pub fn has_position(&self) -> bool {
        self.has_batch || self.events.has_position
    }

    /// Whether the session has sent its error, or said that it has ended.
    pub fn is_terminal(&self) -> bool {
        match self.framing {
            Framing::S2s => self.flags.is_some_and(|it| it & S2S_TERMINAL != 0),
            Framing::Events => matches!(self.events.previous, Some(EventType::Unnamed | EventType::Error)),
            Framing::Grpc | Framing::DurableEvents | Framing::Content => false,
        }
    }

    /// Returns how many of the bytes have passed: all, or with `stops` only those up to the next boundary.
    pub fn advance(&mut self, bytes: &[u8], stops: bool) -> usize {
        if self.framing == Framing::Content {
            let len = CONTENT_END_MARK.len();
            self.tail
                .extend_from_slice(&bytes[bytes.len().saturating_sub(len)..]);
            self.tail.drain(..self.tail.len().saturating_sub(len));
            return bytes.len();
        }
        let prefix_len = if self.framing == Framing::S2s { 3 } else { 5 };
        let mut at = 0;
        while at < bytes.len() && !(stops && self.is_reached()) {
            if self.framing.has_events() {
                at += self.events.advance(&bytes[at..]);
                continue;
            }
            let content = self.remaining.min(bytes.len() - at);
            if content > 0 {
                self.flags.get_or_insert(bytes[at]);
                (self.remaining, at) = (self.remaining - content, at + content);
                continue;
            }
            self.prefix = (self.prefix.0 + 1, self.prefix.1 << 8 | u32::from(bytes[at]));
            at += 1;
            if self.prefix.0 == prefix_len {
                self.remaining = std::mem::take(&mut self.prefix).1 as usize;
                self.has_batch |= self.remaining > KEEP_ALIVE_LEN;
                match &mut self.end_mark {
                    Some(has_come) if self.remaining == 0 => *has_come = true,
                    _ => self.flags = None,
                }
            }
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::grpc::ReadResponse;
    use millrace_api::position::StreamPosition;
    use millrace_api::sse::write_ping;
    use millrace_server_base::rpc::reply::read_chunks;

    use super::*;

    #[test]
    fn every_message_but_a_keep_alive_gives_a_position() {
        let ping = |tail| {
            let (mut out, timestamp) = (Vec::new(), u64::MAX);
            write_ping(&mut out, &Ping { timestamp, tail });
            out
        };
        let grpc = |tail| read_chunks(ReadResponse::new(Vec::new(), tail)).concat();
        let (tail, longest) = (StreamPosition::new(0, 0), StreamPosition::new(u64::MAX, u64::MAX));
        let cases: [(_, &[u8], &[u8]); 5] = [
            (Framing::S2s, b"", &[0, 0, 3, 0, 0x12, 0]),
            (Framing::Grpc, &grpc(None), &grpc(Some(tail))),
            (Framing::Events, &ping(None), &ping(Some(longest))),
            (
                Framing::Events,
                &ping(None),
                b"event: batch\nid: 1,1,1\ndata: {}\n\n",
            ),
            (
                Framing::DurableEvents,
                b":\n\n",
                b"event: control\ndata:{}\nid: 1\n\n",
            ),
        ];
        for (framing, keep_alive, position) in cases {
            let mut boundary = Boundary::new(framing);
            for (bytes, expected) in [(keep_alive, false), (position, true), (keep_alive, true)] {
                boundary.advance(bytes, false);
                assert_eq!(boundary.has_position(), expected, "{framing:?} {bytes:?}");
            }
        }
    }

    #[test]
    fn stops_at_the_next_boundary_wherever_the_bytes_are_split() {
        for (framing, flags) in [(Framing::S2s, &[][..]), (Framing::Grpc, &[1, 0])] {
            let (mut bytes, mut ends) = (Vec::new(), vec![0]);
            for len in [300u32, 0, 1, 7] {
                bytes.extend([flags, &len.to_be_bytes()[1..], &vec![9; len as usize]].concat());
                ends.push(bytes.len());
            }
            for split in 0..=bytes.len() {
                let mut boundary = Boundary::new(framing);
                assert_eq!(boundary.advance(&bytes[..split], false), split);
                assert_eq!(boundary.is_reached(), ends.contains(&split));
                let end = split + boundary.advance(&bytes[split..], true);
                assert_eq!(Some(&end), ends.iter().find(|it| **it >= split));
            }
        }
    }

    #[test]
    fn an_s2s_session_is_complete_only_with_its_end_mark_which_is_never_passed_on() {
        let bytes = [&[0, 0, 2, 0, 9][..], S2S_END_MARK].concat();
        for split in 0..=bytes.len() {
            let mut boundary = Boundary::new(Framing::S2s).expecting_end_mark(true);
            boundary.advance(&bytes[..split], false);
            assert_eq!(
                split - boundary.withheld(),
                if split < 3 { 0 } else { split.min(5) }
            );
            assert_eq!(boundary.is_complete(), split == bytes.len());
        }
    }

    #[test]
    fn content_is_complete_only_with_its_end_mark_which_is_never_passed_on() {
        let bytes = [&[0; 40][..], CONTENT_END_MARK].concat();
        for split in 0..bytes.len() {
            let mut boundary = Boundary::new(Framing::Content).expecting_end_mark(true);
            boundary.advance(&bytes[..split], false);
            assert!(split - boundary.withheld() <= 40 && !boundary.is_complete() && !boundary.is_reached());
            boundary.advance(&bytes[split..], false);
            assert!(bytes.len() - boundary.withheld() == 40 && boundary.is_complete());
        }
    }

    #[test]
    fn events_end_at_a_blank_line_and_data_only_after_its_control_event() {
        let durable = [
            "event: data\ndata:event: control\ndata: [DONE]\nid: 1\n\nevent: control\ndata:{}\nid: 1\n\n",
            ":\n",
            "\n",
            "event: control\ndata:{}\n\n",
        ];
        let of_s2 = [
            "event: batch\nid: 1,1,1\ndata: {}\n\n",
            "event: ping\n:\ndata: {}\n\n",
            "data: [DONE]\n\n",
        ];
        for (framing, parts) in [(Framing::DurableEvents, &durable[..]), (Framing::Events, &of_s2)] {
            let bytes = parts.concat().into_bytes();
            let ends = Vec::from_iter((0..=parts.len()).map(|count| parts[..count].concat().len()));
            for split in 0..=bytes.len() {
                let mut boundary = Boundary::new(framing);
                boundary.advance(&bytes[..split], false);
                assert_eq!(
                    boundary.is_reached(),
                    ends.contains(&split),
                    "{framing:?} {split}"
                );
                let end = split + boundary.advance(&bytes[split..], true);
                assert_eq!(Some(&end), ends.iter().find(|it| **it >= split));
                assert_eq!(
                    boundary.is_terminal(),
                    framing == Framing::Events && end == bytes.len()
                );
            }
        }
    }
}
