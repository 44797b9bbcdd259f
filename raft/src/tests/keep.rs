//! Writes the log of a release that is to be kept, see [`super::kept`]. `dev/scripts/keep.sh` asks for it.

use std::ops::Range;

use millrace_api::config::{BasinReconfiguration, Cipher, Patch, StorageClass};
use millrace_api::id::*;
use millrace_metadata::command::*;
use millrace_metadata::id::DirectoryId;
use millrace_metadata::record::{LogPosition, MemberNode, Members, StreamRecord};
use millrace_metadata::version::{Feature, VERSION_MAX, Version};
use millrace_testkit::known::{Known, Seen};
use millrace_testkit::releases;
use openraft::EntryPayload;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::kept::Kept;
use crate::codec::log::{log_id_at, membership_of};
use crate::testing::durable::{begin_fork, create, finish};
use crate::testing::harness::*;
use crate::testing::random;
use crate::testing::random_segments::one_of;
use crate::types::{Entry, EntryOutcome};

/// Entries of the log at least, and at most: it ends when it has everything.
const ENTRIES: Range<usize> = 5000..20_000;
/// Commands to one state, besides those that make its world: less and less comes of them, as nodes and streams have their
/// end.
const COMMANDS: usize = 160;
/// Commands between two checksums.
const COMPARED_EVERY: usize = 64;
/// One of so many is proposed again, as it is after an unknown outcome.
const AGAIN_EVERY: usize = 3;

/// What the generator for the invariants leaves out.
fn rare() -> BoxedStrategy<Command> {
    let incarnation = || (1u128..4).prop_map(Incarnation);
    let zone = (0u32..2, 1u128..4, proptest::option::of(1u128..4));
    prop_oneof![
        zone.prop_map(|(zone, gen_id, replaces)| {
            let (gen_id, replaces) = (ZoneGen(gen_id), replaces.map(ZoneGen));
            RegisterZone {
                zone,
                gen_id,
                replaces,
            }
            .into()
        }),
        (incarnation(), incarnation()).prop_map(|(incarnation, replaces)| {
            RegisterNode {
                replaces: Some(replaces),
                ..register(2, incarnation.0)
            }
            .into()
        }),
        (incarnation(), 1u64..3).prop_map(|(incarnation, leader)| {
            ExpireNode {
                leader: NodeId(leader),
                ..expire(1, incarnation.0)
            }
            .into()
        }),
        (1u32..4).prop_map(|channel| {
            CreateChannel {
                channel: ChannelId(channel),
                class: StorageClass::Express,
            }
            .into()
        }),
        (any::<[bool; 2]>()).prop_map(|[on_append, on_read]| {
            let change = BasinReconfiguration {
                stream_cipher: Patch::Set(Cipher::Aegis256),
                create_stream_on_append: Some(on_append),
                create_stream_on_read: Some(on_read),
                ..Default::default()
            };
            ReconfigureBasin {
                name: random::basin(0),
                change,
                class_name: None,
            }
            .into()
        }),
        (1u128..9).prop_map(|stream| {
            DropIndex {
                stream: StreamId(stream),
                index: flushed_object(1),
                now_ms: 5,
            }
            .into()
        }),
    ]
    .boxed()
}

/// The generator's world at a version of the cluster. Its basin is encrypted where the version allows that.
pub(super) fn world_at(version: Version) -> Vec<Command> {
    let mut world = random::world();
    for command in &mut world {
        if let Command::CreateBasin(c) = command {
            c.config.stream_cipher = (version > Version::FIRST).then_some(Cipher::Aes256Gcm);
        }
    }
    // Random commands seldom finish a fork.
    if version.has(Feature::DurableStreams) {
        for mut c in [create("source", 20), begin_fork("fork", 21)] {
            (c.create.basin, c.start) = (random::basin(0), 1);
            world.push(c.into());
        }
        world.push(finish(21, 20, 1).into());
        world.extend([(20, 0), (21, 1)].map(|(id, through)| {
            Command::from(ForgetProducers {
                stream: StreamId(id),
                through,
                takeover: None,
            })
        }));
    }
    [vec![SetVersion { version }.into()], world].concat()
}

/// As the generator's, and with an eye to what is being deleted.
fn steer(model: &mut Model, mut command: Command) -> Command {
    let deleting = deleting(model, |_| true);
    match &mut command {
        Command::CloseStreamlet(c) => c.stream = one_of(&deleting, c.stream),
        Command::MarkBasinStreams(c) => c.basin = deleting_basin(model).unwrap_or(c.basin),
        Command::DropIndex(c) => {
            let first = |id: &StreamId| Some((*id, model.view().chain(*id, 0, 1).unwrap().pop()?));
            let mut firsts = deleting.iter().filter_map(first);
            if let Some((stream, index)) = firsts.find(|(_, link)| link.segment().is_none()) {
                (c.stream, c.index) = (stream, index.object());
            }
        }
        _ => {}
    }
    random::steer(model, command)
}

fn deleting_basin(model: &Model) -> Option<BasinId> {
    let deleting = model.view().deleting_basins().unwrap();
    deleting.first().map(|deleting| deleting.basin.id)
}

fn deleting(model: &Model, which: impl Fn(&StreamRecord) -> bool) -> Vec<StreamId> {
    let deleting = model.view().deleting_streams(None, usize::MAX).unwrap();
    let streams = deleting
        .into_iter()
        .map(|deleting| model.by_id(deleting.stream.0));
    streams.filter(which).map(|stream| stream.id).collect()
}

/// The same, wrong by a little: for refusals that guesses seldom meet.
fn almost(model: &Model, command: &Command) -> Option<Command> {
    let mut command = command.clone();
    let even = model.index.is_multiple_of(2);
    match &mut command {
        Command::AssignChannel(c) => c.node.0 += 7,
        Command::ActivateChannel(c) => c.channel.0 += 7,
        Command::SealEpoch(c) if even => c.epoch.0 += 1,
        Command::SealEpoch(c) => (c.epoch.0, c.end.0) = (c.epoch.0 - 1, c.end.0 + 1),
        Command::DeactivateStream(c) => c.flushed += 1,
        Command::MoveStream(c) => c.to_epoch.0 += 1,
        Command::CommitMerge(c) => c.merge_seq.0 += 1,
        Command::PackChain(c) => c.pack_seq.0 += 1,
        Command::EndImport(c) => c.tail.seq_num += 1,
        Command::CreateStreamWithin(c) => c.most = 0,
        Command::CreateBasinBy(c) => {
            let token = c.tokens.first()?.clone();
            (c.create.name, c.create.id) = (random::basin(7), BasinId(77));
            c.quotas = vec![Quota { token, most: 0 }];
        }
        Command::PurgeStream(c) => {
            let unready = |stream: &StreamRecord| {
                if even {
                    stream.open.is_some()
                } else {
                    stream.segments != Some(0)
                }
            };
            c.stream = one_of(&deleting(model, unready), c.stream);
        }
        Command::PurgeBasin(c) => c.basin = deleting_basin(model)?,
        Command::ForgetObjects(c) => {
            let objects = model.view().segment_objects(None, None, 0).unwrap();
            let live = objects.iter().find(|object| object.live_runs > 0);
            c.objects.extend(live.map(|live| live.object));
        }
        _ => return None,
    }
    Some(command)
}

#[derive(Default)]
struct Recorder {
    model: Model,
    kept: Vec<Kept>,
}

impl Recorder {
    /// As a group of one begins.
    fn begin(&mut self) {
        self.model = Model::default();
        let member = MemberNode {
            address: "host:1".into(),
            directory: Some(DirectoryId(7)),
        };
        let members = Members {
            configs: vec![[1].into()],
            nodes: [(1, member)].into(),
        };
        self.model.pass(Some(members.clone()));
        self.note(EntryPayload::Membership(membership_of(&members).unwrap()), None);
        self.model.pass(None);
        self.note(EntryPayload::Blank, None);
    }

    /// The `n`th command of a state.
    fn propose(&mut self, n: usize, command: Command) {
        let command = steer(&mut self.model, command);
        if let Some(wrong) = almost(&self.model, &command) {
            self.run(wrong);
        }
        if n.is_multiple_of(AGAIN_EVERY) {
            self.run(command.clone());
        }
        self.run(command);
        if n.is_multiple_of(COMPARED_EVERY) {
            self.compare();
        }
    }

    fn run(&mut self, command: Command) -> EntryOutcome {
        let answer = Some(self.model.run(command.clone()));
        self.note(EntryPayload::Normal(command), answer.clone());
        answer
    }

    /// What was applied last.
    fn note(
        &mut self,
        payload: EntryPayload<Command, openraft::Membership<u64, MemberNode>>,
        answer: EntryOutcome,
    ) {
        let at = LogPosition {
            term: 1,
            node: 1,
            index: self.model.index,
        };
        let entry = Entry {
            log_id: log_id_at(at),
            payload,
        };
        self.kept.push(Kept::new(&entry, answer));
    }

    /// As the leader does it: the second entry tells everybody what the first has computed.
    fn compare(&mut self) {
        let Some(Ok(Response::StateChecksum(computed))) = self.run(CompareState {}.into()) else {
            panic!("a checksum");
        };
        self.run(CheckState { computed }.into());
    }

    /// Fields that no entry or response has, and reasons for which no command was refused.
    fn missing(&self, known: &Known) -> Vec<String> {
        let (entry, answer) = ("millrace.raft.v1.Entry", "millrace.raft.v1.ProposeResponse");
        let mut seen = Seen::default();
        for kept in &self.kept {
            known.look(known.message(entry), &kept.entry, &mut seen);
            known.look(known.message(answer), &kept.answer, &mut seen);
        }
        let reasons = known
            .pool
            .get_enum_by_name("millrace.raft.v1.Refusal.Reason")
            .unwrap();
        let reasons = reasons
            .values()
            .skip(1)
            .map(|reason| reason.full_name().to_owned());
        let fields = [entry, "millrace.raft.v1.Response"].map(|message| known.fields_below(message));
        let all = fields.into_iter().flatten().chain(reasons);
        all.filter(|one| !seen.known.contains(one)).collect()
    }
}

#[test]
#[ignore = "writes what dev/scripts/keep.sh keeps"]
fn keep_a_log() {
    let known = super::every_field::known();
    let mut runner = TestRunner::deterministic();
    let mut recorder = Recorder::default();
    for script in super::keep_scripts::all() {
        recorder.begin();
        for command in script {
            recorder.run(command);
        }
        recorder.compare();
    }
    let mut versions = (1..=VERSION_MAX.0).map(Version).cycle();
    while recorder.kept.len() < ENTRIES.start || !recorder.missing(&known).is_empty() {
        assert!(
            recorder.kept.len() < ENTRIES.end,
            "nothing has {:#?}",
            recorder.missing(&known)
        );
        recorder.begin();
        let with_rare = prop_oneof![12 => random::command(), 1 => rare()];
        let more = proptest::collection::vec(with_rare, COMMANDS);
        let more = more.new_tree(&mut runner).unwrap().current();
        let world = world_at(versions.next().expect("it cycles"));
        for (n, command) in world.into_iter().chain(more).enumerate() {
            recorder.propose(n, command);
        }
        recorder.compare();
    }
    eprintln!("{} entries", recorder.kept.len());
    let mut log = Vec::new();
    recorder.kept.iter().for_each(|kept| kept.write(&mut log));
    releases::keep("log.zst", &log);
}
