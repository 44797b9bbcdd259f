use millrace_api::id::{ChannelId, Epoch, FlushSeq, StreamId};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_testkit::known::Known;
use openraft::EntryPayload;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use prost::Message;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use super::random;
use crate::codec::forward::{decode_propose, encode_propose};
use crate::codec::log::*;
use crate::identity::DirectoryId;
use crate::record::{LogPosition, MemberNode};
use crate::state::table::{CellTable, Table};
use crate::types::{Entry, LeaderId, Vote};

/// A field 900, which no message has.
const UNKNOWN: [u8; 3] = [0xa2, 0x38, 0x00];

fn entry(payload: EntryPayload<crate::command::Command, u64, MemberNode>) -> Entry {
    Entry {
        log_id: log_id_at(LogPosition {
            term: 3,
            node: 2,
            index: 9,
        }),
        payload,
    }
}

proptest! {
    #[test]
    fn an_entry_is_what_was_encoded(command in random::command()) {
        let entry = entry(EntryPayload::Normal(command));
        prop_assert_eq!(decode_entry(&encode_entry(&entry)).unwrap(), entry);
    }

    #[test]
    fn a_damaged_entry_never_panics(
        command in random::command(), at in any::<proptest::sample::Index>(), flip in 1u8..=255,
    ) {
        let mut bytes = encode_entry(&entry(EntryPayload::Normal(command)));
        let at = at.index(bytes.len());
        let _ = decode_entry(&bytes[..at]);
        bytes[at] ^= flip;
        let _ = decode_entry(&bytes);
    }

    #[test]
    fn a_vote_is_what_was_encoded(term in any::<u64>(), node_id in any::<u64>(), committed in any::<bool>()) {
        let vote = Vote { leader_id: LeaderId { term, node_id }, committed };
        prop_assert_eq!(decode_vote(&encode_vote(&vote)).unwrap(), vote);
    }
}

/// Not among the random ones: it leaves objects that count what nobody knows of any more.
#[test]
fn an_index_that_is_dropped_is_named_as_it_was() {
    let command = crate::command::DropIndex {
        stream: StreamId(7),
        index: SegmentObjectId {
            channel: ChannelId(1),
            epoch: Epoch(2),
            origin: SegmentOrigin::Index,
            seq: FlushSeq(3),
            part: 4,
        },
        now_ms: 5,
    };
    let entry = entry(EntryPayload::Normal(command.into()));
    assert_eq!(decode_entry(&encode_entry(&entry)).unwrap(), entry);
}

#[test]
fn blank_and_membership_entries_round_trip() {
    let member = |n: u64| MemberNode {
        address: format!("host:{n}"),
        directory: (n > 1).then_some(DirectoryId(n.into())),
    };
    let nodes: std::collections::BTreeMap<u64, MemberNode> = (1..5).map(|n| (n, member(n))).collect();
    let joint = vec![[1, 2].into(), [2, 3].into()];
    let membership = openraft::Membership::new(joint, nodes).unwrap();
    for payload in [EntryPayload::Blank, EntryPayload::Membership(membership)] {
        let entry = entry(payload);
        assert_eq!(decode_entry(&encode_entry(&entry)).unwrap(), entry);
    }
}

/// Puts the unknown field into one of the messages that a message consists of, itself included: the one behind `before`
/// others. `false` if there are no more.
fn put_unknown(message: &mut DynamicMessage, before: &mut usize) -> bool {
    if *before == 0 {
        let bytes = [&message.encode_to_vec()[..], &UNKNOWN].concat();
        *message = DynamicMessage::decode(message.descriptor(), &bytes[..]).unwrap();
        return true;
    }
    *before -= 1;
    message.fields_mut().any(|(_, value)| match value {
        Value::Message(inner) => put_unknown(inner, before),
        Value::List(values) => values.iter_mut().any(|value| match value {
            Value::Message(inner) => put_unknown(inner, before),
            _ => false,
        }),
        _ => false,
    })
}

/// Has every message in an encoded one get the unknown field, one after the other; answers how many there are.
fn with_unknown(known: &Known, name: &str, bytes: &[u8], refused: impl Fn(&[u8])) -> usize {
    let message = DynamicMessage::decode(known.message(name), bytes).unwrap();
    assert_eq!(message.encode_to_vec().len(), bytes.len(), "the same without it");
    let changed = (0..).map(|at| {
        let (mut message, mut before) = (message.clone(), at);
        put_unknown(&mut message, &mut before).then(|| refused(&message.encode_to_vec()))
    });
    changed.take_while(Option::is_some).count()
}

#[test]
fn a_field_of_a_later_release_is_refused_wherever_it_stands() {
    let known = Known::read(&[std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("proto")]);
    let drawn = proptest::collection::vec(random::command(), 300);
    let drawn = drawn.new_tree(&mut TestRunner::deterministic()).unwrap();
    let is_refused = |error: Option<crate::codec::DecodeError>| {
        let said = error.expect("it is refused").to_string();
        assert!(said.contains("a field from a newer release"), "{said}");
    };
    for command in drawn.current() {
        let proposal = encode_propose([&command].into_iter(), std::time::Duration::ZERO);
        let there = with_unknown(&known, "millrace.raft.v1.ProposeRequest", &proposal, |bytes| {
            is_refused(decode_propose(bytes).err());
        });
        assert!(there >= 3, "the request, the command and its kind");
        let bytes = encode_entry(&entry(EntryPayload::Normal(command)));
        with_unknown(&known, "millrace.raft.v1.Entry", &bytes, |bytes| {
            is_refused(decode_entry(bytes).err());
        });
    }
    let row = [CellTable::encode(&7), UNKNOWN.to_vec()].concat();
    is_refused(CellTable::decode(&(), &row).err());
}

#[test]
fn a_command_of_a_later_release_is_refused_by_name() {
    // Field 3 of the entry is the command; field 900 of it is nothing that this release knows.
    let id = crate::pb::LogId {
        term: 1,
        node: 1,
        index: 1,
    }
    .encode_to_vec();
    let unknown = [0xa2, 0x38, 0x00];
    let bytes = [
        &[0x0a, id.len() as u8][..],
        &id,
        &[0x1a, unknown.len() as u8],
        &unknown,
    ]
    .concat();
    let error = decode_entry(&bytes).unwrap_err().to_string();
    assert!(
        error.contains("command") && error.contains("newer release"),
        "{error}"
    );
}

/// The bytes of this release, kept: a later one reads them.
#[test]
fn stored_bytes_stay_readable() {
    let entry = entry(EntryPayload::Normal(super::harness::seal(1, 3, 2, 4).into()));
    let kept = [
        10, 6, 8, 3, 16, 2, 24, 9, 26, 12, 66, 10, 8, 4, 16, 1, 24, 3, 32, 2, 40, 4,
    ];
    assert_eq!(encode_entry(&entry), kept);
    assert_eq!(decode_entry(&kept).unwrap(), entry);
}

/// A membership as it was written before members had directories: still read, and still written the same.
#[test]
fn a_membership_without_directories_stays_readable() {
    let member = MemberNode {
        address: "host:1".into(),
        directory: None,
    };
    let nodes = std::collections::BTreeMap::from([(1, member)]);
    let membership = openraft::Membership::new(vec![[1].into()], nodes).unwrap();
    let entry = entry(EntryPayload::Membership(membership));
    let kept = [
        10, 6, 8, 3, 16, 2, 24, 9, 34, 17, 10, 3, 10, 1, 1, 18, 10, 8, 1, 18, 6, 104, 111, 115, 116, 58, 49,
    ];
    assert_eq!(encode_entry(&entry), kept);
    assert_eq!(decode_entry(&kept).unwrap(), entry);
}
