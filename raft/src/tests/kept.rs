//! The logs of earlier releases, applied again: every command gets the same answer as then, and the states are the
//! same.
//!
//! A log is `log.zst` in the directory of its release. It has each entry as it was stored, followed by the answer that
//! the proposer got; the lengths of both come first. An entry with index 1 begins with an empty state. Now and then the
//! answer to a `CompareState` records the state: a checksum over all of it.

use bytes::Buf;
use millrace_testkit::releases;
use openraft::EntryPayload;

use super::replicas::machine;
use crate::codec::forward::{decode_answers, encode_answers};
use crate::codec::log::{decode_entry, encode_entry};
use crate::outcome::Decided;
use crate::types::{Entry, EntryOutcome};

/// Entries that are applied together.
const BATCH: usize = 64;

/// An entry as it is stored, and what it was answered.
pub struct Kept {
    pub entry: Vec<u8>,
    pub answer: Vec<u8>,
}

impl Kept {
    pub fn new(entry: &Entry, answer: EntryOutcome) -> Self {
        let index = entry.log_id.index;
        let told = answer.map(|answer| Ok(Decided { answer, index }));
        Self {
            entry: encode_entry(entry),
            answer: encode_answers(told.as_slice()),
        }
    }

    pub fn write(&self, log: &mut Vec<u8>) {
        for part in [&self.entry, &self.answer] {
            prost::encode_length_delimiter(part.len(), log).unwrap();
            log.extend_from_slice(part);
        }
    }

    fn read(log: &mut &[u8]) -> Self {
        let mut part = || {
            let len = prost::decode_length_delimiter(&mut *log).expect("a length");
            log.copy_to_bytes(len).to_vec()
        };
        Self {
            entry: part(),
            answer: part(),
        }
    }
}

#[test]
fn the_logs_of_earlier_releases_give_the_same_answers_and_states() {
    for release in releases::all() {
        let (log, mut kept) = (release.read("log.zst"), Vec::new());
        let mut rest = &log[..];
        while !rest.is_empty() {
            kept.push(Kept::read(&mut rest));
        }
        assert!(kept.len() > 5000, "{}: {} entries", release.name, kept.len());
        let entries: Vec<_> = kept
            .iter()
            .map(|kept| decode_entry(&kept.entry).unwrap())
            .collect();
        let mut from = 0;
        for log in entries.chunk_by(|_, next| next.log_id.index > 1) {
            apply_again(&release.name, log, &kept[from..from + log.len()]);
            from += log.len();
        }
    }
}

fn apply_again(release: &str, log: &[Entry], kept: &[Kept]) {
    let dir = tempfile::tempdir().unwrap();
    let machine = machine(dir.path());
    let answers = log
        .chunks(BATCH)
        .flat_map(|batch| machine.apply_batch(batch).unwrap());
    for ((entry, answer), kept) in log.iter().zip(answers).zip(kept) {
        let now = Kept::new(entry, answer);
        let EntryPayload::Normal(command) = &entry.payload else {
            assert_eq!(now.entry, kept.entry, "{release}: {entry:?} is written otherwise");
            continue;
        };
        assert_eq!(
            now.entry, kept.entry,
            "{release}: {command:?} is written otherwise"
        );
        assert!(
            now.answer == kept.answer,
            "{release}: entry {} is answered otherwise, {command:?}\n now {:?}\nthen {:?}",
            entry.log_id.index,
            decode_answers(&now.answer),
            decode_answers(&kept.answer),
        );
    }
}
