//! Only the owner of an epoch names objects of it, and only while it lasts: by this a sweep proves that what nothing names
//! can go (I8).

use std::collections::BTreeMap;

use anyhow::ensure;
use millrace_api::id::{ChannelId, Epoch, FlushSeq};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::query::{ChannelRecord, View};

/// Objects of a channel that one look takes in.
const OBJECTS_MAX: usize = 1000;

#[derive(Default)]
pub struct Names {
    /// The applied index of the newest state that was looked at.
    newest: u64,
    /// What every channel had come to there.
    before: BTreeMap<ChannelId, Counted>,
}

/// An epoch, and the last flush, merge and index in metadata.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Counted {
    epoch: Epoch,
    flush: FlushSeq,
    merge: FlushSeq,
    pack: FlushSeq,
}

impl Counted {
    fn of(channel: &ChannelRecord) -> Self {
        Self {
            epoch: channel.epoch,
            flush: channel.flush_seq,
            merge: channel.merge_seq,
            pack: channel.pack_seq,
        }
    }

    /// Whether nothing but a command of an epoch that was over by then can have named the object since.
    fn was_late(self, id: SegmentObjectId) -> bool {
        let counted = match id.origin {
            SegmentOrigin::Flush => self.flush,
            SegmentOrigin::Merge => self.merge,
            SegmentOrigin::Index => self.pack,
        };
        id.epoch < self.epoch && id.seq > counted
    }
}

impl Names {
    pub fn check(&mut self, view: &View<'_>) -> anyhow::Result<()> {
        let index = view.applied_index()?;
        if index < self.newest {
            return Ok(());
        }
        self.newest = index;
        for channel in view.channels()? {
            let id = channel.channel;
            let now = Counted::of(&channel);
            let before = self.before.insert(id, now).unwrap_or(now);
            if before == now {
                continue;
            }
            let objects = view.segment_objects(Some(id), None, OBJECTS_MAX)?;
            let late = objects.iter().find(|row| before.was_late(row.object));
            ensure!(
                late.is_none(),
                "I8: {late:?} was named when channel {id} had come to epoch {}",
                before.epoch
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::replica::Replica;

    fn flushed(epoch: u64, seq: u64) -> SegmentObjectId {
        SegmentObjectId {
            channel: ChannelId(1),
            epoch: Epoch(epoch),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(seq),
            part: 0,
        }
    }

    #[test]
    fn an_object_that_is_named_when_its_epoch_is_over_is_found() {
        for late in [false, true] {
            let (mut names, mut replica) = (Names::default(), Replica::new());
            replica.assign(1);
            names.check(&replica.view()).expect("nothing is named");
            replica.assign(1);
            if late {
                names.check(&replica.view()).expect("nothing is named");
            }
            replica.flush(flushed(1, 1));
            assert_eq!(names.check(&replica.view()).is_err(), late);
        }
    }
}
