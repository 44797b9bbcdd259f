//! Finds the ends of length-prefixed messages in bytes that pass through, without keeping them.

const S2S_TERMINAL: u8 = 0x80;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    S2s,
    Grpc,
}

pub(super) struct Boundary {
    framing: Framing,
    /// Bytes of the current message's prefix that have passed, and the last four of them.
    prefix: (usize, u32),
    /// Bytes of its content that are still to come.
    remaining: usize,
    /// The first byte of the latest message's content.
    flags: Option<u8>,
}

impl Boundary {
    pub fn new(framing: Framing) -> Self {
        Self {
            framing,
            prefix: (0, 0),
            remaining: 0,
            flags: None,
        }
    }

    pub fn is_reached(&self) -> bool {
        self.prefix.0 == 0 && self.remaining == 0
    }

    /// Whether the session has sent its error.
    pub fn is_terminal(&self) -> bool {
        self.framing == Framing::S2s && self.flags.is_some_and(|it| it & S2S_TERMINAL != 0)
    }

    /// Returns how many of the bytes have passed: all, or with `stops` only those up to the next boundary.
    pub fn advance(&mut self, bytes: &[u8], stops: bool) -> usize {
        let prefix_len = if self.framing == Framing::S2s { 3 } else { 5 };
        let mut at = 0;
        while at < bytes.len() && !(stops && self.is_reached()) {
            let content = self.remaining.min(bytes.len() - at);
            if content > 0 {
                self.flags.get_or_insert(bytes[at]);
                (self.remaining, at) = (self.remaining - content, at + content);
                continue;
            }
            self.prefix = (self.prefix.0 + 1, self.prefix.1 << 8 | u32::from(bytes[at]));
            at += 1;
            if self.prefix.0 == prefix_len {
                self.flags = None;
                self.remaining = std::mem::take(&mut self.prefix).1 as usize;
            }
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
