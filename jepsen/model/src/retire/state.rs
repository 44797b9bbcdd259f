//! All that can differ between two moments.

/// Channels that may exist. The stream uses the first [`HOSTS`].
pub(super) const CHANNELS: usize = 3;
pub(super) const HOSTS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Absent,
    Open,
    Closing,
    /// With the heir that it had at that moment, if that is remembered.
    Retired(Option<u8>),
}

/// A channel's row in the metadata, its owner, and its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Channel {
    pub phase: Phase,
    pub epoch: u8,
    /// The metadata name an owner of `epoch`.
    pub is_owned: bool,
    pub owner: Owner,
    /// The epoch that proposed a retirement which is undecided.
    pub retiring: Option<u8>,
    /// Flushes that were committed.
    pub flushes: u8,
    /// Epoch and number of its first live object.
    pub live: Option<(u8, u8)>,
    /// Records of the stream in chunks behind the checkpoint.
    pub logged: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Owner {
    /// There is none, or it has stopped for good.
    Stopped,
    Serves,
    /// It serves, and has seen the channel closing and without streams.
    SawEmpty,
}

/// The stream's open streamlet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Streamlet {
    pub channel: u8,
    pub id: u8,
}

/// A move with copies that are undecided, or whose sender waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Move {
    pub from: Streamlet,
    pub epochs: [u8; HOSTS],
    pub tail: u8,
    pub copies: u8,
    /// The sender is silent until it hears an outcome.
    pub is_awaited: bool,
}

/// A suspended owner that had the stream when it was replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Suspended {
    pub channel: u8,
    /// Its next slot has a seal.
    pub is_sealed: bool,
}

/// How often things may still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Left {
    pub records: u8,
    pub activations: u8,
    pub moves: u8,
    pub closings: u8,
    pub stops: u8,
    pub additions: u8,
    pub suspensions: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) channels: [Channel; CHANNELS],
    pub(super) open: Option<Streamlet>,
    /// Streamlets so far.
    pub(super) streamlets: u8,
    /// Records in segments.
    pub(super) flushed: u8,
    pub(super) acknowledged: u8,
    pub(super) moving: Option<Move>,
    pub(super) suspended: Option<Suspended>,
    /// The epoch in which B's owner uploaded an object that it never committed.
    pub(super) orphan: Option<u8>,
    /// An object was written under the name of a live one.
    pub(super) is_overwritten: bool,
    /// The most channels that were in service at one time.
    pub(super) peak: u8,
    pub(super) left: Left,
}

impl State {
    pub(super) fn initial() -> Self {
        let served = Channel {
            phase: Phase::Open,
            epoch: 1,
            is_owned: true,
            owner: Owner::Serves,
            retiring: None,
            flushes: 0,
            live: None,
            logged: 0,
        };
        let absent = Channel {
            phase: Phase::Absent,
            epoch: 0,
            is_owned: false,
            owner: Owner::Stopped,
            ..served
        };
        Self {
            channels: [served, served, absent],
            open: None,
            streamlets: 0,
            flushed: 0,
            acknowledged: 0,
            moving: None,
            suspended: None,
            orphan: None,
            is_overwritten: false,
            peak: 2,
            left: Left {
                records: 2,
                activations: 2,
                moves: 1,
                closings: 2,
                stops: 2,
                additions: 1,
                suspensions: 1,
            },
        }
    }

    pub(super) fn at(&self, channel: u8) -> &Channel {
        &self.channels[usize::from(channel)]
    }

    pub(super) fn at_mut(&mut self, channel: u8) -> &mut Channel {
        &mut self.channels[usize::from(channel)]
    }

    /// The channels whose phase is as asked.
    pub(super) fn with(&self, is: fn(Phase) -> bool) -> impl Iterator<Item = u8> {
        let channels = (0..).zip(self.channels);
        channels.filter(move |(_, it)| is(it.phase)).map(|(at, _)| at)
    }

    pub(super) fn has_stream(&self, channel: u8) -> bool {
        self.open.is_some_and(|open| open.channel == channel)
    }

    /// Whether the channel's owner numbers records of the stream.
    pub(super) fn serves_stream(&self, channel: u8) -> bool {
        let is_silent = self
            .moving
            .is_some_and(|it| it.is_awaited && it.from.channel == channel);
        self.has_stream(channel) && self.at(channel).owner != Owner::Stopped && !is_silent
    }
}

impl Phase {
    pub(super) fn is_open(self) -> bool {
        self == Self::Open
    }

    pub(super) fn is_retired(self) -> bool {
        matches!(self, Self::Retired(_))
    }

    pub(super) fn is_in_service(self) -> bool {
        matches!(self, Self::Open | Self::Closing)
    }
}
