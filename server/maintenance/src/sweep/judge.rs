//! What the metadata prove about an object.
//!
//! The key was listed first, and the metadata are at least as new as the listing: whatever came to be named meanwhile
//! is named in them. Epochs, numbers and checkpoints only grow, so an orphan stays one for ever.

use std::collections::BTreeMap;
use std::fmt;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::ChannelId;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChannelRecord, View};
use millrace_wal::ChunkId;

/// The finding about an object that is not simply in use, or about to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remark {
    /// Nothing names it, and nothing ever can.
    Orphan(Orphan),
    /// Nothing is proved, so it stays.
    Unknown(Unknown),
}

/// The proof that nothing can come to name an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Orphan {
    /// Only the owner in that epoch could have named it, and its epoch is over.
    EpochOver,
    /// The flush, compaction or manifest of that number was committed without it.
    NumberTaken,
    /// A chunk before the checkpoint of its channel: its valid records are in segments, and every recovery begins
    /// behind it.
    Flushed,
}

/// Why nothing is proved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unknown {
    NotAName,
    NoChannel,
    /// The metadata do not know that epoch yet: they are older than the object.
    EpochAhead,
    /// Its content does not fit its key, or cannot be read.
    Unreadable(String),
}

/// What the key alone proves.
pub enum ByKey {
    Said(Option<Remark>),
    /// A chunk of an epoch that no replay reads: an orphan unless its header says that it is a seal.
    UnlessSeal(ChunkId),
    /// A segment object: an orphan unless a manifest names it.
    UnlessPacked(SegmentObjectId, Orphan),
}

/// Judges keys by one state of the metadata.
pub struct Judge<'a> {
    view: View<'a>,
    channels: BTreeMap<ChannelId, Option<ChannelRecord>>,
}

impl<'a> Judge<'a> {
    pub fn new(view: View<'a>) -> Self {
        Self {
            view,
            channels: BTreeMap::new(),
        }
    }

    pub fn segment_object(&mut self, key: &str) -> Result<ByKey, StoreError> {
        let Ok(id) = key.parse::<SegmentObjectId>() else {
            return Ok(ByKey::Said(Some(Remark::Unknown(Unknown::NotAName))));
        };
        // Dead objects are in use, too: another task deletes them, and then their rows.
        if self.view.segment_object(id)?.is_some() {
            return Ok(ByKey::Said(None));
        }
        let Some(channel) = self.channel(id.channel)? else {
            return Ok(ByKey::Said(Some(Remark::Unknown(Unknown::NoChannel))));
        };
        let counted = match id.origin {
            SegmentOrigin::Flush => channel.flush_seq,
            SegmentOrigin::Merge => channel.merge_seq,
            SegmentOrigin::Index => channel.pack_seq,
        };
        Ok(if id.epoch > channel.epoch {
            ByKey::Said(Some(Remark::Unknown(Unknown::EpochAhead)))
        } else if id.epoch < channel.epoch {
            ByKey::UnlessPacked(id, Orphan::EpochOver)
        } else if id.seq <= counted || planted(Bug::UnnamedSwept) {
            ByKey::UnlessPacked(id, Orphan::NumberTaken)
        } else {
            ByKey::Said(None)
        })
    }

    pub fn chunk(&mut self, key: &str) -> Result<ByKey, StoreError> {
        let Some(id) = ChunkId::parse(key) else {
            return Ok(ByKey::Said(Some(Remark::Unknown(Unknown::NotAName))));
        };
        let Some(channel) = self.channel(id.channel)? else {
            return Ok(ByKey::Said(Some(Remark::Unknown(Unknown::NoChannel))));
        };
        Ok(if id.epoch > channel.epoch {
            ByKey::Said(Some(Remark::Unknown(Unknown::EpochAhead)))
        } else if channel.phase.is_retired() && planted(Bug::RetiredSealsSwept) {
            ByKey::Said(Some(Remark::Orphan(Orphan::Flushed)))
        } else if channel.is_drained(id.epoch) {
            ByKey::UnlessSeal(id)
        } else if channel.is_flushed(id.epoch, id.slot) {
            // Slots below the checkpoint are in the history, which has no seals.
            ByKey::Said(Some(Remark::Orphan(Orphan::Flushed)))
        } else {
            ByKey::Said(None)
        })
    }

    fn channel(&mut self, id: ChannelId) -> Result<Option<&ChannelRecord>, StoreError> {
        if !self.channels.contains_key(&id) {
            let channel = self.view.channel(id)?;
            self.channels.insert(id, channel);
        }
        Ok(self.channels.get(&id).and_then(Option::as_ref))
    }
}

impl Remark {
    pub fn is_orphan(&self) -> bool {
        matches!(self, Self::Orphan(_))
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Orphan(Orphan::EpochOver) => f.write_str("unreferenced, and its epoch has ended"),
            Self::Orphan(Orphan::NumberTaken) => {
                f.write_str("unreferenced, and its number was committed without it")
            }
            Self::Orphan(Orphan::Flushed) => f.write_str("already flushed; recovery starts after it"),
            Self::Unknown(Unknown::NotAName) => f.write_str("its key is not a Millrace object name"),
            Self::Unknown(Unknown::NoChannel) => f.write_str("its channel is unknown"),
            Self::Unknown(Unknown::EpochAhead) => f.write_str("its epoch is newer than the metadata"),
            Self::Unknown(Unknown::Unreadable(why)) => write!(f, "unreadable: {why}"),
        }
    }
}
