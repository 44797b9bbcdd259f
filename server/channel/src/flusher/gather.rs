//! Gathers the records of a flush by stream: from memory, and from chunks that memory has not kept.
//!
//! ```text
//!  oldest                                      newest
//!  chunks to read back, READS at a time │ frames in memory
//!  └─ portion ─┘└─ portion ─┘└──── last portion ─────────┘
//! ```
//!
//! Everything that the flush snapshot names is in one of the portions. Nothing durable is ever left out: the last
//! portion checks that.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::id::{ChannelId, StreamId};
use millrace_api::position::SeqNum;
use millrace_server_base::config::FlushLimits;
use millrace_server_segments::compactor::choose::SMALL_RUNS_MAX;
use millrace_wal::{ChunkId, Frame, FrameKind};

use crate::flush::{FlushPlan, StreamSnapshot};
use crate::wals::Wals;

/// Chunks that are read at a time.
const READS: usize = 8;
/// Before a failed read is made again.
const READ_PAUSE: Duration = Duration::from_secs(1);
/// How often a chunk is read before the flush that needs it lets others go first.
const READS_IN_TURN: u32 = 3;
// Otherwise the compactor would join the objects of each large flush again.
const _: () = assert!(FlushLimits::LOCAL_COMMIT_STREAMS as u64 > SMALL_RUNS_MAX);
/// A commit also ends once its tables of producers have this many bytes.
const SHARE_PRODUCER_BYTES: usize = 1 << 20;

/// The records of one stream that a portion has.
pub struct StreamRecords {
    pub cut: StreamSnapshot,
    /// In order and without gap.
    pub frames: Vec<Frame>,
}

impl StreamRecords {
    pub fn bytes(&self) -> u64 {
        self.frames.iter().map(|frame| frame.bytes.len() as u64).sum()
    }
}

/// One portion of a flush, by stream. Two lists, because a list for each of very many streams would take more memory
/// than their frames.
pub struct Records {
    /// The streams in the portion. The last portion has every stream of the flush, even one without frames there.
    cuts: Vec<StreamSnapshot>,
    /// Ordered by stream, then by sequence number.
    frames: Vec<Frame>,
    pub is_last: bool,
}

impl Records {
    /// The portion in shares that one commit each can name. At least one, because the last commit moves the checkpoint.
    pub fn shares(self, streams_max: usize) -> impl Iterator<Item = Vec<StreamRecords>> {
        let mut cuts = self.cuts.into_iter();
        let mut frames = self.frames.into_iter();
        let mut first = true;
        std::iter::from_fn(move || {
            let (mut share, mut producer_bytes) = (Vec::new(), 0);
            while share.len() < streams_max
                && producer_bytes < SHARE_PRODUCER_BYTES
                && let Some(cut) = cuts.next()
            {
                producer_bytes += cut.producers.as_ref().map_or(0, |it| it.encoded_len_max());
                share.push(of_stream(cut, &mut frames));
            }
            let wanted = !share.is_empty() || first;
            first = false;
            wanted.then_some(share)
        })
    }
}

/// Takes the stream's frames off the front.
fn of_stream(cut: StreamSnapshot, frames: &mut std::vec::IntoIter<Frame>) -> StreamRecords {
    let own = |frame: &&Frame| frame.header.stream == cut.stream;
    let count = frames.as_slice().iter().take_while(own).count();
    StreamRecords {
        frames: frames.take(count).collect(),
        cut,
    }
}

/// The records that a flush plan names, in portions: of a large backlog only a little is in memory at a time.
pub struct Gathering {
    channel: ChannelId,
    wanted: FrameFilter,
    /// Chunks that memory has not kept, the oldest first.
    chunks: VecDeque<ChunkId>,
    /// Frames that memory has kept. They are newer than all of `chunks`.
    buffered: Vec<Frame>,
    /// A portion ends when it has this many bytes of frames from chunks.
    portion_bytes: u64,
}

impl Gathering {
    /// Takes the streams and frames out of the plan.
    pub fn new(channel: ChannelId, plan: &mut FlushPlan) -> Self {
        Self {
            channel,
            wanted: FrameFilter::new(std::mem::take(&mut plan.streams)),
            chunks: plan.log.chunks(plan.read_from, plan.buffered_from).into(),
            buffered: std::mem::take(&mut plan.frames),
            portion_bytes: plan.portion_bytes,
        }
    }

    /// The next portion, the oldest records first. Fails with a chunk that cannot be read at the moment; the next call
    /// goes on there.
    pub async fn next(&mut self, wals: &Wals) -> Result<Records, ChunkId> {
        let (mut frames, mut bytes) = (Vec::new(), 0);
        while bytes < self.portion_bytes && !self.chunks.is_empty() {
            let next = self.chunks.iter().take(READS);
            for chunk in join_all(next.map(|chunk| frames_of(wals, *chunk))).await {
                match chunk {
                    Ok(mut chunk) => {
                        self.chunks.pop_front();
                        chunk.retain(|frame| self.wanted.take(frame));
                        bytes += chunk.iter().map(|frame| frame.bytes.len() as u64).sum::<u64>();
                        frames.append(&mut chunk);
                    }
                    Err(unread) if frames.is_empty() => return Err(unread),
                    // The next call comes upon the chunk again.
                    Err(_) => return Ok(self.wanted.portion(frames)),
                }
            }
        }
        if !self.chunks.is_empty() {
            return Ok(self.wanted.portion(frames));
        }
        let mut buffered = std::mem::take(&mut self.buffered);
        buffered.retain(|frame| self.wanted.take(frame));
        if frames.is_empty() {
            frames = buffered;
        } else {
            frames.append(&mut buffered);
        }
        Ok(self.wanted.rest(self.channel, frames))
    }
}

/// Returns when the chunk can be read, however long that takes.
pub async fn readable(wals: &Wals, chunk: ChunkId) {
    while read(wals, chunk).await.is_none() {
        tokio::time::sleep(READ_PAUSE).await;
    }
}

/// Which frames belong to a flush.
struct FrameFilter {
    /// Sorted by stream.
    cuts: Vec<StreamSnapshot>,
    /// For each of them, the first record that was not taken yet.
    next: Vec<SeqNum>,
}

impl FrameFilter {
    fn new(mut cuts: Vec<StreamSnapshot>) -> Self {
        cuts.sort_unstable_by_key(|cut| cut.stream);
        let next = cuts.iter().map(|cut| cut.first_seq).collect();
        Self { cuts, next }
    }

    /// Whether the frame belongs to the flush: it does not if it is of another streamlet, or already in segments.
    /// Frames of a stream must be asked about in order.
    fn take(&mut self, frame: &Frame) -> bool {
        let header = &frame.header;
        let Ok(at) = self.cuts.binary_search_by_key(&header.stream, |cut| cut.stream) else {
            return false;
        };
        let wanted = header.kind == FrameKind::Records
            && header.streamlet == self.cuts[at].streamlet
            && header.first_seq >= self.next[at];
        if wanted {
            self.next[at] = header.end_seq();
        }
        wanted
    }

    /// A portion after which others follow.
    fn portion(&self, mut frames: Vec<Frame>) -> Records {
        frames.sort_by_cached_key(place);
        let of_streams = frames.chunk_by(|one, next| one.header.stream == next.header.stream);
        let cuts = of_streams.map(|frames| {
            let stream = frames[0].header.stream;
            let at = self.cuts.binary_search_by_key(&stream, |cut| cut.stream);
            self.cuts[at.expect("it was taken")].clone()
        });
        Records {
            cuts: cuts.collect(),
            frames,
            is_last: false,
        }
    }

    /// The last portion. Panics if a record of the flush snapshot was in none of the portions.
    fn rest(&mut self, channel: ChannelId, mut frames: Vec<Frame>) -> Records {
        let cuts = std::mem::take(&mut self.cuts);
        for (cut, end) in cuts.iter().zip(&self.next) {
            assert_eq!(
                *end, cut.tail.seq_num,
                "channel {channel}: the chunks of a flush hold every record of stream {} that is durable",
                cut.stream
            );
        }
        frames.sort_by_cached_key(place);
        Records {
            cuts,
            frames,
            is_last: true,
        }
    }
}

/// The order of frames in a portion.
fn place(frame: &Frame) -> (StreamId, SeqNum) {
    (frame.header.stream, frame.header.first_seq)
}

/// Reads a chunk a few times; fails with its id.
async fn frames_of(wals: &Wals, chunk: ChunkId) -> Result<Vec<Frame>, ChunkId> {
    for _ in 1..READS_IN_TURN {
        if let Some(frames) = read(wals, chunk).await {
            return Ok(frames);
        }
        tokio::time::sleep(READ_PAUSE).await;
    }
    read(wals, chunk).await.ok_or(chunk)
}

async fn read(wals: &Wals, chunk: ChunkId) -> Option<Vec<Frame>> {
    let read = match wals.of_channel(chunk.channel) {
        Ok(wal) => wal.chunk(chunk).await,
        Err(error) => Err(error.into()),
    };
    match read {
        Ok(Some(decoded)) => return Some(decoded.frames),
        Ok(None) => {
            tracing::error!(
                chunk = %chunk.key(),
                "an acknowledged chunk is missing and cannot be flushed; this is harmless only if another process has taken the channel over"
            );
        }
        Err(error) => {
            tracing::warn!(chunk = %chunk.key(), %error, "failed to read a chunk for a flush; will retry");
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::{BufMut, BytesMut};
    use millrace_api::id::{ChunkSeq, Epoch, StreamletId, WriterId, ZoneGen};
    use millrace_api::position::StreamPosition;
    use millrace_metadata::query::Fencing;
    use millrace_wal::fault::{Fault, FaultStore, Faults, Op, Rule};
    use millrace_wal::{FrameFlags, FrameHeader, FrameWriter, MemoryStore, Wal, WalOptions, Zone, ZoneStore};

    use super::*;
    use crate::fixture::{CHANNEL, STREAM, chunk};

    const SHARE_STREAMS_MAX: usize = FlushLimits::LOCAL_COMMIT_STREAMS;
    const STREAMLET: StreamletId = StreamletId(7);

    fn cut(stream: u128, first_seq: SeqNum, tail: SeqNum) -> StreamSnapshot {
        StreamSnapshot {
            producers: None,
            stream: StreamId(stream),
            streamlet: STREAMLET,
            first_seq,
            tail: StreamPosition::new(tail, 1),
            fencing: Fencing::default(),
            trim: 0,
            forgotten: 0,
        }
    }

    /// A frame of two records.
    fn frame(stream: u128, streamlet: StreamletId, first_seq: SeqNum) -> Frame {
        let mut buffer = BytesMut::new();
        let mut writer = FrameWriter::begin(&mut buffer, 10);
        writer.body().put_bytes(b'x', 10);
        writer.finish(FrameHeader {
            kind: FrameKind::Records,
            flags: FrameFlags::NONE,
            stream: StreamId(stream),
            streamlet,
            first_seq,
            record_count: 2,
            metered_bytes: 10,
            first_timestamp: 1,
            last_timestamp: 1,
            writer: WriterId(0),
            number: 0,
            body_len: 0,
            body_crc: 0,
        })
    }

    fn records(cuts: Vec<StreamSnapshot>, mut frames: Vec<Frame>) -> Records {
        let mut wanted = FrameFilter::new(cuts);
        frames.retain(|frame| wanted.take(frame));
        wanted.rest(ChannelId(1), frames)
    }

    #[test]
    fn a_flush_takes_what_is_wanted_of_each_stream_in_its_order() {
        let cuts = vec![cut(9, 4, 8), cut(3, 0, 4), cut(5, 2, 2)];
        let frames = vec![
            frame(9, StreamletId(6), 4),
            frame(9, STREAMLET, 2),
            frame(9, STREAMLET, 4),
            frame(3, STREAMLET, 0),
            frame(4, STREAMLET, 0),
            frame(3, STREAMLET, 2),
            frame(3, STREAMLET, 2),
            frame(9, STREAMLET, 6),
        ];
        let shares: Vec<_> = records(cuts, frames).shares(SHARE_STREAMS_MAX).collect();
        let taken: Vec<_> = shares
            .iter()
            .flatten()
            .map(|records| {
                let numbers = records.frames.iter().map(|frame| frame.header.first_seq);
                assert!(
                    records
                        .frames
                        .iter()
                        .all(|it| it.header.stream == records.cut.stream)
                );
                (records.cut.stream.0, numbers.collect::<Vec<_>>())
            })
            .collect();
        assert_eq!(taken, [(3, vec![0, 2]), (5, vec![]), (9, vec![4, 6])]);
    }

    #[test]
    fn a_flush_of_very_many_streams_has_several_shares_and_one_of_nothing_has_one() {
        let streams = 0..2 * SHARE_STREAMS_MAX as u128 + 1;
        let cuts: Vec<_> = streams.clone().map(|stream| cut(stream, 0, 0)).collect();
        let shares = records(cuts, Vec::new()).shares(SHARE_STREAMS_MAX);
        let lens: Vec<_> = shares.map(|share| share.len()).collect();
        assert_eq!(lens, [SHARE_STREAMS_MAX, SHARE_STREAMS_MAX, 1]);
        let nothing: Vec<_> = records(Vec::new(), Vec::new())
            .shares(SHARE_STREAMS_MAX)
            .map(|it| it.len())
            .collect();
        assert_eq!(nothing, [0]);
    }

    /// Chunks that are read together are taken together.
    #[tokio::test]
    async fn no_more_than_a_portion_is_in_memory_at_a_time() {
        const CHUNKS: u64 = 2 * READS as u64 + 1;
        let store = Arc::new(MemoryStore::new());
        for chunk in (0..CHUNKS).map(|slot| chunk(1, slot)) {
            store
                .upload(&chunk.meta().id.key(), &chunk.payload)
                .await
                .unwrap();
        }
        let wal = Wal::new(vec![Zone::new(store, ZoneGen(9))], 1, WalOptions::default());
        let wals = Wals::only(wal.unwrap());
        let chunks = (0..CHUNKS).map(|slot| ChunkId::new(CHANNEL, Epoch(1), ChunkSeq(slot)));
        let all = StreamSnapshot {
            streamlet: StreamletId(1),
            ..cut(STREAM.0, 0, CHUNKS)
        };
        for (portion_bytes, expected) in [(1, vec![READS, READS, 1]), (u64::MAX, vec![CHUNKS as usize])] {
            let mut gathering = Gathering {
                channel: CHANNEL,
                wanted: FrameFilter::new(vec![all.clone()]),
                chunks: chunks.clone().collect(),
                buffered: Vec::new(),
                portion_bytes,
            };
            let mut portions = Vec::new();
            loop {
                let records = gathering.next(&wals).await.expect("every chunk can be read");
                portions.push(records.frames.len());
                if records.is_last {
                    break;
                }
            }
            assert_eq!(portions, expected);
        }
    }

    #[test]
    fn a_portion_has_only_the_streams_that_are_in_it() {
        let mut wanted = FrameFilter::new(vec![cut(3, 0, 4), cut(5, 2, 2), cut(9, 4, 8)]);
        let mut seen = Vec::new();
        for (of, is_last) in [(vec![(9, 4), (3, 0)], false), (vec![(3, 2), (9, 6)], true)] {
            let frames = of
                .into_iter()
                .map(|(stream, first_seq)| frame(stream, STREAMLET, first_seq));
            let frames: Vec<_> = frames.filter(|frame| wanted.take(frame)).collect();
            let records = if is_last {
                wanted.rest(ChannelId(1), frames)
            } else {
                wanted.portion(frames)
            };
            assert_eq!(records.is_last, is_last);
            let streams = records.shares(SHARE_STREAMS_MAX).flatten();
            seen.extend(streams.map(|it| (it.cut.stream.0, it.frames.len())));
        }
        assert_eq!(seen, [(3, 1), (9, 1), (3, 1), (5, 0), (9, 1)]);
    }

    #[test]
    #[should_panic(expected = "hold every record")]
    fn a_flush_that_lacks_a_record_is_not_carried_out() {
        records(vec![cut(3, 0, 4)], vec![frame(3, STREAMLET, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_chunk_is_read_a_few_times_and_then_waited_for() {
        let (chunk, faults) = (chunk(1, 0), Faults::new(1));
        let (id, store) = (
            chunk.meta().id,
            FaultStore::new(Arc::new(MemoryStore::new()), faults.clone()),
        );
        store.upload(&id.key(), &chunk.payload).await.unwrap();
        let zones = vec![Zone::new(Arc::new(store), ZoneGen(1))];
        let wals = Wals::only(Wal::new(zones, 1, WalOptions::default()).unwrap());
        let fail = |times| faults.add(Rule::new(Fault::FailBefore).op(Op::Get).times(times));
        fail(u64::from(READS_IN_TURN) - 1);
        assert!(frames_of(&wals, id).await.is_ok());
        fail(20);
        assert_eq!(frames_of(&wals, id).await.err(), Some(id));
        readable(&wals, id).await;
        assert!(read(&wals, id).await.is_some());
    }

    #[test]
    fn full_tables_of_producers_are_spread_over_commits() {
        use millrace_metadata::query::{PRODUCERS_MAX, ProducerEntry, Producers};
        let entry = ProducerEntry {
            key: u128::MAX,
            epoch: 1 << 52,
            first_seq: 1 << 52,
            last_seq: 1 << 52,
            end: 1 << 63,
        };
        let full = Producers {
            entries: vec![entry; PRODUCERS_MAX],
            ..Producers::default()
        };
        let cuts = (0..200).map(|stream| StreamSnapshot {
            producers: Some(Box::new(full.clone())),
            ..cut(stream, 2, 2)
        });
        let sizes: Vec<_> = records(cuts.collect(), Vec::new())
            .shares(SHARE_STREAMS_MAX)
            .map(|share| share.len())
            .collect();
        assert_eq!(sizes.iter().sum::<usize>(), 200);
        assert!(sizes.iter().max().unwrap() * full.encode().len() < 2 * SHARE_PRODUCER_BYTES);
    }
}
