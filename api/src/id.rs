//! Ids. Each kind has a type of its own, so that none can be taken for another.

use std::fmt;

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident($repr:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $repr);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
    };
}

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl $name {
            /// Big-endian, so that byte order is number order.
            pub fn to_bytes(self) -> [u8; 16] {
                self.0.to_be_bytes()
            }

            pub fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(u128::from_be_bytes(bytes))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:032x})"), self.0)
            }
        }
    };
}

number_id! {
    /// A node. An id is never used again after its disk was lost.
    NodeId(u64)
}

impl NodeId {
    /// A node that is in no cluster.
    pub const ALONE: Self = Self(1);
}
number_id! {
    /// A writer of the WAL, for many streams.
    ChannelId(u32)
}
number_id! {
    /// One ownership of a channel; grows by one with each assignment, starting at 1.
    Epoch(u64)
}
number_id! {
    /// A slot of an epoch: the number of a WAL object, dense from 0.
    ChunkSeq(u64)
}
number_id! {
    /// A flush of a channel; grows by one with each that is begun and committed, over all of its epochs, from 1.
    FlushSeq(u64)
}
number_id! {
    /// The part of a stream that one channel numbered. The value is the log index of the command that opened it.
    StreamletId(u64)
}
number_id! {
    /// The number under which an append session sends its inputs, to this owner of the channel and the next.
    /// 0 in a frame: none.
    WriterId(u64)
}

random_id! {
    /// A stream. One that is deleted and created again has another id.
    StreamId
}

impl StreamId {
    /// The ID of a new stream: 8 random bits, the second of its creation, and 88 more random bits.
    ///
    /// The first byte spreads streams over the ranges by which nodes divide work. The time puts the metadata of streams
    /// of one age into the same database blocks, so that flushing and deactivating them reads few blocks however many
    /// older streams exist. Nothing may rely on it: earlier releases draw all bits.
    pub fn new(now_ms: u64, random: u128) -> Self {
        const TIME: u128 = (u32::MAX as u128) << 88;
        Self((random & !TIME) | ((u128::from(now_ms / 1000) << 88) & TIME))
    }
}

random_id! {
    /// A basin. One that is deleted and created again has another id.
    BasinId
}
random_id! {
    /// The random id of one start of a node.
    Incarnation
}

impl Incarnation {
    /// The id of no start.
    pub const NONE: Self = Self(0);
    /// Recorded for a node that a forced recovery has removed. No data directory knows it.
    pub const FENCED: Self = Self(u128::MAX);
}

random_id! {
    /// The generation of a store. A replaced or restored store has another one.
    ZoneGen
}
random_id! {
    /// One writer of an epoch: random per process, channel and epoch.
    Nonce
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_ids_keep_96_random_bits_and_are_ordered_by_age_within_their_first_byte() {
        let now_ms = 1_800_000_000_000;
        let (low, high) = (StreamId::new(now_ms, 0), StreamId::new(now_ms, u128::MAX));
        assert_eq!((low.0 ^ high.0).count_ones(), 96);
        assert_eq!((low.to_bytes()[0], high.to_bytes()[0]), (0, 255));
        assert!(StreamId::new(now_ms, u128::MAX >> 8) < StreamId::new(now_ms + 1000, 0));
        assert_eq!(StreamId::new(u64::MAX, 0).to_bytes()[0], 0);
    }
}
