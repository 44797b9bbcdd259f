//! The commands that combine others, and the cache of names over a real state.

use std::sync::Arc;

use millrace_api::config::{BasinConfig, StorageClass};
use millrace_api::id::*;
use proptest::collection::vec;
use proptest::prelude::*;

use super::harness::*;
use super::random::{self, basin, mode};
use crate::apply::apply;
use crate::command::*;
use crate::query::{StateReader, View};
use crate::record::StreamRecord;
use crate::refused::Refused;
use crate::state::table::{AppliedTable, ReadTable};
use crate::state::txn::Txn;
use crate::store::state::StateDb;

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
    ]
    .boxed()
}

pub fn steer(view: View<'_>, command: &mut Command) {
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

fn creation(name: &str, id: u128) -> CreateActiveStream {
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

fn stale_deactivation(stream: StreamId) -> DeactivateStream {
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

fn deactivation(view: View<'_>, stream: &StreamRecord) -> DeactivateStream {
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

#[test]
fn one_entry_creates_and_activates_and_a_second_changes_nothing() {
    let mut model = Model::with_channel();
    let created = model.ok(creation("s", 1));
    assert_eq!(created.stream, model.by_id(1));
    let open = created.stream.open.unwrap();
    assert_eq!(
        (open.channel, open.streamlet),
        (CHANNEL, StreamletId(model.index))
    );
    assert_eq!(model.view().open_streams(CHANNEL, 10).unwrap(), [StreamId(1)]);

    model.deactivate(1, 0, 400);
    let dormant = model.by_id(1);
    for (id, outcome) in [(1, Outcome::Created), (2, Outcome::Noop)] {
        let again = model.ok(creation("s", id));
        assert_eq!((again.outcome, &again.stream), (outcome, &dormant));
    }
    model.ok(delete_stream("s"));
    let refused = model.refused(creation("s", 3));
    assert!(matches!(refused, Refused::StreamDeletionPending(_)), "{refused}");
}

#[test]
fn a_new_stream_stays_dormant_if_the_channel_does_not_fit() {
    let mut model = Model::with_channel();
    let other_class = CreateActiveStream {
        class: StorageClass::Standard,
        ..creation("class", 1)
    };
    let no_channel = CreateActiveStream {
        channel: ChannelId(99),
        ..creation("channel", 2)
    };
    assert_eq!(model.ok(other_class).stream.open, None);
    assert_eq!(model.ok(no_channel).stream.open, None);
    model.ok(expire(1, 1));
    assert_eq!(model.ok(creation("unowned", 3)).stream.open, None);
    assert!(model.view().open_streams(CHANNEL, 10).unwrap().is_empty());
}

#[test]
fn the_limit_on_streams_refuses_the_whole_entry() {
    let mut model = Model::with_channel();
    model.ok(CountStreams { basin: basin_name() });
    let limited = |name, id| CreateActiveStream {
        most: Some(1),
        ..creation(name, id)
    };
    model.ok(limited("first", 1));
    model.ok(limited("first", 2));
    assert_eq!(model.refused(limited("second", 3)), Refused::stream_limit(1));
}

#[test]
fn a_refused_deactivation_does_not_affect_the_others() {
    let mut model = Model::with_active(&[1, 2, 3]);
    let mut streams = Vec::from([1, 2, 3].map(|id| deactivation(model.view(), &model.by_id(id))));
    streams[1].epoch = Epoch(7);
    model.ok(DeactivateStreams { streams });
    assert_eq!(model.view().open_streams(CHANNEL, 10).unwrap(), [StreamId(2)]);

    let streams = vec![stale_deactivation(StreamId(2)); BULK_STREAMS_MAX + 1];
    assert!(matches!(
        model.refused(DeactivateStreams { streams }),
        Refused::Invalid(_)
    ));
}

#[test]
fn only_closed_deleting_streams_with_few_segments_are_purged_together() {
    let mut model = Model::with_active(&[1, 2, 3, 4]);
    model.ok(model.flush_of(&[(1, 1), (2, 1), (3, 1), (4, 1)]));
    for _ in 0..PURGED_SEGMENTS_MAX {
        model.ok(model.flush_of(&[(4, 1)]));
    }
    for id in [1, 2, 4] {
        model.deactivate(id, 0, 400);
    }
    for name in ["s1", "s3", "s4"] {
        model.ok(delete_stream(name));
    }
    let others = |model: &Model| [2, 3, 4].map(|id| (model.by_id(id), model.segments(id)));
    let before = others(&model);
    let streams = Vec::from([1, 2, 3, 4].map(StreamId));
    model.ok(PurgeStreams { streams, now_ms: 500 });
    assert_eq!((model.stream("s1"), model.segments(1)), (None, Vec::new()));
    assert_eq!(others(&model), before);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn cached_lookups_equal_the_rows_after_every_command(commands in random::commands(120)) {
        let db = Arc::new(StateDb::in_memory().unwrap());
        let (state, mut model) = (StateReader::new(db.clone()), Model::default());
        // So that a name changes hands in every run.
        let recreation: [Command; 9] = [
            create_basin(BasinConfig::default()).into(),
            create_stream("s4", 100).into(),
            delete_stream("s4").into(),
            PurgeStream { stream: StreamId(100) }.into(),
            create_stream("s4", 101).into(),
            SetVersion { version: crate::version::VERSION_MAX }.into(),
            delete_stream("s4").into(),
            super::durable::create("s4", 102).into(),
            PurgeStream { stream: StreamId(101) }.into(),
        ];
        for command in commands.into_iter().chain(recreation) {
            let command = random::steer(&mut model, command);
            let _ = model.run(command.clone());
            let mut txn = Txn::new(&*db);
            let at = model.state.row::<AppliedTable>(&()).unwrap().unwrap().last.unwrap();
            let _ = apply(&mut txn, &command, at).unwrap();
            db.commit(txn.into_changes()).unwrap();

            prop_assert_eq!(state.cached_channels().unwrap().to_vec(), state.channels().unwrap());
            for basin_name in [basin(0), basin(1), basin_name()] {
                let basin = state.basin(&basin_name).unwrap();
                for name in (0..5).map(|s| stream_name(&format!("s{s}"))) {
                    let row = basin.as_ref().and_then(|basin| state.stream(basin.id, &name).unwrap());
                    let found = state.cached_stream(&basin_name, &name).or_else(|| {
                        state.find_stream(basin.as_ref()?, &name).unwrap()
                    });
                    prop_assert_eq!(found.as_deref(), row.as_ref());
                }
            }
        }
    }
}
