//! Random commands over few names, so that they collide, and the rules that hold after each.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::config::*;
use millrace_api::id::*;
use millrace_api::name::{BasinName, ClassName, FencingToken};
use millrace_api::position::StreamPosition;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::*;
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::*;
use millrace_metadata::version::{VERSION_MAX, Version};
use proptest::prelude::*;

use super::harness::*;
use super::{random_durable, random_moves, random_offers, random_segments, random_tokens, random_usage};

pub fn basin(n: u8) -> BasinName {
    BasinName::new(format!("basin-{n:02}")).unwrap()
}

fn stream(n: u8) -> millrace_api::name::StreamName {
    stream_name(&format!("s{n}"))
}

pub fn mode() -> impl Strategy<Value = CreateMode> {
    prop_oneof![
        proptest::option::of(0u8..2).prop_map(|key| CreateMode::CreateOnly {
            request_key: key.map(|key| [key; 32])
        }),
        Just(CreateMode::Ensure),
        Just(CreateMode::Auto),
    ]
}

fn stream_config() -> impl Strategy<Value = StreamConfig> {
    (
        proptest::option::of(prop_oneof![
            Just(StorageClass::Standard),
            Just(StorageClass::Express)
        ]),
        proptest::option::of(prop_oneof![
            (0u64..3).prop_map(RetentionPolicy::Age),
            Just(RetentionPolicy::Infinite)
        ]),
        proptest::option::of(prop_oneof![
            Just(TimestampingMode::ClientPrefer),
            Just(TimestampingMode::ClientRequire),
            Just(TimestampingMode::Arrival)
        ]),
        proptest::option::of(any::<bool>()),
        proptest::option::of(0u64..3),
    )
        .prop_map(
            |(storage_class, retention, mode, uncapped, min_age)| StreamConfig {
                storage_class,
                // An age of 0 is refused, and not encoded.
                retention: retention.filter(|policy| *policy != RetentionPolicy::Age(0)),
                timestamping_mode: mode,
                timestamping_uncapped: uncapped,
                delete_on_empty_min_age_secs: min_age,
            },
        )
}

fn patch<T: Clone + std::fmt::Debug>(value: Option<T>, clear: bool) -> Patch<T> {
    match (value, clear) {
        (Some(value), _) => Patch::Set(value),
        (None, true) => Patch::Clear,
        (None, false) => Patch::Keep,
    }
}

fn stream_change() -> impl Strategy<Value = StreamReconfiguration> {
    (stream_config(), any::<[bool; 5]>()).prop_map(|(config, clear)| StreamReconfiguration {
        storage_class: patch(config.storage_class, clear[0]),
        retention: patch(config.retention, clear[1]),
        timestamping_mode: patch(config.timestamping_mode, clear[2]),
        timestamping_uncapped: patch(config.timestamping_uncapped, clear[3]),
        delete_on_empty_min_age_secs: patch(config.delete_on_empty_min_age_secs, clear[4]),
    })
}

pub fn cipher() -> impl Strategy<Value = Option<Cipher>> {
    proptest::option::of(prop_oneof![Just(Cipher::Aegis256), Just(Cipher::Aes256Gcm)])
}

fn basin_config() -> impl Strategy<Value = BasinConfig> {
    (stream_config(), cipher(), any::<[bool; 2]>()).prop_map(|(default, stream_cipher, flags)| BasinConfig {
        default_stream_config: default,
        stream_cipher,
        create_stream_on_append: flags[0],
        create_stream_on_read: flags[1],
    })
}

fn class_name() -> impl Strategy<Value = Option<ClassName>> {
    proptest::option::of("[a-c]").prop_map(|name| name.map(|name| ClassName::new(name).unwrap()))
}

fn naming() -> BoxedStrategy<Command> {
    let names = (0u8..2, 0u8..4, 1u128..9, 0u64..100);
    prop_oneof![
        3 => (names.clone(), basin_config(), class_name(), mode(), proptest::option::of("[a-c]")).prop_map(
            |((b, _, id, now_ms), config, class_name, mode, location)| CreateBasin {
                name: basin(b), id: BasinId(id), config, class_name, location, mode, now_ms
            }.into()
        ),
        1 => (names.clone(), stream_change(), class_name(), cipher(), any::<[bool; 2]>()).prop_map(
            |((b, ..), change, class_name, cipher, flags)| ReconfigureBasin {
                name: basin(b),
                class_name,
                change: BasinReconfiguration {
                    default_stream_config: patch(Some(change).filter(|_| flags[0]), flags[1]),
                    stream_cipher: patch(cipher, flags[0]),
                    create_stream_on_append: Some(flags[1]),
                    create_stream_on_read: None,
                }
            }.into()
        ),
        1 => (names.clone(), any::<bool>()).prop_map(|((b, _, id, now_ms), meant)| {
            DeleteBasin { name: basin(b), id: meant.then_some(BasinId(id)), now_ms }.into()
        }),
        2 => (1u128..9, 0u32..3).prop_map(|(id, limit)| {
            MarkBasinStreams { basin: BasinId(id), limit, now_ms: 5 }.into()
        }),
        2 => (1u128..9).prop_map(|id| PurgeBasin { basin: BasinId(id) }.into()),
        9 => (names.clone(), stream_config(), class_name(), mode()).prop_map(
            |((b, s, id, now_ms), config, class_name, mode)| CreateStream {
                basin: basin(b), name: stream(s), id: StreamId(id), config, class_name, mode, now_ms
            }.into()
        ),
        2 => (names.clone(), stream_change(), class_name(), any::<bool>()).prop_map(
            |((b, s, _, now_ms), change, class_name, timed)| ReconfigureStream {
                basin: basin(b), name: stream(s), change, class_name, now_ms: timed.then_some(now_ms), max_attempts: None }.into()
        ),
        3 => (names, any::<bool>()).prop_map(|((b, s, id, now_ms), meant)| {
            DeleteStream { basin: basin(b), name: stream(s), id: meant.then_some(StreamId(id)), now_ms }.into()
        }),
        3 => (1u128..9).prop_map(|id| PurgeStream { stream: StreamId(id) }.into()),
    ]
    .boxed()
}

fn owning() -> BoxedStrategy<Command> {
    let channel = (1u32..3).prop_map(ChannelId);
    let epoch = (1u64..6).prop_map(Epoch);
    let owner = (1u64..3, 1u128..4).prop_map(|(node, n)| (NodeId(node), Incarnation(n)));
    prop_oneof![
        1 => (0u32..2, 1u128..3).prop_map(|(zone, g)| RegisterZone { zone, gen_id: ZoneGen(g), replaces: None }.into()),
        1 => (0u32..2, 1u128..3, 1u128..3, proptest::collection::vec(1u128..3, 0..2)).prop_map(|(zone, g, old, others)| {
            let others = others.into_iter().map(ZoneGen).collect();
            RelocateZone { zone, gen_id: ZoneGen(g), location: format!("disk://{g}"), replaces: ZoneGen(old), others }.into()
        }),
        1 => Just(Command::from(SumState {})),
        1 => (1u128..3).prop_map(|cell_id| InitCell { cell_id }.into()),
        1 => (1..=VERSION_MAX.0).prop_map(|version| SetVersion { version: Version(version) }.into()),
        4 => (owner.clone(), any::<bool>()).prop_map(|((node, incarnation), proves_old_dead)| {
            RegisterNode {
                node, incarnation, zone: "z".into(), address: "a".into(), proves_old_dead, now_ms: 1, replaces: None
            }.into()
        }),
        1 => (3u64..5, 1u128..4, any::<bool>()).prop_map(|(node, incarnation, forgotten)| if forgotten {
            ForgetFrontend { node: NodeId(node), incarnation: Incarnation(incarnation) }.into()
        } else {
            RegisterFrontend(register(node, incarnation)).into()
        }),
        1 => (4u64..6, 1u128..4, 0u32..4).prop_map(|(node, incarnation, kind)| {
            let (registration, node, incarnation) = (register(node, incarnation), NodeId(node), Incarnation(incarnation));
            let duties = millrace_metadata::record::Duties { channels: 2, skipped_tasks: 5 };
            match kind {
                0 => RegisterWorker(registration).into(),
                1 => ForgetWorker { node, incarnation }.into(),
                2 => DeclareSettings { node, settings: vec![DeclaredSetting { name: "keep".into(), value: 1 }] }.into(),
                _ => SetDuties { node, incarnation, duties }.into(),
            }
        }),
        1 => (owner.clone(), 1u64..3).prop_map(|((node, incarnation), term)| {
            ExpireNode { node, incarnation, term, leader: NodeId(0) }.into()
        }),
        2 => channel.clone().prop_map(|channel| {
            CreateChannel { channel, class: StorageClass::Standard }.into()
        }),
        6 => (channel.clone(), owner.clone()).prop_map(|(channel, (node, incarnation))| {
            AssignChannel { channel, node, incarnation, gens: vec![ZoneGen(1)] }.into()
        }),
        2 => (channel.clone(), owner, epoch.clone(), proptest::option::of(0u64..4)).prop_map(
            |(channel, (node, incarnation), epoch, end)| ReleaseChannels {
                node,
                incarnation,
                channels: vec![ReleasedChannel { channel, epoch, sealed_end: end.map(ChunkSeq) }],
            }.into()
        ),
        9 => (channel.clone(), epoch.clone(), epoch.clone(), 0u64..3, 0u64..3).prop_map(
            |(channel, epoch, by, end, adopted)| {
                SealEpoch { channel, epoch, by, end: ChunkSeq(end), adopted }.into()
            }
        ),
        6 => (channel, epoch).prop_map(|(channel, epoch)| ActivateChannel { channel, epoch }.into()),
    ]
    .boxed()
}

fn placing() -> BoxedStrategy<Command> {
    let place = (1u128..9, 1u32..3, 1u64..4, 1u64..80)
        .prop_map(|(s, c, e, l)| (StreamId(s), ChannelId(c), Epoch(e), StreamletId(l)));
    prop_oneof![
        5 => place.clone().prop_map(|(stream, channel, ..)| ActivateStream { stream, channel }.into()),
        3 => place.clone().prop_map(|(stream, channel, epoch, streamlet)| {
            CloseStreamlet { stream, streamlet, channel, epoch }.into()
        }),
        6 => (place, 0u64..9, 0u64..9, proptest::option::of(0u64..9), random_durable::closed_at()).prop_map(
            |((stream, channel, epoch, streamlet), tail, trim, seq_num, closed_at)| DeactivateStream {
                stream, streamlet, channel, epoch,
                tail: StreamPosition::new(tail, tail),
                flushed: tail,
                fencing: Fencing { closed_at, token: FencingToken::new("t").unwrap(), seq_num },
                trim,
                forgotten: tail,
                now_ms: tail,
            }.into()
        ),
    ]
    .boxed()
}

/// A command that may or may not make sense.
pub fn command() -> BoxedStrategy<Command> {
    prop_oneof![
        10 => naming(), 8 => owning(), 8 => placing(), 3 => random_moves::moving(), 12 => random_segments::flushing(),
        1 => random_tokens::tokens(), 2 => random_usage::usage(), 2 => super::random_quotas::quotas(),
        1 => super::security::commands(), 3 => super::import::commands(), 2 => super::retire::commands(),
        5 => random_offers::commands(), 4 => super::churn::commands(), 2 => super::random_index::commands(),
        4 => random_durable::commands(), 2 => super::watch::commands(), 2 => super::erasure::commands(),
        2 => super::queue::commands()
    ]
    .boxed()
}

/// A world in which random commands often succeed.
pub fn world() -> Vec<Command> {
    let mut list: Vec<Command> = vec![
        RegisterZone {
            zone: 0,
            gen_id: ZoneGen(1),
            replaces: None,
        }
        .into(),
    ];
    for n in 1..3u32 {
        list.push(
            RegisterNode {
                proves_old_dead: false,
                ..register(n.into(), n.into())
            }
            .into(),
        );
        let channel = ChannelId(n);
        list.push(
            CreateChannel {
                channel,
                class: StorageClass::Standard,
            }
            .into(),
        );
        list.push(
            AssignChannel {
                channel,
                ..assign_with(n)
            }
            .into(),
        );
        list.push(
            ActivateChannel {
                channel,
                epoch: Epoch(1),
            }
            .into(),
        );
    }
    list.push(
        CreateBasin {
            name: basin(0),
            ..create_basin(BasinConfig::default())
        }
        .into(),
    );
    for n in 0..3u8 {
        let stream = create_stream(&format!("s{n}"), 1 + u128::from(n));
        list.push(
            CreateStream {
                basin: basin(0),
                ..stream
            }
            .into(),
        );
        list.push(
            ActivateStream {
                stream: StreamId(1 + u128::from(n)),
                channel: ChannelId(1),
            }
            .into(),
        );
    }
    list
}

/// Commands that first make such a world, at any version of the cluster.
pub fn commands(count: usize) -> BoxedStrategy<Vec<Command>> {
    let version = (1..=VERSION_MAX.0).prop_map(|version| {
        SetVersion {
            version: Version(version),
        }
        .into()
    });
    (version, proptest::collection::vec(command(), 0..count))
        .prop_map(|(version, rest)| [vec![version], world(), rest].concat())
        .boxed()
}

/// Leaves out the fields that keep a command out of the log at this version of the cluster.
fn leave_out_later(version: Version, command: &mut Command) {
    if command.needs() <= version {
        return;
    }
    match command {
        Command::CommitMerge(c) => (c.read_at_ms, c.omits_trimmed) = (None, false),
        Command::UnpackChain(c) => c.for_erasure = false,
        Command::CommitFlush(c) => {
            for flushed in &mut c.streams {
                (flushed.fencing.closed_at, flushed.producers) = (None, None);
            }
        }
        Command::CreateWatch(c) => (c.watch.creator, c.watch.max_attempts) = (None, None),
        Command::FinishFork(c) => c.body_from = None,
        Command::RecordUsage(c) => c.second = 0,
        Command::ForgetOutboxPages(_)
        | Command::ChangeQueues(_)
        | Command::SetUptime(_)
        | Command::AdvanceErasure(_)
        | Command::MarkForErasure(_)
        | Command::ReleaseObject(_)
        | Command::SetAccount(_)
        | Command::ChangeRoster(_)
        | Command::MirrorAccount(_)
        | Command::ForgetRevocation(_)
        | Command::RevokeToken(_)
        | Command::RevokeTokenTree(_)
        | Command::SetAuditRun(_)
        | Command::DeclareSettings(_)
        | Command::DropTrimmedSegments(_) => *command = CompareState {}.into(),
        other => panic!("{other} gets into the log all the same"),
    }
}

fn assign_with(n: u32) -> AssignChannel {
    AssignChannel {
        channel: ChannelId(n),
        node: NodeId(n.into()),
        incarnation: Incarnation(n.into()),
        gens: vec![ZoneGen(1)],
    }
}

/// Makes most guesses at numbers that the state hands out right, and every command one that the log can have.
pub fn steer(model: &mut Model, mut command: Command) -> Command {
    let view = View::new(&model.state);
    leave_out_later(view.version().unwrap(), &mut command);
    super::import::steer(view, &mut command);
    random_durable::steer(view, &mut command);
    random_offers::steer(view, &mut command);
    super::churn::steer(view, &mut command);
    super::queue::steer(view, &mut command);
    super::erasure::steer(view, &model.written, &mut command);
    let open = |stream| view.stream_by_id(stream).unwrap().and_then(|stream| stream.open);
    let channel = |channel| view.channel(channel).unwrap();
    match &mut command {
        Command::DeactivateStream(c) if c.streamlet.0 % 4 > 0 => {
            if let Some(open) = open(c.stream) {
                (c.streamlet, c.channel) = (open.streamlet, open.channel);
                c.epoch = channel(open.channel).unwrap().epoch;
                c.tail = view.stream_by_id(c.stream).unwrap().unwrap().tail;
                (c.flushed, c.forgotten) = (c.tail.seq_num, c.tail.seq_num);
                c.trim = c.trim.min(c.tail.seq_num);
                c.fencing.seq_num = c.fencing.seq_num.filter(|seq| *seq < c.tail.seq_num);
                c.fencing.closed_at.take_if(|seq| *seq >= c.tail.seq_num);
            }
        }
        Command::CloseStreamlet(c) if c.streamlet.0 % 4 > 0 => {
            if let Some(open) = open(c.stream) {
                (c.streamlet, c.channel) = (open.streamlet, open.channel);
                c.epoch = channel(open.channel).unwrap().epoch;
            }
        }
        Command::SealEpoch(c) if c.epoch.0 % 4 > 0 => {
            if let Some(channel) = channel(c.channel) {
                (c.epoch, c.by) = (Epoch(channel.sealed_through.0 + 1), channel.epoch);
                let sealed = channel.epochs.iter().find(|(epoch, _)| *epoch == c.epoch);
                if let Some((_, state)) = sealed.filter(|(_, state)| !state.activated) {
                    c.adopted = c.adopted.min(state.adopted);
                    c.end = ChunkSeq(state.adopted - c.adopted);
                }
            }
        }
        Command::ActivateChannel(c) if c.epoch.0 % 4 > 0 => {
            c.epoch = channel(c.channel).map_or(c.epoch, |channel| channel.epoch);
        }
        Command::MoveStream(c) => random_moves::steer(view, c),
        Command::RetireChannel(c) => super::retire::steer(view, c),
        Command::IssueToken(c) => super::random_quotas::steer(view, c),
        other => random_segments::steer(view, &mut model.written, other),
    }
    command
}

/// Everything in a state that the invariants speak of.
pub struct Seen {
    pub streams: BTreeMap<StreamId, StreamRecord>,
    pub channels: BTreeMap<ChannelId, ChannelRecord>,
    pub frames: random_moves::Frames,
    stored: random_segments::Stored,
    positions: super::queue::Positions,
}

/// Every row of a table.
pub fn all<T: Table>(state: &dyn Read) -> Rows<T> {
    state.rows::<T>(&[], None, usize::MAX).unwrap()
}

/// Those of a table that shares its family.
pub fn all_behind<T: Table>(state: &dyn Read, prefix: &[u8]) -> Rows<T> {
    state.rows::<T>(prefix, None, usize::MAX).unwrap()
}

/// Checks the state by itself.
pub fn check(model: &Model) -> Seen {
    let state: &dyn Read = &model.state;
    let streams: BTreeMap<StreamId, StreamRecord> = all::<Streams>(state).into_iter().collect();
    let names = all::<StreamNames>(state);
    let mut listed = Vec::from_iter(names.iter().map(|(_, entry)| entry.id));
    for ((basin, id), ()) in all_behind::<ReplacedStreams>(state, ReplacedStreams::PREFIX) {
        let stream = &streams[&id];
        assert!(stream.basin == basin && stream.deletion.is_some() && stream.forks == 0);
        assert!(state.row::<BasinIds>(&basin).unwrap().is_some());
        listed.push(id);
    }
    listed.sort();
    assert!(
        listed.iter().eq(streams.keys()),
        "every stream has one name, or was replaced"
    );
    for ((basin, name), entry) in names {
        let stream = &streams[&entry.id];
        assert_eq!(
            (stream.basin, &stream.name),
            (basin, &name),
            "a name leads to its stream"
        );
        assert_eq!(entry.deleted_at_ms, stream.deletion.map(|d| d.at_ms));
        assert_eq!(
            (entry.cipher, entry.created_at_ms),
            (stream.cipher, stream.created_at_ms)
        );
        assert!(
            state.row::<BasinIds>(&basin).unwrap().is_some(),
            "a stream has a basin"
        );
        assert!(stream.trim <= stream.tail.seq_num && stream.config.retention != RetentionPolicy::Age(0));
    }
    let basins = all::<Basins>(state);
    assert_eq!(
        basins.len(),
        all::<BasinIds>(state).len(),
        "every basin has one id"
    );
    let mut deleting = BTreeSet::new();
    for (name, basin) in basins {
        assert_eq!(
            state.row::<BasinIds>(&basin.id).unwrap(),
            Some(name),
            "an id leads to its basin"
        );
        deleting.extend(basin.deleted_at_ms.map(|_| basin.id));
    }
    let queued: BTreeSet<_> = all::<DeletingBasins>(state)
        .into_iter()
        .map(|(id, _)| id)
        .collect();
    assert_eq!(queued, deleting, "every deleting basin is queued, and no other");

    let open: BTreeSet<_> = streams
        .values()
        .filter_map(|s| s.open.map(|o| (o.channel, s.id, o.streamlet)))
        .collect();
    let indexed: BTreeSet<_> = all::<ChannelStreamlets>(state)
        .into_iter()
        .map(|((c, s), row)| (c, s, row.streamlet))
        .collect();
    assert_eq!(
        indexed, open,
        "a stream is open on one channel, which knows its streamlet"
    );
    let marked: BTreeSet<_> = streams
        .values()
        .filter_map(|s| s.deletion.map(|d| (d.log_index, s.id)))
        .collect();
    let queued: BTreeSet<_> = all::<DeletingStreams>(state)
        .into_iter()
        .map(|(key, ())| key)
        .collect();
    assert!(queued.is_subset(&marked), "only deleting streams are queued");
    for (_, id) in marked.difference(&queued) {
        let stream = &streams[id];
        assert!(
            stream.forks > 0 && stream.open.is_none() && stream.segments == Some(0),
            "a deleting stream is queued, unless it only waits for its forks"
        );
    }

    let channels = View::new(state).channels().unwrap();
    for channel in &channels {
        assert!(channel.sealed_through <= channel.epoch);
        let kept = channel.epoch.0 + 1 - channel.checkpoint.epoch.0;
        assert_eq!(
            channel.epochs.len() as u64,
            kept,
            "epochs from the checkpoint on are dense"
        );
        for (epoch, state) in &channel.epochs {
            assert_eq!(
                state.seal.is_some(),
                *epoch <= channel.sealed_through,
                "sealed oldest first"
            );
        }
        let activated = channel
            .epochs
            .iter()
            .filter(|(_, state)| state.activated && state.seal.is_none());
        assert!(activated.count() <= 1, "one epoch at a time is open");
    }
    let channels = channels
        .into_iter()
        .map(|channel| (channel.channel, channel))
        .collect();
    random_durable::check(state, &streams);
    random_tokens::check(state);
    super::random_quotas::check(state);
    random_usage::check(state, &streams);
    super::random_index::check(state);
    super::watch::check(state);
    let frames = random_moves::check(state, &streams);
    super::erasure::check(state, &model.written);
    let stored = random_segments::check(state, &model.written, &streams);
    Seen {
        streams,
        channels,
        frames,
        stored,
        positions: super::queue::check(state),
    }
}

/// Checks one step.
fn check_step(before: &Seen, after: &Seen) {
    random_segments::check_step(&before.stored, &after.stored);
    for (id, was) in &before.channels {
        let is = &after.channels[id];
        assert!(
            is.epoch >= was.epoch && is.epoch.0 <= was.epoch.0 + 1,
            "epochs grow by one"
        );
        if let (Some(old), Some(new)) = (was.owner, is.owner) {
            assert!(old == new, "an owner is followed by none before another");
        }
        assert!(is.checkpoint >= was.checkpoint, "a checkpoint never moves back");
        let counts = [
            (is.flush_seq, was.flush_seq),
            (is.merge_seq, was.merge_seq),
            (is.pack_seq, was.pack_seq),
        ];
        for (is, was) in counts {
            assert!(
                is == was || is.0 == was.0 + 1,
                "flushes, merges and indexes are counted"
            );
        }
        for (epoch, state) in was.epochs.iter().filter(|(_, state)| state.seal.is_some()) {
            let now = is.epochs.iter().find(|(e, _)| e == epoch).map(|(_, state)| state);
            let kept = *epoch >= is.checkpoint.epoch;
            assert_eq!(now, Some(state).filter(|_| kept), "what is sealed stays as it is");
        }
    }
    for (id, was) in &before.streams {
        match after.streams.get(id) {
            Some(is) => {
                assert!(is.tail >= was.tail && is.trim >= was.trim && is.forgotten >= was.forgotten);
                assert!(
                    is.fencing.seq_num >= was.fencing.seq_num,
                    "no old token comes back"
                );
                assert_eq!(
                    (is.cipher, &is.name, is.basin),
                    (was.cipher, &was.name, was.basin)
                );
                assert!(was.is_importing() || !is.is_importing(), "no import begins again");
                assert!(
                    was.deletion.is_none() || is.deletion == was.deletion,
                    "a mark stays"
                );
            }
            None => {
                let mark = was.deletion.expect("only a deleting stream goes");
                if let Some(open) = was.open {
                    let ended = before.channels[&open.channel].sealed_through >= mark.channel_epoch;
                    assert!(ended, "nobody can answer for a stream that goes");
                }
            }
        }
    }
}

/// Checks every step, and returns the last state.
pub fn run_checked(model: &mut Model, commands: Vec<Command>) -> Seen {
    let mut before = check(model);
    for command in commands {
        let command = steer(model, command);
        let answer = model.run(command.clone());
        let after = check(model);
        check_step(&before, &after);
        random_durable::check_step(&command, &before, &after);
        super::retire::check(&after);
        super::queue::check_step(&command, &before.positions, &after.positions);
        if let Ok(answer) = answer {
            random_moves::check_step(&command, &before, &after);
            random_offers::check_step(&command, &answer, &before, &after);
            random_moves::check_copy(model, &command, &answer);
        }
        before = after;
    }
    before
}
