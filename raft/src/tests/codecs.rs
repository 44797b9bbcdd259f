use millrace_metadata::codec::DecodeError;
use millrace_metadata::record::{LogPosition, MemberNode};
use millrace_metadata::state::table::{CellTable, Table};
use openraft::EntryPayload;
use proptest::prelude::*;
use prost::Message;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use super::every_field;
use crate::codec::forward::decode_propose;
use crate::codec::log::*;
use crate::testing::random;
use crate::types::Entry;

/// A field 900, which no message has.
const UNKNOWN: [u8; 3] = [0xa2, 0x38, 0x00];

fn entry(
    payload: EntryPayload<millrace_metadata::command::Command, openraft::Membership<u64, MemberNode>>,
) -> Entry {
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

#[test]
fn a_field_of_a_later_release_is_refused_wherever_it_stands() {
    let is_refused = |error: Option<DecodeError>| {
        let said = error.expect("it is refused").to_string();
        assert!(said.contains("a field from a newer release"), "{said}");
    };
    let codecs = every_field::codecs();
    let check = |name: &str, decode: fn(&[u8]) -> Option<DecodeError>| {
        for sample in codecs.samples(name) {
            assert_eq!(decode(&sample.encode_to_vec()), None);
            for at in 0.. {
                let (mut message, mut before) = (sample.clone(), at);
                if !put_unknown(&mut message, &mut before) {
                    assert!(at >= 3, "every sample has at least three messages");
                    break;
                }
                is_refused(decode(&message.encode_to_vec()));
            }
        }
    };
    check("ProposeRequest", |bytes| decode_propose(bytes).err());
    check("Entry", |bytes| decode_entry(bytes).err());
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
    let entry = entry(EntryPayload::Normal(
        crate::testing::harness::seal(1, 3, 2, 4).into(),
    ));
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
