use std::collections::BTreeSet;

use millrace_api::id::{ChannelId, Epoch, FlushSeq};
use millrace_api::segment::SegmentOrigin;
use millrace_testkit::seed::seed;
use millrace_wal::zone::check_key;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::codec::seal;
use super::cut::PART_BYTES_MAX;
use super::*;

const OBJECT: ObjectRef = ObjectRef {
    id: SegmentObjectId {
        channel: ChannelId(4),
        epoch: Epoch(2),
        origin: SegmentOrigin::Merge,
        seq: FlushSeq(9),
        part: 1,
    },
    len: 5000,
    committed_at_ms: 1_700_000_000_000,
};

/// Files of format 1 with their content. They are never regenerated.
fn golden() -> Vec<(&'static [u8], Content)> {
    macro_rules! file_of {
        ($name:literal) => {
            include_bytes!(concat!("../../testdata/backup/", $name, ".bin")).as_slice()
        };
    }
    let began_ms = 1_700_000_000_000;
    let manifest = Manifest {
        id: BackupId {
            number: 7,
            nonce: 0xabc,
        },
        cell: 0x0102,
        version: Version(3),
        log_index: 900,
        began_ms,
        finished_ms: began_ms + 5000,
        basins: 2,
        streams: 30,
        objects: 4,
        object_bytes: 5000,
        row_bytes: 600,
        row_parts: vec![PartHash([1; 32]), PartHash([2; 32])],
        object_parts: vec![PartHash([3; 32])],
    };
    let part = Part {
        section: "basins".into(),
        rows: vec![(b"a".to_vec(), b"one".to_vec()), (b"b".to_vec(), Vec::new())],
    };
    let condemned = vec![
        FileKey {
            name: Name::Object(OBJECT),
            copy: 0xff,
        },
        FileKey {
            name: Name::Part(PartHash([1; 32])),
            copy: 1,
        },
    ];
    vec![
        (file_of!("cell"), Content::Cell(0x0102)),
        (file_of!("started"), Content::Started { began_ms }),
        (file_of!("manifest"), Content::Manifest(manifest)),
        (file_of!("tombstone"), Content::Tombstone),
        (file_of!("part"), Content::Part(part)),
        (file_of!("condemned"), Content::Condemned(condemned)),
    ]
}

#[test]
fn the_bytes_and_keys_of_format_1_do_not_change() {
    for (bytes, content) in golden() {
        assert_eq!(Content::decode(bytes).unwrap().0, content);
        assert_eq!(content.encode().0.to_vec(), bytes.to_vec());
    }
    let id = BackupId {
        number: 7,
        nonce: 0xabc,
    };
    for (control, key) in [
        (Control::Started(id), "backups/000007-0000000000000abc.started"),
        (Control::Manifest(id), "backups/000007-0000000000000abc.manifest"),
        (Control::Prune(1), "backups/0000000000000001.prune"),
    ] {
        assert_eq!(control.to_string(), key);
        assert_eq!(Control::parse(key), Some(control));
    }
}

#[test]
fn every_flipped_bit_and_every_truncation_is_damage() {
    let is_damaged = |bytes: &[u8]| matches!(Content::decode(bytes), Err(FormatError::Damaged(_)));
    for (bytes, _) in golden() {
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damaged(&flipped) && is_damaged(&bytes[..bit / 8]), "bit {bit}");
        }
    }
    assert_eq!(Content::decode(&seal(2, b"").0), Err(FormatError::TooNew(2)));
}

#[test]
fn mutated_messages_with_a_right_checksum_are_refused_or_round_trip() {
    let mut rng = StdRng::seed_from_u64(seed());
    let (mut accepted, mut refused) = (0, 0);
    for (bytes, _) in golden() {
        for _ in 0..500 {
            let mut message = bytes[10..bytes.len() - 32].to_vec();
            let at = rng.random_range(0..message.len());
            message[at] = rng.random();
            let Ok((content, _)) = Content::decode(&seal(1, &message).0) else {
                refused += 1;
                continue;
            };
            accepted += 1;
            assert_eq!(Content::decode(&content.clone().encode().0).unwrap().0, content);
        }
    }
    assert!(accepted > 0 && refused > 0);
}

#[test]
fn a_key_that_parses_is_a_valid_key_with_one_spelling() {
    let mut rng = StdRng::seed_from_u64(seed());
    let insertions = ["/", "..", "/../", ".", "+", "0", "A", "é", "\0", "\\", "-"];
    for _ in 0..2000 {
        let object = ObjectRef {
            len: rng.random(),
            committed_at_ms: rng.random(),
            ..OBJECT
        };
        let name = if rng.random_bool(0.5) {
            Name::Object(object)
        } else {
            Name::Part(PartHash(rng.random()))
        };
        let file = FileKey {
            name,
            copy: rng.random(),
        };
        let mut key = file.to_string();
        assert_eq!((FileKey::parse(&key), check_key(&key)), (Some(file), Ok(())));
        let at = rng.random_range(0..key.len());
        let end = at + rng.random_range(0..2usize);
        key.replace_range(at..end, insertions[rng.random_range(0..insertions.len())]);
        if let Some(parsed) = FileKey::parse(&key) {
            assert_eq!((parsed.to_string(), check_key(&key)), (key, Ok(())));
        }
    }
    for hostile in [
        "objects/../../etc/passwd.1.1",
        "/objects/a.1.1",
        "parts/../cell",
        "parts/",
    ] {
        assert_eq!(Name::parse(hostile), None, "{hostile}");
    }
}

fn cut(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<Part> {
    let mut cutter = Cutter::new("streams");
    let mut parts: Vec<Part> = rows
        .iter()
        .cloned()
        .filter_map(|(key, row)| cutter.push(key, row))
        .collect();
    parts.extend(cutter.finish());
    parts
}

#[test]
fn an_inserted_changed_or_removed_row_changes_few_parts() {
    let mut rng = StdRng::seed_from_u64(3);
    let row = |number: u32| (number.to_be_bytes().to_vec(), vec![7; 1000]);
    let rows: Vec<_> = (0..3000).map(|number| row(2 * number)).collect();
    let parts = cut(&rows);
    assert!((20..100).contains(&parts.len()), "{} parts", parts.len());
    assert!(
        parts
            .iter()
            .all(|part| part.rows.len() * 1004 < PART_BYTES_MAX + 1004)
    );
    assert!(parts.iter().flat_map(|part| &part.rows).eq(&rows));
    let before: BTreeSet<_> = parts.into_iter().map(|part| part.rows).collect();
    for round in 0..9 {
        let (mut changed, at) = (rows.clone(), rng.random_range(0..rows.len()));
        match round % 3 {
            0 => changed.insert(at + 1, row(2 * at as u32 + 1)),
            1 => changed[at].1.push(8),
            _ => drop(changed.remove(at)),
        }
        let new = cut(&changed)
            .into_iter()
            .filter(|part| !before.contains(&part.rows));
        assert!(new.count() <= 2, "round {round}");
    }
}
