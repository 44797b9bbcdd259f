//! A group: the records of one commit.

use std::collections::BTreeMap;
use std::io::IoSlice;

use super::format::{BLOCK, Kind, RecordHead, block_end, record_len};
use super::index::{Index, RecordAddress};
use super::queue::{Copied, Reply, Request};
use super::scan::RecordMeta;
use crate::zone::{CreateOutcome, Payload, StoreError};

/// In a blank file, small commits write zeros up to a multiple of this.
pub(super) const ZEROED_AHEAD: u64 = 64 << 10;
static ZEROS: [u8; (ZEROED_AHEAD + BLOCK) as usize] = [0; _];

/// Where a group begins.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    pub file: u64,
    /// The [tag](super::file::LogFile::tag) of that file.
    pub tag: u64,
    pub offset: u64,
    pub commit: u64,
}

/// The records of one commit, one behind the other, with their effects and answers.
#[derive(Debug)]
pub(super) struct Group {
    start: Start,
    pub len: u64,
    /// Some request must not be answered before the group is durable.
    pub synced: bool,
    /// It has a deletion.
    pub deletes: bool,
    records: Vec<(RecordHead, Box<str>, Payload)>,
    /// What the group changes, by key: where the object will be, or `None` if it will be gone.
    changed: BTreeMap<Box<str>, Option<RecordAddress>>,
    /// Changes of the index once the group is written.
    effects: Vec<Effect>,
    answers: Vec<PendingReply>,
}

#[derive(Debug)]
enum Effect {
    Insert {
        key: Box<str>,
        place: RecordAddress,
    },
    Remove {
        key: Box<str>,
        target: u64,
    },
    MoveObject {
        key: Box<str>,
        from: u64,
        place: RecordAddress,
    },
    MoveDeletion {
        from: u64,
        target: u64,
        len: u64,
    },
}

#[derive(Debug)]
enum PendingReply {
    Create(
        Reply<CreateOutcome>,
        CreateOutcome,
        tokio::sync::OwnedSemaphorePermit,
    ),
    Delete(Reply<()>, tokio::sync::OwnedSemaphorePermit),
    Copy(Reply<()>),
}

impl Group {
    pub(super) fn new(start: Start) -> Self {
        Self {
            start,
            len: 0,
            synced: false,
            deletes: false,
            records: Vec::new(),
            changed: BTreeMap::new(),
            effects: Vec::new(),
            answers: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }

    pub(super) fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    /// Adds a request, with the records that it needs. `next_seq` counts on for each record.
    pub(super) fn add(&mut self, request: Request, index: &Index, next_seq: &mut u64) {
        match request {
            Request::Create {
                key,
                payload,
                body_crc,
                reply,
                permit,
            } => {
                let outcome = match self.standing(&key, index) {
                    // If this group creates it, it is durable when the group is.
                    Some(_) => CreateOutcome::Exists,
                    None => {
                        let place = self.push(Kind::Object, &key, take(next_seq), 0, payload, body_crc);
                        self.changed.insert(key.clone(), Some(place));
                        self.effects.push(Effect::Insert { key, place });
                        self.synced = true;
                        CreateOutcome::Created
                    }
                };
                self.answers.push(PendingReply::Create(reply, outcome, permit));
            }
            Request::Delete { key, reply, permit } => {
                if let Some(RecordAddress { file: target, .. }) = self.standing(&key, index) {
                    self.push(Kind::Delete, &key, take(next_seq), target, nothing(), 0);
                    self.changed.insert(key.clone(), None);
                    self.effects.push(Effect::Remove { key, target });
                    self.deletes = true;
                }
                self.answers.push(PendingReply::Delete(reply, permit));
            }
            Request::Copy { records, reply } => {
                for copied in records {
                    self.copy(copied, index);
                }
                self.answers.push(PendingReply::Copy(reply));
            }
            Request::Rotate { .. } => unreachable!("the writer serves it between two groups"),
        }
    }

    fn copy(&mut self, copied: Copied, index: &Index) {
        let Copied {
            kind,
            key,
            seq,
            target,
            file: from,
            offset,
            body,
            body_crc,
        } = copied;
        match kind {
            Kind::Object => {
                let stands = |place: RecordAddress| place.file == from && place.offset == offset;
                if !self.standing(&key, index).is_some_and(stands) {
                    return;
                }
                let place = self.push(kind, &key, seq, 0, body.into(), body_crc);
                self.changed.insert(key.clone(), Some(place));
                self.effects.push(Effect::MoveObject { key, from, place });
            }
            Kind::Delete => {
                if !index.needs_deletion(from, target) {
                    return;
                }
                self.push(kind, &key, seq, target, nothing(), 0);
                let len = record_len(&key, 0);
                self.effects.push(Effect::MoveDeletion { from, target, len });
            }
            Kind::End => return,
        }
        self.synced = true;
    }

    /// Where the object under the key will be once the group is written.
    fn standing(&self, key: &str, index: &Index) -> Option<RecordAddress> {
        match self.changed.get(key) {
            Some(changed) => *changed,
            None => index.get(key),
        }
    }

    fn push(
        &mut self,
        kind: Kind,
        key: &str,
        seq: u64,
        target: u64,
        payload: Payload,
        body_crc: u32,
    ) -> RecordAddress {
        let (offset, body_len) = (self.start.offset + self.len, payload.len());
        let head = RecordHead {
            kind,
            last: false,
            file: self.start.tag,
            offset,
            seq,
            body_len,
            target,
            commit: self.start.commit,
            body_crc,
        };
        self.len += record_len(key, body_len);
        self.records.push((head, key.into(), payload));
        RecordAddress {
            file: self.start.file,
            offset,
            body_len,
            seq,
        }
    }

    /// The offset behind it.
    pub(super) fn end(&self) -> u64 {
        let end = self.start.offset + self.len;
        if self.synced { block_end(end) } else { end }
    }

    /// Hands all records to `write` at once. A group that has to be synced fills its last block. So many more
    /// `zeros` follow it.
    pub(super) fn write<T>(&mut self, zeros: u64, write: impl FnOnce(&mut [IoSlice<'_>]) -> T) -> T {
        if let Some((head, ..)) = self.records.last_mut() {
            head.last = self.synced;
        }
        let heads: Vec<Vec<u8>> = self
            .records
            .iter()
            .map(|(head, key, _)| head.encode(key))
            .collect();
        let padding_len = self.end() + zeros - (self.start.offset + self.len);
        let mut slices = Vec::new();
        for (head, (_, _, payload)) in heads.iter().zip(&self.records) {
            slices.push(IoSlice::new(head));
            slices.extend(payload.parts().iter().map(|part| IoSlice::new(part)));
        }
        slices.push(IoSlice::new(&ZEROS[..padding_len as usize]));
        write(&mut slices)
    }

    /// Applies the group to the index. Returns what has to be remembered of its records.
    pub(super) fn apply(&mut self, index: &mut Index) -> Vec<RecordMeta> {
        let file = self.start.file;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Insert { key, place } => index.insert(&key, place),
                Effect::Remove { key, target } => {
                    index.remove(&key);
                    index.add_deletion(file, target, record_len(&key, 0));
                }
                Effect::MoveObject { key, from, place } => {
                    index.insert(&key, place);
                    index.copied(from, file);
                }
                Effect::MoveDeletion { from, target, len } => {
                    index.move_deletion(from, file, target, len);
                }
            }
        }
        let meta = |(head, key, _): &(RecordHead, Box<str>, Payload)| RecordMeta::new(head, key);
        self.records.iter().map(meta).collect()
    }

    /// Answers every request of the group.
    pub(super) fn answer(self, result: Result<(), StoreError>) {
        for answer in self.answers {
            match answer {
                PendingReply::Create(reply, outcome, _permit) => {
                    drop(reply.send(result.clone().map(|()| outcome)));
                }
                PendingReply::Delete(reply, _permit) => drop(reply.send(result.clone())),
                PendingReply::Copy(reply) => drop(reply.send(result.clone())),
            }
        }
    }
}

fn take(next: &mut u64) -> u64 {
    let taken = *next;
    *next += 1;
    taken
}

fn nothing() -> Payload {
    Payload::new(Vec::new())
}
