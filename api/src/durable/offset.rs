//! Offsets: a position, and a tag that keeps readers from resuming into a recreated or restored stream.
//!
//! ```text
//!  0000000000000042_0123456789012000
//!  └ next record ─┘  └── tag ───┘
//! ```
//!
//! The last three digits are ignored, because the protocol's Yjs server adds one there and means the same position.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::StreamId;
use crate::position::SeqNum;

const TAG_MAX: u64 = 999_999_999_999;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offset {
    pub seq_num: SeqNum,
    /// 0 fits any stream.
    pub tag: u64,
}

impl Offset {
    pub fn parse(text: &str) -> Option<Self> {
        let (seq_num, rest) = text.split_once('_')?;
        let number = |field: &str| {
            field
                .parse()
                .ok()
                .filter(|number: &u64| format!("{number:016}") == field)
        };
        Some(Self {
            seq_num: number(seq_num)?,
            tag: number(rest)? / 1000,
        })
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The formatter would pad one character at a time, and each delivery to a follower has three offsets.
        let zeros = |width: usize, number: u64| {
            &"0000000000000000"[..width.saturating_sub(number.max(1).ilog10() as usize + 1)]
        };
        let Self { seq_num, tag } = *self;
        write!(f, "{}{seq_num}_{}{tag}000", zeros(16, seq_num), zeros(13, tag))
    }
}

/// The tags of a stream's offsets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tags {
    /// One for each stream that a fork descends from, and for each restore. The oldest comes first.
    pub inherited: Vec<InheritedTag>,
    pub own: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedTag {
    /// The last position with this tag.
    pub through: SeqNum,
    pub tag: u64,
}

impl Tags {
    /// Clients store offsets, so this must never change. The low bits of an ID are random.
    pub fn of(stream: StreamId) -> Self {
        Self {
            inherited: Vec::new(),
            own: tag_from(stream.0),
        }
    }

    /// Whether every tag has 1 to 12 digits and is not 0.
    pub fn are_valid(&self) -> bool {
        let mut tags = self.inherited.iter().map(|it| it.tag).chain([self.own]);
        tags.all(|tag| (1..=TAG_MAX).contains(&tag))
    }

    /// What a fork inherits that shares the records before `through`.
    pub fn inherited_through(&self, through: SeqNum) -> Vec<InheritedTag> {
        let earlier = self.inherited.iter().map(|it| InheritedTag {
            through: it.through.min(through),
            ..*it
        });
        earlier
            .chain([InheritedTag {
                through,
                tag: self.own,
            }])
            .collect()
    }

    /// The tags after the records from `tail` on were lost, so that their offsets never fit the records that replace them.
    pub fn after_loss(&self, tail: SeqNum, random: u128) -> Self {
        Self {
            inherited: self.inherited_through(tail),
            own: tag_from(random),
        }
    }

    /// Whether a reader that has read up to `next` in the stream whose own tag was `tag` can continue in this one.
    pub fn continues(&self, tag: u64, next: SeqNum) -> bool {
        tag == self.own
            || self
                .inherited
                .iter()
                .any(|it| it.tag == tag && next <= it.through)
    }

    pub fn offset(&self, seq_num: SeqNum) -> Offset {
        let tag = match self.inherited.iter().find(|it| seq_num <= it.through) {
            _ if seq_num == 0 => 0,
            Some(inherited) => inherited.tag,
            None => self.own,
        };
        Offset { seq_num, tag }
    }

    /// Whether the offset is one of this stream's.
    pub fn accepts(&self, offset: Offset) -> bool {
        offset.tag == 0 || offset == self.offset(offset.seq_num)
    }
}

fn tag_from(random: u128) -> u64 {
    1 + (random % u128::from(TAG_MAX)) as u64
}
