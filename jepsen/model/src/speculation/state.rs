//! The state of the metadata group, both channels, the messages in flight and the clients.

use super::records::{Frames, Record, Records};
use super::rules::{Rule, Rules};

/// The channel that has the stream at first.
pub const A: usize = 0;
/// The channel that is offered the stream.
pub const B: usize = 1;
/// The most offers that can be applied.
pub const OFFERS_MAX: u8 = 2;
/// The ID of the streamlet on A. Offers count from 1.
pub const FIRST_STREAMLET: u8 = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct State {
    pub(super) group: Group,
    pub(super) channels: [Channel; 2],
    /// One for each offer that was applied.
    pub(super) attempts: [Option<Attempt>; OFFERS_MAX as usize],
    /// The streamlet of an owner of B whose epoch ended while it held the answer to the unary append. Kept only
    /// without [`Rule::WithdrawalNamesEpoch`]: with it, that owner learns nothing.
    pub(super) former_target: Option<u8>,
    /// The client of the unary append waits, has its answer, or was told that the outcome is unknown.
    pub(super) unary_sent: bool,
    /// The longest prefix that was acknowledged or read.
    pub(super) shown: Records,
    pub(super) neighbor: Neighbor,
}

/// The metadata of the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Group {
    /// `None` once the stream is dormant.
    pub open: Option<u8>,
    /// The streamlet of the offer that stands.
    pub offer: Option<u8>,
    pub segments: Records,
    /// The writer's last input, as a takeover knows it before it reads the chunks.
    pub last_input: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Channel {
    pub epoch: u8,
    /// Durable frames behind the checkpoint.
    pub chunks: Frames,
    pub stream: Option<Streamlet>,
    /// The second place is used only without [`Rule::OneFlushAtATime`].
    pub flushes: [Option<Flush>; 2],
}

/// The stream in an owner's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Streamlet {
    pub id: u8,
    /// Everything that has a sequence number, from the start of the stream.
    pub records: Records,
    pub durable: u8,
    pub last_input: u8,
    pub phase: Phase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Phase {
    Serves,
    /// The old owner numbers nothing more.
    Cut {
        attempt: u8,
    },
    /// The old owner has proposed `CompleteMove`.
    Asks {
        attempt: u8,
    },
    /// The new owner does not know the decision.
    Speculates {
        holds_unary: bool,
    },
}

/// A flush whose object is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Flush {
    /// The streamlet and its records, if the flush has the stream.
    pub stream: Option<(u8, Records)>,
    pub is_own: bool,
    /// Frames of the chunks that existed when it began.
    pub through: u8,
    /// The object with its name was written by another flush.
    pub is_foreign: bool,
}

/// An offer, and the messages that were sent for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Attempt {
    pub streamlet: u8,
    pub epochs: [u8; 2],
    pub cut: Option<Cut>,
    /// B has taken the cut, and ignores further copies.
    pub is_taken: bool,
    /// `CompleteMove` is in flight, with the content of the cut.
    pub is_asked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Cut {
    /// Stands for the tail, the fencing token and the trim point.
    pub records: Records,
    pub last_input: u8,
}

/// Where the acknowledged record of another stream on A is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Neighbor {
    #[default]
    InChunk,
    InSegment,
    Lost,
}

/// The channel of a streamlet.
pub fn channel_of(streamlet: u8) -> usize {
    if streamlet == FIRST_STREAMLET { A } else { B }
}

impl State {
    pub(super) fn initial() -> Self {
        let mut state = Self::default();
        state.group.open = Some(FIRST_STREAMLET);
        state.channels[A].stream = Some(Streamlet::open(FIRST_STREAMLET, &state.group));
        state
    }

    pub(super) fn attempt(&self, attempt: u8) -> Attempt {
        self.attempts[usize::from(attempt)].expect("steps name attempts that exist")
    }

    /// What a takeover of the open streamlet's channel would find now. `None` if a frame does not continue the stream.
    pub(super) fn replay(&self, rules: Rules, id: u8) -> Option<Streamlet> {
        let mut found = Streamlet::open(id, &self.group);
        for frame in self.channels[channel_of(id)].chunks.all() {
            if frame.streamlet != id && rules.kept(Rule::OnlyOpenedFrames) {
                continue;
            }
            found.last_input = found.last_input.max(frame.record.input());
            if frame.seq_num == found.records.count() {
                found.records.push(frame.record);
            } else if frame.seq_num >= self.group.segments.count() {
                return None;
            }
        }
        found.durable = found.records.count();
        Some(found)
    }
}

impl Streamlet {
    /// Opens the stream from the metadata alone.
    pub fn open(id: u8, group: &Group) -> Self {
        Self {
            id,
            records: group.segments,
            durable: group.segments.count(),
            last_input: group.last_input,
            phase: Phase::Serves,
        }
    }

    pub fn durable_records(&self) -> Records {
        self.records.first(self.durable)
    }

    pub fn speculates(&self) -> bool {
        matches!(self.phase, Phase::Speculates { .. })
    }

    /// Whether it acknowledges appends and answers reads.
    pub fn answers(&self, rules: Rules) -> bool {
        match self.phase {
            Phase::Serves | Phase::Cut { .. } => true,
            Phase::Asks { .. } => rules.dropped(Rule::SourceIsSilent),
            Phase::Speculates { .. } => rules.dropped(Rule::TargetHoldsAnswers),
        }
    }

    pub fn number(&mut self, record: Record) {
        self.records.push(record);
        self.last_input = self.last_input.max(record.input());
        if let (Record::Unary, Phase::Speculates { holds_unary }) = (record, &mut self.phase) {
            *holds_unary = true;
        }
    }
}
