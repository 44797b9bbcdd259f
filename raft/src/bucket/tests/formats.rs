//! The bytes and keys of the log's objects.

use std::collections::BTreeMap;

use millrace_metadata::command::Command;
use millrace_metadata::error::StoreError;
use millrace_metadata::record::LogPosition;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::memory::MemoryState;
use millrace_metadata::state::txn::Changes;
use millrace_metadata::version::{VERSION_MAX, Version};
use openraft::EntryPayload;
use proptest::prelude::*;
use prost::Message;

use crate::bucket::describe;
use crate::bucket::format::*;
use crate::bucket::state::Cursor;
use crate::codec::log::log_id_at;
use crate::pb;
use crate::testing::{harness, random};
use crate::tests::every_field;
use crate::types::Entry;

const WRITER: u128 = 0xab;

fn entry(command: Command) -> Entry {
    let log_id = log_id_at(LogPosition {
        term: 3,
        node: 2,
        index: 9,
    });
    let payload = EntryPayload::Normal(command);
    Entry { log_id, payload }
}

fn hex(bytes: &[u8]) -> String {
    let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

fn manifest() -> Manifest {
    Manifest {
        slot: 7,
        writer: WRITER,
        parts: vec![1, 2],
        cleaned: 3,
        takeovers: vec![4, 6],
    }
}

/// Later releases must read these bytes.
#[test]
fn stored_bytes_and_keys_do_not_change() {
    let entries = vec![entry(harness::seal(1, 3, 2, 4).into())];
    let log = [
        (
            encode_takeover(7, WRITER),
            Body::Takeover,
            "4d524d4c03000000000000000000000000000000000000ab080712005af6d336",
        ),
        (
            encode_stopped(7, WRITER),
            Body::Stopped,
            "4d524d4c03000000000000000000000000000000000000ab08072200d9e49d76",
        ),
        (
            encode_entries(7, WRITER, Version::FIRST, &entries),
            Body::Entries(entries),
            "4d524d4c03000000000000000000000000000000000000ab08071a180a160a060803100218091a0c420a0804100118032002280404fea1cd",
        ),
    ];
    for (bytes, body, pinned) in log {
        assert_eq!(hex(&bytes), pinned);
        assert_eq!(decode_log(7, &bytes, VERSION_MAX).unwrap(), (WRITER, body));
        assert!(is_written_by(&bytes[..HEAD_LEN], WRITER) && !is_written_by(&bytes, WRITER + 1));
    }
    let state = encode_manifest(&manifest(), SINCE);
    assert_eq!(
        hex(&state),
        "4d524d5303000000000000000000000000000000000000ab08071208010000000200000018032202040610acc713"
    );
    assert_eq!(decode_manifest(7, &state, VERSION_MAX).unwrap(), manifest());
    let rows = vec![(b"k".to_vec(), b"v".to_vec())];
    let part = encode_part(WRITER, SINCE, vec![(Family::Basins, rows)]);
    assert_eq!(
        hex(&part),
        "4d524d5003000000000000000000000000000000000000ab0a100a06626173696e7312060a016b1201760c4c96e6"
    );
    assert_eq!(log_key(7), "meta/log/00000000000000000007");
    assert_eq!(state_key(7), "meta/state/00000000000000000007");
    assert_eq!(part_key(7, 12), "meta/parts/00000000000000000007-12");
}

#[test]
fn every_field_of_an_object_survives_its_codec() {
    let wrap = |magic: &[u8; 4], message: &[u8]| {
        let bytes = [&magic[..], &SINCE.0.to_le_bytes(), &WRITER.to_be_bytes(), message].concat();
        [&bytes[..], &crc32c::crc32c(&bytes).to_le_bytes()].concat()
    };
    let unwrap = |object: &[u8]| object[HEAD_LEN..object.len() - 4].to_vec();
    let mut codecs = every_field::codecs();
    codecs.check(
        "BucketLogObject",
        |message| {
            let slot = pb::BucketLogObject::decode(message).unwrap().slot;
            decode_log(slot, &wrap(LOG_MAGIC, message), SINCE).map(|(_, body)| (slot, body))
        },
        |(slot, body)| match body {
            Body::Takeover => unwrap(&encode_takeover(slot, WRITER)),
            Body::Entries(entries) => unwrap(&encode_entries(slot, WRITER, SINCE, &entries)),
            Body::Stopped => unwrap(&encode_stopped(slot, WRITER)),
        },
    );
    codecs.check(
        "BucketManifest",
        |message| {
            let slot = pb::BucketManifest::decode(message).unwrap().slot;
            decode_manifest(slot, &wrap(MANIFEST_MAGIC, message), SINCE)
        },
        |manifest| unwrap(&encode_manifest(&manifest, SINCE)),
    );
    codecs.check(
        "BucketPart",
        |message| {
            let part = wrap(PART_MAGIC, message);
            decode_part("key", &part, checksum_of(&part), SINCE)
        },
        |rows| {
            let mut sections = BTreeMap::<Family, Vec<_>>::new();
            for ((family, key), value) in rows {
                sections.entry(family).or_default().push((key, value.unwrap()));
            }
            unwrap(&encode_part(WRITER, SINCE, sections.into_iter().collect()))
        },
    );
    codecs.finish(&[]);
}

#[test]
fn an_intact_object_in_the_wrong_place_is_refused() {
    let state = encode_manifest(&manifest(), SINCE);
    let part = encode_part(WRITER, SINCE, Vec::new());
    let refusals = [
        (
            decode_log(8, &encode_takeover(7, WRITER), VERSION_MAX).err(),
            "for slot 7",
        ),
        (decode_manifest(8, &state, VERSION_MAX).err(), "for slot 7"),
        (decode_log(7, &state, VERSION_MAX).err(), "another kind"),
        (
            decode_part("key", &part, !checksum_of(&part), VERSION_MAX).err(),
            "not the part",
        ),
    ];
    for (error, why) in refusals {
        let said = error.unwrap().to_string();
        assert!(said.contains(why), "{said}");
    }
}

#[test]
fn keys_that_the_log_did_not_make_have_no_slot() {
    let number = "00000000000000000007";
    for rest in [
        "7".to_owned(),
        format!("{number}.bak"),
        format!("{number}-1"),
        "9".repeat(20),
    ] {
        assert_eq!(slot_of(LOG, &format!("{LOG}{rest}")), None, "{rest}");
    }
    assert_eq!(slot_of(PARTS, &format!("{PARTS}{number}-")), None);
}

#[test]
fn objects_are_described_without_their_content() {
    let state = encode_manifest(&manifest(), SINCE);
    let described = describe(&state).unwrap();
    assert_eq!((described.kind, described.fault), ("metadata state", None));
    assert!(described.fields.contains(&("parts", "2".to_owned())));
    assert!(describe(&state[..state.len() - 1]).unwrap().fault.is_some());
    assert_eq!(
        describe(&encode_stopped(7, WRITER)).unwrap().kind,
        "metadata stop"
    );
    assert!(describe(b"something else").is_none());
}

fn rows() -> impl Strategy<Value = Changes> {
    let bytes = |most: usize| proptest::collection::vec(any::<u8>(), 0..most);
    let families = vec![Family::System, Family::Streams, Family::Manifests];
    let key = (proptest::sample::select(families), bytes(6));
    proptest::collection::btree_map(key, bytes(20).prop_map(Some), 0..700)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn entries_are_read_back_and_any_damage_is_refused(
        commands in proptest::collection::vec(random::command(), 0..4),
        slot in any::<u64>(), writer in any::<u128>(),
        at in any::<proptest::sample::Index>(), flip in 1u8..=255,
    ) {
        let entries: Vec<Entry> = commands.into_iter().map(entry).collect();
        let mut bytes = encode_entries(slot, writer, VERSION_MAX, &entries).to_vec();
        prop_assert_eq!(decode_log(slot, &bytes, VERSION_MAX).unwrap(), (writer, Body::Entries(entries)));
        let at = at.index(bytes.len());
        let truncated = decode_log(slot, &bytes[..at], VERSION_MAX).unwrap_err();
        bytes[at] ^= flip;
        for error in [truncated, decode_log(slot, &bytes, VERSION_MAX).unwrap_err()] {
            let is_corrupt = matches!(error, StoreError::Corrupt { .. });
            prop_assert!(is_corrupt && error.to_string().contains(&log_key(slot)));
        }
    }

    #[test]
    fn the_parts_of_a_state_hold_each_row_once(all in rows(), part_bytes in 0usize..6000) {
        let mut state = MemoryState::default();
        state.commit(all.clone());
        let (mut cursor, mut read) = (Cursor::default(), Vec::new());
        loop {
            let sections = cursor.next_part(&state, part_bytes).unwrap();
            if sections.is_empty() {
                break;
            }
            let pairs = sections.iter().flat_map(|(_, pairs)| pairs);
            let size: usize = pairs.map(|(key, value)| key.len() + value.len()).sum();
            prop_assert!(size < part_bytes + 26);
            let part = encode_part(WRITER, SINCE, sections);
            read.extend(decode_part("key", &part, checksum_of(&part), VERSION_MAX).unwrap());
        }
        prop_assert_eq!(read, all.into_iter().collect::<Vec<_>>());
    }

    #[test]
    fn keys_give_their_slots_and_sort_like_them(a in any::<u64>(), b in any::<u64>(), part in any::<usize>()) {
        prop_assert_eq!(slot_of(LOG, &log_key(a)), Some(a));
        prop_assert_eq!(slot_of(STATES, &state_key(a)), Some(a));
        prop_assert_eq!(slot_of(PARTS, &part_key(a, part)), Some(a));
        prop_assert_eq!(log_key(a).cmp(&log_key(b >> 32)), a.cmp(&(b >> 32)));
    }
}
