//! The streamlets of a stream tile it: the open one begins where the last one ended, that end never moves back, and no
//! streamlet is on two channels (I4, I2, as far as metadata says). A fence is in the stream's row as soon as its record is.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use millrace_api::id::ChannelId;
use millrace_metadata::query::{StreamRecord, View};

/// Streams of a basin that one look takes in.
const STREAMS_MAX: usize = 1000;

#[derive(Default)]
pub struct Streams {
    /// By stream: the tail at its last flush or rest, its trim point, and the index of the state that said so.
    rested: BTreeMap<String, (u64, u64, u64)>,
    /// By stream: the channel that has it, or had it last.
    channels: BTreeMap<String, ChannelId>,
    /// By stream: where the fence stood in the state that `rested` is from.
    fences: BTreeMap<String, Option<u64>>,
    /// Streams that changed their channel while they rested, for the trace.
    pub moved: Vec<String>,
}

impl Streams {
    /// `each` is given every stream, too.
    pub fn check(
        &mut self,
        node: u64,
        view: &View<'_>,
        mut each: impl FnMut(&StreamRecord) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let index = view.applied_index()?;
        let mut open = BTreeSet::new();
        for basin in view.list_basins("", "", STREAMS_MAX)?.items {
            for entry in view.list_streams(basin.id, "", "", STREAMS_MAX)?.items {
                let Some(stream) = view.stream_by_id(entry.id)? else {
                    continue;
                };
                each(&stream)?;
                let name = format!("{} ({})", stream.name, stream.id);
                let (tail, trim) = (stream.tail.seq_num, stream.trim);
                ensure!(
                    trim <= tail,
                    "I4: stream {name} is trimmed to {trim}, behind its tail {tail}"
                );
                if let Some(streamlet) = stream.open {
                    let start = streamlet.start.seq_num;
                    ensure!(
                        start <= tail,
                        "I4: stream {name} was flushed to {tail}, and its open streamlet begins at {start}"
                    );
                    ensure!(
                        open.insert(streamlet.streamlet),
                        "I4: two streams have streamlet {:?}",
                        streamlet.streamlet
                    );
                }
                let now = (tail, trim, index);
                let (tail_before, trim_before, at) = *self.rested.get(&name).unwrap_or(&(0, 0, 0));
                if index >= at {
                    ensure!(
                        tail >= tail_before && trim >= trim_before,
                        "I2: on node {node} stream {name} went from tail {tail_before} and trim {trim_before} back to \
                         {tail} and {trim}"
                    );
                    let fence = stream.fencing.seq_num;
                    let is_new = fence > self.fences.insert(name.clone(), fence).flatten();
                    // The end of an import sets a token without a record.
                    if let Some(fence) = fence.filter(|_| is_new && stream.import.is_none()) {
                        ensure!(
                            fence >= tail_before,
                            "I2: stream {name} was flushed to {tail_before} without its fence at {fence}"
                        );
                    }
                    if let Some(channel) = stream.open.map(|open| open.channel) {
                        let before = self.channels.insert(name.clone(), channel);
                        let moved = before.filter(|before| *before != channel);
                        self.moved.extend(moved.map(|before| {
                            format!("stream {name} was on channel {before}, and woke on {channel}")
                        }));
                    }
                    self.rested.insert(name, now);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::StreamletId;
    use millrace_api::position::StreamPosition;
    use millrace_metadata::record::OpenStreamlet;

    use super::*;
    use crate::invariant::replica::Replica;

    fn at(seq_num: u64) -> StreamPosition {
        StreamPosition {
            seq_num,
            timestamp: 0,
        }
    }

    #[test]
    fn a_gap_between_streamlets_is_found() {
        let mut replica = Replica::new();
        replica.forge(|stream| {
            stream.open = Some(OpenStreamlet {
                channel: ChannelId(1),
                streamlet: StreamletId(9),
                start: at(1),
                offer: None,
            });
        });
        assert!(Streams::default().check(1, &replica.view(), |_| Ok(())).is_err());
    }

    #[test]
    fn a_tail_that_goes_back_is_found() {
        let mut streams = Streams::default();
        let mut replica = Replica::new();
        replica.forge(|stream| stream.tail = at(5));
        streams.check(1, &replica.view(), |_| Ok(())).unwrap();
        let behind = Replica::new();
        streams
            .check(2, &behind.view(), |_| Ok(()))
            .expect("a replica that is behind has an older tail");
        replica.forge(|stream| stream.tail = at(4));
        assert!(streams.check(1, &replica.view(), |_| Ok(())).is_err());
    }

    #[test]
    fn a_fence_that_comes_after_its_record_is_found() {
        let mut streams = Streams::default();
        let mut replica = Replica::new();
        for (tail, fence, is_sound) in [
            (5, 2, true),
            (8, 2, true),
            (9, 8, true),
            (12, 8, true),
            (14, 11, false),
        ] {
            replica.forge(|stream| {
                stream.tail = at(tail);
                stream.fencing.seq_num = Some(fence);
            });
            let seen = streams.check(1, &replica.view(), |_| Ok(()));
            assert_eq!(seen.is_ok(), is_sound, "tail {tail}: {seen:?}");
        }
    }

    #[test]
    fn a_stream_that_woke_on_another_channel_is_told_once() {
        let mut streams = Streams::default();
        let mut replica = Replica::new();
        for channel in [1, 1, 2, 2] {
            replica.forge(|stream| {
                stream.open = Some(OpenStreamlet {
                    channel: ChannelId(channel),
                    streamlet: StreamletId(9),
                    start: at(0),
                    offer: None,
                });
            });
            streams.check(1, &replica.view(), |_| Ok(())).unwrap();
        }
        assert_eq!(streams.moved.len(), 1, "{:?}", streams.moved);
    }

    #[test]
    fn a_trim_behind_the_tail_is_found() {
        let mut replica = Replica::new();
        replica.forge(|stream| stream.trim = 1);
        assert!(Streams::default().check(1, &replica.view(), |_| Ok(())).is_err());
    }
}
