//! Random commands of the Durable Streams protocol, and the invariants of forks, deadlines and producers.

use std::collections::BTreeMap;

use millrace_api::durable::Expiry;
use millrace_api::id::*;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::{ForkRequest, Producers, StreamRecord};
use millrace_metadata::record::{Period, Uptime, Uptimes};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{ProducerChanges, StreamProducers};
use proptest::option::{of, weighted};
use proptest::prelude::*;

use super::durable::{create, finish};
use super::harness::*;
use super::producers::stamp;
use super::random::{self, Seen, all_behind, basin};
use super::random_segments::one_of;

pub fn id() -> impl Strategy<Value = StreamId> {
    (1u128..9).prop_map(StreamId)
}

prop_compose! {
    fn creation()(
        name in "s[0-5]", id in id(), has_first_append in any::<bool>(), replaces in of(id()),
        expiry in of(prop_oneof![(0u64..20).prop_map(Expiry::TtlSecs), (1u64..30_000).prop_map(Expiry::AtMs)]),
        fork in of((of(0u64..3), 0u64..2)), start in 0u64..3, cipher in random::cipher(),
        most in weighted(0.1, 0u64..6), channel in weighted(0.2, (1u32..4).prop_map(ChannelId)),
    ) -> CreateDurableStream {
        let mut c = CreateDurableStream { most, channel, replaces, start, cipher, ..create(&name, id.0) };
        c.create.basin = basin(0);
        c.settings.expiry = expiry;
        c.settings.has_first_append = has_first_append && fork.is_none();
        c.settings.fork = fork.map(|(offset, sub_offset)| ForkRequest { source: stream_name("s0"), offset, sub_offset });
        c
    }
}

pub fn commands() -> BoxedStrategy<Command> {
    let renewal = || (id(), 0u64..30_000).prop_map(|(stream, now_ms)| RenewStream { stream, now_ms });
    prop_oneof![
        3 => creation().prop_map(Command::from),
        2 => (id(), id(), 0u64..8, of(Just(0))).prop_map(|(fork, source, tail, body_from)| {
            FinishFork { body_from, ..finish(fork.0, source.0, tail) }.into()
        }),
        1 => prop_oneof![
            renewal().prop_map(Command::from),
            proptest::collection::vec(renewal(), 0..4).prop_map(|streams| RenewStreams { streams }.into()),
            (1u64..9).prop_map(|since_ms| {
                let periods = vec![Period { since_ms, until_ms: 10 }];
                SetUptime { uptime: Uptimes { full: Uptime { periods }, ..Uptimes::default() } }.into()
            }),
        ],
        1 => (id(), 0u64..30_000).prop_map(|(stream, now_ms)| ExpireStream { stream, now_ms }.into()),
    ]
    .boxed()
}

pub fn closed_at() -> impl Strategy<Value = Option<u64>> {
    weighted(0.15, 0u64..4)
}

pub fn producers() -> impl Strategy<Value = Option<Box<Producers>>> {
    let change = |(key, end, forgotten)| {
        Box::new(Producers {
            forgotten,
            key_check: (key == 2).then_some(7),
            ..stamp(key, end)
        })
    };
    weighted(0.3, (0u128..3, 1u64..6, of(0u64..2)).prop_map(change))
}

/// Makes most guesses right.
pub fn steer(view: View<'_>, command: &mut Command) {
    let live = || {
        let streams = view.streams_after(None, 0).unwrap();
        streams.into_iter().filter(|it| it.deletion.is_none())
    };
    match command {
        Command::CreateDurableStream(c) if c.replaces > Some(StreamId(2)) => {
            c.replaces = live().find(|it| it.name == c.create.name).map(|it| it.id);
        }
        Command::FinishFork(c) if c.tail > 0 => {
            if let Some(fork) = live().find(StreamRecord::is_forking) {
                (c.stream, c.tail) = (fork.id, fork.tail.seq_num);
                let sources = live().filter(|it| it.durable.is_some() && !it.is_importing());
                c.source = one_of(&Vec::from_iter(sources.map(|it| it.id)), c.source);
            }
        }
        _ => {}
    }
}

pub fn check(state: &dyn Read, streams: &BTreeMap<StreamId, StreamRecord>) {
    for stream in streams.values() {
        let forks = streams.values().filter(|it| it.fork_of == Some(stream.id));
        assert_eq!(stream.forks, forks.count() as u64, "forks are counted");
        if let Some(source) = stream.fork_of {
            assert!(streams.contains_key(&source), "a source keeps its row");
            assert!(
                stream.deletion.is_none() || stream.forks > 0,
                "a deleted fork without forks releases its source"
            );
        }
        assert!(stream.fencing.closed_at < Some(stream.tail.seq_num));
    }
    let changes = all_behind::<ProducerChanges>(state, ProducerChanges::PREFIX);
    for (id, _) in [
        all_behind::<StreamProducers>(state, StreamProducers::PREFIX),
        changes,
    ]
    .concat()
    {
        let table = View::new(state)
            .producers(id)
            .unwrap()
            .expect("changes have a table");
        let tail = streams.get(&id).expect("producers have a stream").tail.seq_num;
        assert!(table.entries.is_sorted_by(|a, b| a.key < b.key));
        assert!(
            table
                .entries
                .iter()
                .all(|it| table.forgotten < Some(it.end) && it.end <= tail)
        );
    }
}

pub fn check_step(command: &Command, before: &Seen, after: &Seen) {
    for (id, was) in &before.streams {
        let Some(is) = after.streams.get(id) else { continue };
        let closed_at = was.fencing.closed_at;
        assert!(
            closed_at.is_none() || is.fencing.closed_at == closed_at,
            "a closed stream stays closed"
        );
        if !was.is_importing() {
            let mut expected = was.durable.clone();
            if let (Command::ForgetProducers(c), Some(expected)) = (command, &mut expected)
                && c.stream == *id
            {
                let tags = is.durable_settings().into_owned().tags;
                assert!(tags.continues(expected.tags.own, c.through));
                expected.tags = tags;
            }
            assert_eq!(is.durable, expected);
            assert!(is.deadline_ms >= was.deadline_ms, "a deadline never moves back");
        }
        assert!(
            was.deletion.is_none() || is.forks <= was.forks,
            "a deleted stream gets no forks"
        );
        match command {
            _ if was.deletion == is.deletion => {}
            Command::ExpireStream(c) => assert!(is_overdue(was, c.now_ms), "nothing expires early"),
            Command::DeleteDueStreams(c) => assert!(
                c.expired
                    .iter()
                    .any(|it| it.stream == *id && is_overdue(was, it.now_ms))
                    || (was.open.is_none()
                        && was.trim == was.tail.seq_num
                        && was.config.delete_on_empty_min_age_secs > 0),
                "only expired and empty streams are due"
            ),
            Command::CreateDurableStream(_) => assert!(was.open.is_none() && was.tail.seq_num == 0),
            _ => {}
        }
    }
}

pub fn is_overdue(stream: &StreamRecord, now_ms: u64) -> bool {
    stream.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
}
