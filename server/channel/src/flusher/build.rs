//! Builds segment objects from the records of a flush.
//!
//! Small streams share objects. A large stream has objects of its own, which can be deleted as soon as its records are.

use std::collections::HashMap;
use std::ops::Range;

use millrace_api::bug::{Bug, planted};
use millrace_api::command::StoredCommand;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::command::{FlushedRecords, FlushedRun, FlushedStream};
use millrace_metadata::query::{Fencing, Producers};
use millrace_metadata::record::queue::CommandRun;
use millrace_wal::Frame;
use millrace_wal::segment::{Run, SegmentObject, SegmentObjectBuilder};

use super::gather::StreamRecords;
use crate::recovery::commands_in;

/// A stream with at least this many bytes of records has objects of its own.
const OWN_OBJECT_BYTES: u64 = 8 << 20;

/// Segment objects, and what the metadata are told of the streams in them.
pub struct Built {
    pub objects: Vec<SegmentObject>,
    pub streams: Vec<FlushedStream>,
}

/// Builds the objects of one commit, small streams first, in the order given. `id` names an object by its part. An
/// object is closed when it has `object_bytes`.
pub fn objects(
    share: Vec<StreamRecords>,
    object_bytes: u64,
    lists_commands: bool,
    id: impl Fn(u32) -> SegmentObjectId,
) -> Built {
    let mut objects = Objects {
        object_bytes,
        id,
        open: None,
        closed: Vec::new(),
    };
    let (large, small): (Vec<_>, Vec<_>) = share
        .iter()
        .partition(|records| records.bytes() >= OWN_OBJECT_BYTES);
    for records in small {
        objects.push(records);
    }
    for records in large {
        objects.close();
        objects.push(records);
    }
    objects.close();
    let of_streams: HashMap<StreamId, &StreamRecords> = share.iter().map(|it| (it.cut.stream, it)).collect();
    let runs = objects
        .closed
        .iter()
        .flat_map(|object| object.runs.iter().map(|run| (object.id.part, run)));
    let streams = runs
        .map(|(part, run)| flushed(of_streams[&run.stream], part, run, lists_commands))
        .collect();
    Built {
        objects: objects.closed,
        streams,
    }
}

/// Objects under construction.
struct Objects<I> {
    object_bytes: u64,
    id: I,
    open: Option<SegmentObjectBuilder>,
    closed: Vec<SegmentObject>,
}

impl<I: Fn(u32) -> SegmentObjectId> Objects<I> {
    fn push(&mut self, records: &StreamRecords) {
        for frame in &records.frames {
            let next = (self.id)(self.closed.len() as u32);
            let open = self.open.get_or_insert_with(|| SegmentObjectBuilder::new(next));
            open.push(frame);
            if open.encoded_len() >= self.object_bytes {
                self.close();
            }
        }
    }

    fn close(&mut self) {
        if let Some(open) = self.open.take() {
            self.closed.push(open.finish());
        }
    }
}

/// What the metadata are told of a run. A stream's last run brings its state as of the flush snapshot, and any other the
/// effect of its own commands: the flush may end before the last one is committed.
fn flushed(records: &StreamRecords, part: u32, run: &Run, lists_commands: bool) -> FlushedStream {
    let (cut, place) = (&records.cut, run.place);
    let (fencing, trim) = if place.end_seq == cut.tail.seq_num {
        (cut.fencing.clone(), cut.trim)
    } else if planted(Bug::PortionWithoutCommands) {
        (Fencing::default(), 0)
    } else {
        commanded(&records.frames, place.first_seq..place.end_seq)
    };
    // Until the last run is committed, the checkpoint stays and a takeover finds the stamps. A backup has no chunks, so
    // the check value of the key comes with the first records.
    let producers = if place.end_seq == cut.tail.seq_num {
        cut.producers.clone()
    } else {
        let key_check = cut.producers.as_ref().and_then(|it| it.key_check);
        key_check.map(|it| Box::new(Producers::of_key_check(it)))
    };
    FlushedStream {
        stream: cut.stream,
        streamlet: cut.streamlet,
        records: FlushedRecords::Run(FlushedRun { part, place }),
        fencing,
        trim,
        forgotten: cut.forgotten.min(place.end_seq),
        producers,
        commands: if lists_commands {
            CommandRun::of(
                commands(&records.frames, place.first_seq..place.end_seq).map(|(seq_num, _)| seq_num),
            )
        } else {
            Vec::new()
        },
    }
}

/// The last fence and the highest trim point among these records.
fn commanded(frames: &[Frame], records: Range<SeqNum>) -> (Fencing, SeqNum) {
    let (mut fencing, mut trim) = (Fencing::default(), 0);
    for (seq_num, command) in commands(frames, records) {
        fencing.apply(&mut trim, seq_num, &command);
    }
    (fencing, trim)
}

fn commands(frames: &[Frame], records: Range<SeqNum>) -> impl Iterator<Item = (SeqNum, StoredCommand)> {
    frames
        .iter()
        .filter(move |frame| records.contains(&frame.header.first_seq))
        .flat_map(|frame| commands_in(frame).expect("a durable frame holds a valid batch"))
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{Epoch, FlushSeq, StreamletId};
    use millrace_api::position::StreamPosition;
    use millrace_api::segment::SegmentOrigin;

    use super::*;
    use crate::fixture::{CHANNEL, STREAM, batch};
    use crate::flush::StreamSnapshot;

    #[test]
    fn every_run_has_the_key_check_and_only_the_last_has_the_other_state() {
        let key_check = Producers::of_key_check(7);
        let all = Producers {
            stream_seq: Some(b"a".into()),
            ..key_check.clone()
        };
        let cut = StreamSnapshot {
            producers: Some(Box::new(all.clone())),
            stream: STREAM,
            streamlet: StreamletId(1),
            first_seq: 0,
            tail: StreamPosition::new(2, 1001),
            fencing: Fencing::default(),
            trim: 1,
            forgotten: 2,
        };
        let frames = vec![batch(0, 1), batch(1, 1)];
        let id = |part| SegmentObjectId {
            channel: CHANNEL,
            epoch: Epoch(1),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(1),
            part,
        };
        let runs = objects(vec![StreamRecords { cut, frames }], 1, true, id).streams;
        let states: Vec<_> = runs
            .into_iter()
            .map(|it| (*it.producers.unwrap(), it.trim, it.forgotten))
            .collect();
        assert_eq!(states, [(key_check, 0, 1), (all, 1, 2)]);
    }
}
