//! The version of a cluster, and what it keeps from members of earlier releases.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use millrace_api::id::{BasinId, NodeId};
use millrace_metadata::codec::Proto;
use millrace_metadata::command::{Command, Probe, PurgeBasin, SetAccount, SetVersion};
use millrace_metadata::error::StoreError;
use millrace_metadata::refused::Refused;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::Read;
use millrace_metadata::version::{VERSION_MAX, VERSION_PREVIOUS, Version};
use millrace_testkit::known::{Known, Seen};
use millrace_testkit::releases;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use prost::Message;

use super::keep_scripts::account_at;
use super::replicas::entries;
use crate::codec::forward::{decode_answers, encode_propose};
use crate::error::MetaError;
use crate::group::{Meta, MetaOptions};
use crate::network::Call;
use crate::outcome::Undone;
use crate::store::blocking::Blocking;
use crate::store::dir::{MetaDir, Owner};
use crate::store::machine::Machine;
use crate::testing::harness::Model;
use crate::testing::random;

/// Commands that are held against what releases know.
const COMMANDS: usize = 5000;

fn set(version: u32) -> SetVersion {
    SetVersion {
        version: Version(version),
    }
}

#[test]
fn the_version_is_raised_and_never_lowered_and_has_no_row_before() {
    let mut model = Model::default();
    let version = |model: &Model| model.view().version().unwrap();
    assert_eq!(version(&model), Version::FIRST);
    model.ok(set(1));
    let rows = model.state.scan(Family::System, &[], None, 10).unwrap();
    assert_eq!(rows.len(), 1, "nothing but how far the log is applied: {rows:?}");
    for (asked, is) in [(2, 2), (1, 2), (2, 2), (5, 5), (3, 5)] {
        model.ok(set(asked));
        assert_eq!(version(&model), Version(is), "after {asked}");
    }
}

/// All files below a directory.
fn files(dir: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files(&path, found);
        } else {
            found.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
}

#[test]
fn a_directory_and_its_snapshots_shut_out_releases_that_do_not_know_their_version() {
    let temp = tempfile::tempdir().unwrap();
    let open = |name: &str, knows| {
        let owner = Owner {
            knows: Version(knows),
            ..Owner::from(NodeId(1))
        };
        MetaDir::open(&temp.path().join(name), owner)
    };
    let start = |name, knows| Machine::open(open(name, knows).unwrap(), Blocking::Inline, None).unwrap();
    let format = || {
        let identity = std::fs::read_to_string(temp.path().join("new/identity")).unwrap();
        identity.lines().next().unwrap().to_owned()
    };
    let log = entries(&[PurgeBasin { basin: BasinId(1) }.into(), set(2).into()]);
    let machine = start("new", 2);
    machine.apply_batch(&log[..1]).unwrap();
    let before = machine.build().unwrap().snapshot;
    assert_eq!(format(), "format 1");
    machine.apply_batch(&log[1..]).unwrap();
    let after = machine.build().unwrap().snapshot;
    assert_eq!(format(), "format 2");

    let old = start("old", 1);
    drop(old.receive(&before.manifest()).unwrap());
    assert_eq!(*old.left_behind().borrow(), None);
    let refused = old.receive(&after.manifest()).err();
    assert!(matches!(refused, Some(StoreError::TooNew { .. })), "{refused:?}");
    assert!(old.left_behind().borrow().is_some());

    drop(machine);
    let (mut left, mut then) = (BTreeMap::new(), BTreeMap::new());
    files(&temp.path().join("new"), &mut left);
    match open("new", 1) {
        Err(MetaError::Unusable(why)) => assert!(why.contains("cluster version 2 is required"), "{why}"),
        other => panic!("{other:?}"),
    }
    files(&temp.path().join("new"), &mut then);
    assert!(left == then, "nothing has changed");
    start("new", 2);
}

#[test]
fn a_refused_version_does_not_shut_out_the_earlier_release() {
    let (temp, earlier) = (tempfile::tempdir().unwrap(), Version(VERSION_MAX.0 - 1));
    let open = |knows| {
        let owner = Owner {
            knows,
            ..Owner::from(NodeId(1))
        };
        MetaDir::open(&temp.path().join("home"), owner).unwrap()
    };
    let mut account = account_at(0);
    account.roster.clusters[1].version = earlier;
    let join = SetAccount {
        expected: None,
        account,
    };
    let log = entries(&[set(earlier.0).into(), join.into(), set(VERSION_MAX.0).into()]);
    let machine = Machine::open(open(VERSION_MAX), Blocking::Inline, None).unwrap();
    let outcomes = machine.apply_batch(&log).unwrap();
    assert!(
        matches!(outcomes[2], Some(Err(Refused::Invalid(_)))),
        "{outcomes:?}"
    );
    drop(machine);
    open(earlier);
}

/// Finds fields that commands got later, where nobody has said so.
#[test]
fn the_previous_release_knows_the_commands_of_its_version() {
    let drawn = proptest::collection::vec(random::command(), COMMANDS);
    let drawn = drawn.new_tree(&mut TestRunner::deterministic()).unwrap();
    let mut commands = drawn.current();
    commands.retain(|command| !matches!(command, Command::SetVersion(_)));
    let release = releases::previous();
    assert_eq!(Version(release.version), VERSION_PREVIOUS);
    let (known, mut seen) = (Known::read(&[release.path("proto")]), Seen::default());
    for command in commands.iter().filter(|it| it.needs() <= VERSION_PREVIOUS) {
        let message = known.message("millrace.raft.v1.Command");
        known.look(message, &command.to_proto().encode_to_vec(), &mut seen);
    }
    assert!(
        seen.unknown.is_empty(),
        "{} does not know {:?}",
        release.name,
        seen.unknown
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_newer_than_the_cluster_does_not_get_into_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId(1))).await;
    let meta = meta.unwrap();
    let probe = |later| Probe { later };
    let before = meta.applied_index();

    let refused = meta.propose(probe(false)).await.unwrap_err();
    assert!(!refused.may_have_happened(), "{refused:?}");
    let said = refused.to_string();
    assert!(
        said.contains("Probe needs version 6") && said.contains("cluster upgrade finalize"),
        "{said}"
    );

    // Another member passes it on, together with one that everybody knows.
    let purge = PurgeBasin { basin: BasinId(1) };
    let commands: [Command; 2] = [probe(false).into(), purge.into()];
    let request = encode_propose(commands.iter(), Duration::from_secs(5));
    let answers = meta.serve(Call::Propose, &request).await.unwrap();
    let answers = decode_answers(&answers).unwrap();
    let Err(Undone::Error(MetaError::Refused(Refused::Invalid(_)))) = &answers[0] else {
        panic!("{:?}", answers[0]);
    };
    let decided = answers[1].as_ref().unwrap();
    assert!(decided.answer.is_ok());
    assert_eq!(decided.index, before + 1, "nothing else is in the log");

    let unknown = meta.propose(set(VERSION_MAX.0 + 1)).await.unwrap_err();
    assert!(
        !unknown.may_have_happened(),
        "this member could not follow: {unknown:?}"
    );
    meta.propose(set(6)).await.unwrap();
    meta.propose(probe(false)).await.unwrap();
    let refused = meta.propose(probe(true)).await.unwrap_err().to_string();
    assert!(refused.contains("needs version 7"), "a field is newer: {refused}");
    assert_eq!(meta.applied_index(), before + 3);
    meta.shutdown().await;
}
