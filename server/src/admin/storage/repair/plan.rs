//! Works out how a channel can be recovered without its lost chunks.
//!
//! Each lost chunk is replaced by an empty one. A stream has no gaps, so it ends before its first lost record, and its
//! frames in later chunks are dropped. Other streams keep everything.

use std::collections::BTreeMap;

use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_metadata::query::{ChannelRecord, ChannelStreamlet};
use millrace_server_channel::losses::{Content, LossError, Survey, fault};
use millrace_wal::{ChunkId, FrameHeader, FrameKind};

#[derive(Default)]
pub struct Plan {
    /// The chunks to write again, in the order of the log.
    pub changes: Vec<(ChunkId, Change)>,
    /// Whether something is lost for certain, and not only a slot empty that a crash may have left so.
    pub is_damaged: bool,
    /// Every open stream, as it is afterwards.
    pub streams: BTreeMap<StreamId, Remainder>,
}

pub enum Change {
    /// The chunk is lost, for this reason.
    Empty(String),
    /// The frames at these positions are dropped.
    Without(Vec<usize>),
}

/// What is left of a stream.
#[derive(Debug, Clone, Copy)]
pub struct Remainder {
    /// The sequence number of the next append.
    pub next: SeqNum,
    /// The highest tail that a surviving frame shows.
    pub seen: SeqNum,
    /// Whether a surviving frame shows that it has producers or a `Stream-Seq`.
    pub has_stamps: bool,
}

impl Plan {
    pub async fn of(
        survey: &Survey<'_>,
        channel: &ChannelRecord,
        open: &[ChannelStreamlet],
    ) -> Result<Self, LossError> {
        let served = open.iter().filter(|open| !open.deleting);
        let served: BTreeMap<_, _> = served.map(|open| (open.stream, open)).collect();
        let mut plan = Self::default();
        for (stream, open) in &served {
            let next = open.flushed.seq_num;
            plan.streams.insert(
                *stream,
                Remainder {
                    next,
                    seen: next,
                    has_stamps: false,
                },
            );
        }
        for slots in survey.slots(channel, open).await? {
            for slot in slots {
                let chunk = match survey.read(slot.id).await? {
                    Content::Intact(Some(chunk)) => chunk,
                    Content::Intact(None) if !slot.proven => break,
                    lost => {
                        plan.is_damaged |= slot.proven || slot.listed;
                        let why = fault(&lost).unwrap_or_default();
                        plan.changes.push((slot.id, Change::Empty(why)));
                        continue;
                    }
                };
                let mut dropped = Vec::new();
                for (at, frame) in chunk.frames.iter().enumerate() {
                    let header = &frame.header;
                    let open = served.get(&header.stream);
                    if let Some(open) = open.filter(|open| open.streamlet == header.streamlet)
                        && !plan.keeps(header, open.flushed.seq_num)
                    {
                        dropped.push(at);
                    }
                }
                if !dropped.is_empty() {
                    plan.changes.push((slot.id, Change::Without(dropped)));
                }
            }
        }
        Ok(plan)
    }

    /// Whether the next frame of an open stream still fits it.
    fn keeps(&mut self, header: &FrameHeader, flushed: SeqNum) -> bool {
        let stream = self.streams.get_mut(&header.stream).expect("it is open");
        stream.seen = stream.seen.max(header.end_seq());
        stream.has_stamps |= header.kind == FrameKind::Stamp;
        if header.kind == FrameKind::Records && header.end_seq() > flushed && header.first_seq == stream.next
        {
            stream.next = header.end_seq();
        }
        // Before the first lost chunk nothing is dropped, whatever it says.
        header.end_seq() <= stream.next || self.changes.is_empty()
    }
}
