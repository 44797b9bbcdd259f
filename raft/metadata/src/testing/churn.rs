//! Random commands that combine others.

use millrace_api::config::StorageClass;
use millrace_api::id::*;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::StreamRecord;
use proptest::collection::vec;
use proptest::prelude::*;

use super::harness::*;
use super::random::{basin, mode};

/// Random commands. [`steer`] makes the deactivations fit.
pub fn commands() -> BoxedStrategy<Command> {
    let ids = || vec((1u128..9).prop_map(StreamId), 0..4);
    let most = proptest::option::weighted(0.2, 0u64..6);
    prop_oneof![
        (0u8..2, 0u8..5, 1u128..9, mode(), most, 1u32..4).prop_map(|(b, s, id, mode, most, channel)| {
            let mut command = creation(&format!("s{s}"), id);
            (command.create.basin, command.create.mode) = (basin(b), mode);
            (command.most, command.channel) = (most, ChannelId(channel));
            command.into()
        }),
        (ids(), super::random_durable::closed_at()).prop_map(|(ids, closed_at)| {
            let mut streams: Vec<_> = ids.into_iter().map(stale_deactivation).collect();
            if let Some(last) = streams.last_mut() {
                last.fencing.closed_at = closed_at;
            }
            DeactivateStreams { streams }.into()
        }),
        (ids(), 0u64..10_000).prop_map(|(streams, now_ms)| PurgeStreams { streams, now_ms }.into()),
        (ids(), 0u64..10_000).prop_map(|(ids, now_ms)| ExpireRecords {
            streams: ids.into_iter().map(|id| expiry(id, now_ms)).collect()
        }
        .into()),
        (ids(), 0u32..3).prop_map(|(ids, limit)| DropTrimmedSegments {
            streams: ids
                .into_iter()
                .map(|stream| DropSegments {
                    stream,
                    limit,
                    now_ms: 5
                })
                .collect()
        }
        .into()),
        (ids(), 0u64..30_000).prop_map(|(ids, now_ms)| deletion(&ids, now_ms).into()),
        ids().prop_map(|ids| CloseStreamlets {
            streams: ids
                .into_iter()
                .map(|id| closing(&stale_deactivation(id)))
                .collect()
        }
        .into()),
        (1u64..4).prop_map(|seq| {
            let object = SegmentObjectId {
                channel: CHANNEL,
                epoch: Epoch(1),
                origin: SegmentOrigin::Flush,
                seq: FlushSeq(seq),
                part: 0,
            };
            MarkSorted {
                objects: vec![object],
            }
            .into()
        }),
    ]
    .boxed()
}

pub fn steer(view: View<'_>, command: &mut Command) {
    if let Command::CloseStreamlets(c) = command {
        for one in &mut c.streams {
            if let Some(stream) = view.stream_by_id(one.stream).unwrap() {
                *one = closing(&deactivation(view, &stream));
            }
        }
    }
    if let Command::DeactivateStreams(c) = command {
        for one in &mut c.streams {
            if let Some(stream) = view.stream_by_id(one.stream).unwrap() {
                *one = DeactivateStream {
                    fencing: one.fencing.clone(),
                    ..deactivation(view, &stream)
                };
            }
        }
    }
}

pub fn creation(name: &str, id: u128) -> CreateActiveStream {
    CreateActiveStream {
        create: CreateStream {
            mode: CreateMode::Auto,
            ..create_stream(name, id)
        },
        most: None,
        channel: CHANNEL,
        class: StorageClass::Express,
    }
}

pub fn stale_deactivation(stream: StreamId) -> DeactivateStream {
    DeactivateStream {
        stream,
        streamlet: StreamletId(1),
        channel: CHANNEL,
        epoch: Epoch(1),
        tail: Default::default(),
        flushed: 0,
        fencing: Default::default(),
        trim: 0,
        forgotten: 0,
        now_ms: 400,
    }
}

pub fn deactivation(view: View<'_>, stream: &StreamRecord) -> DeactivateStream {
    let Some(open) = stream.open else {
        return stale_deactivation(stream.id);
    };
    DeactivateStream {
        streamlet: open.streamlet,
        channel: open.channel,
        epoch: view.channel(open.channel).unwrap().unwrap().epoch,
        tail: stream.tail,
        flushed: stream.tail.seq_num,
        forgotten: stream.tail.seq_num,
        ..stale_deactivation(stream.id)
    }
}

/// At a time when any finite retention has passed.
pub fn expiry(stream: StreamId, appended_before_ms: u64) -> ExpireSegments {
    ExpireSegments {
        stream,
        appended_before_ms,
        limit: 2,
        now_ms: 1 << 41,
    }
}

/// Names each stream both as expired and as empty.
pub fn deletion(ids: &[StreamId], now_ms: u64) -> DeleteDueStreams {
    DeleteDueStreams {
        expired: ids
            .iter()
            .map(|&stream| ExpireStream { stream, now_ms })
            .collect(),
        empty: ids
            .iter()
            .map(|&stream| DeleteEmptyStream { stream, now_ms })
            .collect(),
    }
}

fn closing(of: &DeactivateStream) -> CloseStreamlet {
    CloseStreamlet {
        stream: of.stream,
        streamlet: of.streamlet,
        channel: of.channel,
        epoch: of.epoch,
    }
}
