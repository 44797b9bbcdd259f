//! Imports of streams.

use millrace_api::config::{BasinConfig, Cipher, RetentionPolicy, StreamConfig};
use millrace_api::name::FencingToken;
use millrace_api::position::StreamPosition;

use crate::command::*;
use crate::record::{Fencing, Producers};
use crate::refused::Refused;
use crate::testing::harness::*;
use crate::testing::import::{ID, begin, end, imported, set_basin};
const START: u64 = 1 << 62;

fn skip(to: u64) -> SkipImport {
    SkipImport {
        stream: ID,
        to: StreamPosition::new(to, 0),
        now_ms: 6000,
    }
}

fn activate(model: &mut Model) {
    model.ok(ActivateStream {
        stream: ID,
        channel: CHANNEL,
    });
}

/// An import that began at [`START`], with ten flushed records. The stream is active.
fn with_records() -> Model {
    let mut model = Model::with_channel();
    model.ok(begin("s", 1, START));
    activate(&mut model);
    model.ok(model.flush_of(&[(1, 10)]));
    model
}

#[test]
fn an_import_is_resumed_only_with_its_origin_and_cipher() {
    let mut model = Model::with_channel();
    let made = model.ok(begin("s", 1, START)).stream;
    assert_eq!((made.tail, made.trim), (StreamPosition::new(START, 7), START));
    assert_eq!(model.ok(begin("s", 1, START)).outcome, Outcome::Created);
    let resumed = model.ok(begin("s", 2, 5));
    assert_eq!((resumed.outcome, resumed.stream), (Outcome::Noop, made));

    model.ok(create_stream("plain", 3));
    let other_origin = BeginImport {
        origin: "other".into(),
        ..begin("s", 2, 0)
    };
    let other_cipher = BeginImport {
        cipher: Some(Cipher::Aegis256),
        ..begin("s", 2, 0)
    };
    for command in [other_origin, other_cipher, begin("plain", 2, 0)] {
        assert_eq!(model.code(command), "resource_already_exists");
    }
    assert_eq!(model.code(begin("far", 2, IMPORT_START_MAX + 1)), "invalid");
    for origin in [String::new(), "x".repeat(257)] {
        let command = BeginImport {
            origin,
            ..begin("new", 2, 0)
        };
        assert_eq!(model.code(command), "invalid");
    }
}

#[test]
fn an_import_ends_only_while_dormant_at_its_exact_tail() {
    let mut model = with_records();
    let tail = model.by_id(1).tail;
    assert_eq!(model.refused(end(tail)), Refused::NotFlushed);
    assert!(model.view().open_streamlets(CHANNEL).unwrap()[0].importing);
    model.deactivate(1, START, 5500);
    for seq_num in [START, tail.seq_num - 1, tail.seq_num + 1] {
        let refused = model.refused(end(StreamPosition { seq_num, ..tail }));
        assert_eq!(refused, Refused::TailMismatch { next: tail.seq_num });
    }
    for timestamp in [tail.timestamp - 1, tail.timestamp + 1] {
        assert_eq!(model.code(end(StreamPosition { timestamp, ..tail })), "invalid");
    }
    assert_eq!(model.ok(end(tail)).outcome, Outcome::Updated);

    activate(&mut model);
    assert!(!model.view().open_streamlets(CHANNEL).unwrap()[0].importing);
    model.ok(model.flush_of(&[(1, 1)]));
    let after = model.by_id(1);
    let late = EndImport {
        fencing_token: FencingToken::new("late").unwrap(),
        ..end(tail)
    };
    assert_eq!(model.ok(late).outcome, Outcome::Noop);
    assert_eq!(
        model.refused(end(after.tail)),
        Refused::TailMismatch { next: tail.seq_num }
    );
    assert_eq!(model.code(skip(START + 99)), "invalid");
    assert_eq!(
        model.code(AbandonImport {
            stream: ID,
            now_ms: 1
        }),
        "invalid"
    );
    assert_eq!(model.ok(begin("s", 2, 0)).outcome, Outcome::Noop);
    assert_eq!(model.by_id(1), after);
}

#[test]
fn the_token_set_at_the_end_yields_to_the_next_fence() {
    let mut model = Model::with_channel();
    model.ok(begin("s", 1, START));
    let token = |text| FencingToken::new(text).unwrap();
    let ended = model.ok(EndImport {
        fencing_token: token("held"),
        ..end(StreamPosition::new(START, 99))
    });
    assert_eq!(ended.stream.tail, StreamPosition::new(START, 99));
    activate(&mut model);
    model.ok(model.flush_of(&[(1, 1)]));
    assert_eq!(model.by_id(1).fencing.token, token("held"));
    let mut flush = model.flush_of(&[(1, 1)]);
    flush.streams[0].fencing = Fencing {
        closed_at: None,
        token: token("next"),
        seq_num: Some(START),
    };
    model.ok(flush);
    assert_eq!(model.by_id(1).fencing.token, token("next"));
}

#[test]
fn the_end_sets_the_state_of_the_source_if_it_fits_the_records() {
    let mut model = Model::with_channel();
    let begin_json = BeginImport {
        json: true,
        ..begin("s", 1, START)
    };
    let begun = model.ok(begin_json).stream;
    assert!(begun.is_json());
    let good = EndImport {
        durable: Some(imported(Some(START - 1))),
        ..end(begun.tail)
    };
    let mistakes: [fn(&mut ImportedState); 5] = [
        |it| it.closed_at = Some(START),
        |it| it.settings.tags.own = 0,
        |it| it.settings.tags.own = 10u64.pow(12),
        |it| it.settings.tags.inherited = it.settings.tags.inherited_through(0).repeat(FORK_DEPTH_MAX + 1),
        |it| it.stream_seq = Some(vec![1; 257]),
    ];
    for mistake in mistakes {
        let mut bad = good.clone();
        mistake(bad.durable.as_mut().unwrap());
        assert_eq!(model.code(bad), "invalid");
    }
    let stream = model.ok(begin("unchecked", 2, START)).stream.id;
    assert_eq!(
        model.code(EndImport {
            stream,
            ..good.clone()
        }),
        "invalid"
    );

    let ended = model.ok(good).stream;
    assert_eq!(ended.durable.as_deref(), Some(&imported(None).settings));
    assert_eq!(
        (ended.fencing.closed_at, ended.deadline_ms),
        (Some(START - 1), Some(119_000))
    );
    let producers = Producers {
        entries: Vec::new(),
        forgotten: Some(START),
        stream_seq: Some(b"7".into()),
        key_check: None,
    };
    assert_eq!(model.view().producers(ID).unwrap(), Some(producers));
}

#[test]
fn the_end_neither_moves_nor_undoes_a_copied_close() {
    let mut model = Model::with_channel();
    model.ok(BeginImport {
        json: true,
        ..begin("s", 1, START)
    });
    activate(&mut model);
    let mut flush = model.flush_of(&[(1, 1)]);
    flush.streams[0].fencing.closed_at = Some(START);
    model.ok(flush);
    model.deactivate(1, START, 5500);
    let tail = model.by_id(1).tail;
    let closed = |at| EndImport {
        durable: Some(imported(at)),
        ..end(tail)
    };
    assert_eq!(model.code(closed(None)), "invalid");
    assert_eq!(model.code(closed(Some(START - 1))), "invalid");
    model.ok(closed(Some(START)));
}

#[test]
fn retention_and_delete_on_empty_begin_with_the_end() {
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Age(1)),
        delete_on_empty_min_age_secs: Some(1),
        ..StreamConfig::default()
    };
    let mut model = Model::default();
    model.ok(create_basin(BasinConfig {
        default_stream_config: config,
        ..BasinConfig::default()
    }));
    let mut command = begin("s", 1, START);
    command.create.config = config;
    let tail = model.ok(command).stream.tail;
    let delete = |now_ms| DeleteEmptyStream { stream: ID, now_ms };
    let expire = ExpireSegments {
        stream: ID,
        appended_before_ms: 0,
        limit: 0,
        now_ms: 8000,
    };
    assert_eq!(model.refused(delete(8000)), Refused::NotEmpty);
    assert_eq!(model.refused(expire.clone()), Refused::Retained);
    model.ok(EndImport { config, ..end(tail) });
    model.ok(expire);
    assert_eq!(model.refused(delete(9999)), Refused::NotEmpty);
    model.ok(delete(10_000));
}

#[test]
fn a_skip_trims_and_moves_the_tail_only_when_no_segment_is_left() {
    let mut model = with_records();
    for _ in 0..DROP_LIMIT_MAX {
        model.ok(model.flush_of(&[(1, 1)]));
    }
    let tail = model.by_id(1).tail;
    let to = tail.seq_num + 100;
    assert_eq!(model.refused(skip(to)), Refused::NotFlushed);
    model.deactivate(1, START, 5500);
    let trimmed = model.ok(skip(START + 3)).stream;
    assert_eq!((trimmed.trim, trimmed.tail), (START + 3, tail));

    let partly = model.ok(skip(to)).stream;
    assert_eq!((partly.trim, partly.tail), (tail.seq_num, tail));
    assert_eq!(model.segments(1).len(), 1);
    let skipped = model.ok(skip(to)).stream;
    assert_eq!(skipped.trim, to);
    assert_eq!(skipped.tail, StreamPosition::new(to, tail.timestamp));

    activate(&mut model);
    model.ok(model.flush_of(&[(1, 2)]));
    assert_eq!(model.ok(skip(to)).outcome, Outcome::Noop);
    assert_eq!(model.segments(1), [(to, to + 2)]);
}

#[test]
fn others_cannot_change_an_importing_stream_or_create_one_in_an_importing_basin() {
    let mut model = Model::with_channel();
    model.ok(create_stream("plain", 3));
    model.ok(set_basin(true, 0));
    model.ok(begin("s", 1, START));
    let create = |name, mode| CreateStream {
        mode,
        ..create_stream(name, 2)
    };
    for name in ["s", "missing"] {
        let only = CreateMode::CreateOnly { request_key: None };
        for mode in [only, CreateMode::Ensure, CreateMode::Auto] {
            assert_eq!(model.refused(create(name, mode)), Refused::Importing);
        }
        let reconfigure = ReconfigureStream {
            basin: basin_name(),
            name: stream_name(name),
            change: Default::default(),
            class_name: None,
            now_ms: None,
            max_attempts: None,
        };
        assert_eq!(model.refused(reconfigure), Refused::Importing);
    }
    assert_eq!(model.refused(delete_stream("s")), Refused::Importing);
    model.ok(create("plain", CreateMode::Ensure));

    model.ok(set_basin(false, 1));
    assert!(
        !model.ok(set_basin(true, 0)).basin.is_importing(),
        "a late duplicate"
    );
    model.ok(create("missing", CreateMode::Auto));
    assert_eq!(model.refused(create("s", CreateMode::Auto)), Refused::Importing);
}

#[test]
fn steps_of_an_abandoned_import_do_not_reach_the_next_one() {
    let mut model = Model::with_channel();
    let tail = model.ok(begin("s", 1, START)).stream.tail;
    let abandon = AbandonImport {
        stream: ID,
        now_ms: 1,
    };
    assert_eq!(model.ok(abandon.clone()).outcome, Outcome::Updated);
    assert_eq!(model.ok(abandon.clone()).outcome, Outcome::Noop);
    assert_eq!(model.code(begin("s", 2, START)), "stream_deletion_pending");
    assert_eq!(model.code(end(tail)), "stream_deletion_pending");
    model.ok(PurgeStream { stream: ID });
    model.ok(begin("s", 2, START));
    for late in [Command::from(abandon), end(tail).into(), skip(START + 1).into()] {
        assert_eq!(model.refused(late), Refused::StreamGone);
    }
}
