//! Where a further channel comes from, and what an operator's retirement means for their number.

use bytesize::ByteSize;
use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::ChannelId;
use millrace_metadata::command::{CloseChannel, Command, CreateChannel, ReopenChannel};
use millrace_metadata::query::{ChannelPhase, ChannelRecord, NodeRecord};
use millrace_raft::error::MetaError;
use millrace_server_stores::class_is_there;

use super::{CLASSES, Control};

/// The next channel of a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addition {
    pub channel: ChannelId,
    pub class: StorageClass,
    /// It has to be created, not reopened.
    pub is_new: bool,
}

impl Addition {
    /// A closing channel comes before a retired one, and one that an operator wants gone after both. A channel is
    /// created only if all are open, so there are never more rows than were needed at one time.
    pub fn of(all: &[ChannelRecord], class: StorageClass) -> Self {
        let unused = all.iter().filter(|it| it.class == class && !it.phase.is_open());
        let unused = unused.min_by_key(|it| (it.phase.is_pinned(), it.phase.is_retired(), it.channel));
        let unused = unused.filter(|_| !planted(Bug::CreatedBesideRetired));
        let last = all.iter().map(|it| it.channel.0).max().unwrap_or(0);
        Self {
            channel: unused.map_or(ChannelId(last + 1), |it| it.channel),
            class,
            is_new: unused.is_none(),
        }
    }

    pub fn command(self) -> Command {
        let Self { channel, class, .. } = self;
        if self.is_new {
            CreateChannel { channel, class }.into()
        } else {
            ReopenChannel { channel }.into()
        }
    }
}

/// The fewest open channels of a class, given the phases of all of them and the number that the nodes want.
pub(super) fn least(floor: usize, phases: impl Iterator<Item = ChannelPhase>) -> usize {
    floor
        .saturating_sub(phases.filter(|it| it.is_pinned()).count())
        .max(1)
}

/// How many channels of the class are open, and the fewest that should be.
fn open_and_least(all: &[ChannelRecord], class: StorageClass, floor: usize) -> (usize, usize) {
    let phases = || all.iter().filter(|it| it.class == class).map(|it| it.phase);
    (phases().filter(|it| it.is_open()).count(), least(floor, phases()))
}

/// Why an operator's request to retire a channel changed nothing, or may not have.
#[derive(Debug, thiserror::Error)]
pub enum RetireError {
    #[error(
        "the other {class} channels cannot take its load: all together carry {}/s, and channel-load allows {}/s on \
         the remaining {remaining}. Retire it when the load is lower",
        ByteSize::b(*load),
        ByteSize::b(*room)
    )]
    Needed {
        class: &'static str,
        load: u64,
        room: u64,
        remaining: usize,
    },
    #[error(transparent)]
    Meta(#[from] MetaError),
}

impl Control {
    /// Reopens or creates channels until each class has as many as the nodes want.
    pub(super) async fn supply_channels(&self, nodes: &[NodeRecord]) -> Result<(), MetaError> {
        let (state, floor) = (self.shared.meta.state(), self.channels_floor(nodes));
        let (zones, all) = (state.zones()?, state.channels()?);
        for class in CLASSES {
            if !class_is_there(class, &zones) {
                continue;
            }
            let (open, least) = open_and_least(&all, class, floor);
            for _ in open..least {
                let added = self.add_channel(class).await?;
                if !added.is_new {
                    tracing::info!(channel = %added.channel, "reopened a channel because the nodes want more");
                }
            }
        }
        Ok(())
    }

    pub(super) async fn add_channel(&self, class: StorageClass) -> Result<Addition, MetaError> {
        let addition = Addition::of(&self.shared.meta.state().channels()?, class);
        self.shared.meta.propose(addition.command()).await?;
        Ok(addition)
    }

    /// Begins to close an open channel for an operator. It stays retired until the cluster needs a further channel.
    pub async fn retire_channel(&self, record: &ChannelRecord) -> Result<(), RetireError> {
        let (meta, class) = (&self.shared.meta, record.class);
        let state = meta.state();
        let nodes = state.nodes().map_err(MetaError::from)?;
        let all = state.channels().map_err(MetaError::from)?;
        let (open, least) = open_and_least(&all, class, self.channels_floor(&nodes));
        let remaining = open.saturating_sub(1);
        let full = self.shared.balance.channel_load;
        let room = full.saturating_mul(remaining as u64);
        let load = self.divisible_load(&all, class, full);
        // The metadata refuse the last channel, with a better reason.
        if remaining > 0 && load > room {
            return Err(RetireError::Needed {
                class: class.name(),
                load,
                room,
                remaining,
            });
        }
        let close = CloseChannel {
            channel: record.channel,
            pinned: remaining < least,
        };
        Ok(meta.propose(close).await?)
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChunkSeq, Epoch, FlushSeq};
    use millrace_metadata::query::Slot;

    use super::*;

    fn rows(phases: &[ChannelPhase]) -> Vec<ChannelRecord> {
        let row = |(channel, phase): (u32, &ChannelPhase)| ChannelRecord {
            channel: ChannelId(channel),
            class: StorageClass::Standard,
            phase: *phase,
            owner: None,
            epoch: Epoch(0),
            activated: false,
            sealed_through: Epoch(0),
            checkpoint: Slot {
                epoch: Epoch(1),
                slot: ChunkSeq(0),
            },
            flush_seq: FlushSeq(0),
            merge_seq: FlushSeq(0),
            pack_seq: FlushSeq(0),
            gens: Vec::new(),
            epochs: Vec::new(),
        };
        (1..).zip(phases).map(row).collect()
    }

    #[test]
    fn every_unused_channel_is_reopened_before_one_is_created() {
        let mut all = rows(&[
            ChannelPhase::Open,
            ChannelPhase::Retired { pinned: true },
            ChannelPhase::Retired { pinned: false },
            ChannelPhase::Closing { pinned: false },
        ]);
        assert_eq!(open_and_least(&all, StorageClass::Standard, 3), (1, 2));
        assert_eq!(open_and_least(&all, StorageClass::Standard, 1), (1, 1));
        assert_eq!(open_and_least(&all, StorageClass::Express, 3), (0, 3));
        assert!(Addition::of(&all, StorageClass::Express).is_new);
        for expected in [4, 3, 2] {
            let channel = ChannelId(expected);
            let command = Addition::of(&all, StorageClass::Standard).command();
            assert_eq!(command, Command::from(ReopenChannel { channel }));
            all[expected as usize - 1].phase = ChannelPhase::Open;
        }
        let created = Addition::of(&all, StorageClass::Standard);
        assert_eq!((created.channel, created.is_new), (ChannelId(5), true));
    }
}
