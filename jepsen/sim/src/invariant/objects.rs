//! What live metadata name is in the store, and what nothing names any more goes in time (I8). Seen from outside: by
//! what metadata say and what the stores hold, and not by what the sweep makes of it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Context, bail};
use bytes::Bytes;
use millrace_api::config::StorageClass;
use millrace_api::segment::{SEGMENT_PREFIX, SegmentObjectId, SegmentOrigin};
use millrace_metadata::query::{ChannelRecord, View};
use millrace_wal::ChunkId;
use millrace_wal::segment::Manifest;

use super::zones::{counted_slots, is_chunk};
use crate::store::{Store, WAL_PREFIX};

/// Rows of metadata read at a time.
const PAGE: usize = 1000;

/// Objects that nothing names or can come to name, as of the last look; `None` before the first. Clones share it.
pub type Left = Rc<RefCell<Option<Vec<String>>>>;

#[derive(Default)]
pub struct Objects {
    /// The applied index of the newest state that was looked at.
    newest: u64,
    /// What was named and not there, and the first state that says so.
    missing: BTreeMap<String, u64>,
}

impl Objects {
    /// `store` is that of Standard streams and all segments; `zones` are those that are in use. Answers what is left
    /// over, `None` if somebody knew more and has ended.
    pub fn check(
        &mut self,
        view: &View<'_>,
        store: &Store,
        zones: &[Store],
    ) -> anyhow::Result<Option<Vec<String>>> {
        let index = view.applied_index()?;
        if index < self.newest {
            return Ok(None);
        }
        self.newest = index;
        let channels = view.channels()?;
        let named = store.look(|objects| named(view, objects))?;
        self.must_be_there(index, &named, &channels, store)?;
        let left = |objects: &BTreeMap<String, Bytes>| {
            let left = objects
                .iter()
                .filter(|(key, bytes)| !is_needed(key, bytes, &named, &channels));
            left.map(|(key, _)| key.clone()).collect::<Vec<_>>()
        };
        let stores = std::iter::once(store).chain(zones);
        Ok(Some(stores.flat_map(|store| store.look(left)).collect()))
    }

    /// Whoever deletes something may have applied more than anybody who serves now: a later state has to say it again.
    fn must_be_there(
        &mut self,
        index: u64,
        named: &BTreeSet<SegmentObjectId>,
        channels: &[ChannelRecord],
        store: &Store,
    ) -> anyhow::Result<()> {
        let standard = channels.iter().filter(|it| it.class == StorageClass::Standard);
        let chunks = standard.flat_map(counted_slots).map(|id| id.key());
        let missing = store.look(|objects| {
            let is_there = |key: &String| match objects.get(key) {
                Some(bytes) if key.starts_with(WAL_PREFIX) => is_chunk(bytes),
                found => found.is_some(),
            };
            let all = named.iter().map(SegmentObjectId::to_string).chain(chunks);
            all.filter(|key| !is_there(key)).collect::<Vec<_>>()
        });
        let since = |key: String| {
            let since = self.missing.get(&key).copied().unwrap_or(index);
            (key, since)
        };
        self.missing = missing.into_iter().map(since).collect();
        let lost = self.missing.iter_mut().find(|(_, since)| **since < index);
        if let Some((key, since)) = lost {
            // Said once.
            *since = u64::MAX;
            bail!("I8: metadata name {key}, and it is not in the store");
        }
        Ok(())
    }
}

/// Segment objects that are alive: those that have a row, and those that a manifest has in its place.
fn named(view: &View<'_>, objects: &BTreeMap<String, Bytes>) -> anyhow::Result<BTreeSet<SegmentObjectId>> {
    let mut named = BTreeSet::new();
    let mut after = None;
    loop {
        let page = view.segment_objects(None, after, PAGE)?;
        after = page.last().map(|last| last.object);
        let alive = page.iter().filter(|it| it.dead_at_ms.is_none());
        for id in alive.map(|it| it.object) {
            named.insert(id);
            let index = objects.get(&id.to_string());
            if let (SegmentOrigin::Index, Some(bytes)) = (id.origin, index) {
                let index = Manifest::decode(bytes).with_context(|| format!("I8: chain index {id}"))?;
                let alone = index.entries.iter().filter(|entry| entry.alone);
                named.extend(alone.map(|entry| entry.row.object));
            }
        }
        if page.len() < PAGE {
            return Ok(named);
        }
    }
}

/// Whether something names it, or may yet: only the owner of its epoch could, under a number that is still free. Seals
/// stay for ever.
fn is_needed(key: &str, bytes: &[u8], named: &BTreeSet<SegmentObjectId>, channels: &[ChannelRecord]) -> bool {
    let of = |id| channels.iter().find(|channel| channel.channel == id);
    if key.starts_with(SEGMENT_PREFIX) {
        let Ok(id) = key.parse::<SegmentObjectId>() else {
            return false;
        };
        let may_be = of(id.channel).is_some_and(|channel| {
            let counted = match id.origin {
                SegmentOrigin::Flush => channel.flush_seq,
                SegmentOrigin::Merge => channel.merge_seq,
                SegmentOrigin::Index => channel.pack_seq,
            };
            id.epoch == channel.epoch && id.seq > counted
        });
        named.contains(&id) || may_be
    } else if key.starts_with(WAL_PREFIX) {
        let channel = ChunkId::parse(key).and_then(|id| Some((id, of(id.channel)?)));
        channel.is_some_and(|(id, channel)| {
            let checkpoint = (channel.checkpoint.epoch, channel.checkpoint.slot);
            (id.epoch, id.slot) >= checkpoint || !is_chunk(bytes)
        })
    } else {
        true
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChannelId, Epoch, FlushSeq};

    use super::*;
    use crate::invariant::replica::Replica;
    use crate::trace::Trace;

    fn id(seq: u64) -> SegmentObjectId {
        SegmentObjectId {
            channel: ChannelId(1),
            epoch: Epoch(1),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(seq),
            part: 0,
        }
    }

    #[test]
    fn what_is_named_and_not_there_is_found() {
        let (mut replica, store) = (Replica::new(), Store::new(1, Trace::new(false)));
        replica.name(id(1));
        store.put(id(1).to_string(), Bytes::new());
        replica.name(id(2));
        let mut invariant = Objects::default();
        let mut check = |replica: &Replica| invariant.check(&replica.view(), &store, &[]);
        check(&replica).expect("somebody may know more");
        check(&replica).expect("nobody knows more than before");
        replica.advance();
        let wrong = check(&replica).expect_err("it is named still").to_string();
        assert!(
            wrong.starts_with("I8") && wrong.contains(&id(2).to_string()),
            "{wrong}"
        );
        store.put(id(2).to_string(), Bytes::new());
        assert_eq!(check(&replica).expect("it is there"), Some(Vec::new()));
    }

    #[test]
    fn what_nothing_names_is_left_over_unless_its_owner_may_name_it() {
        let (mut replica, store) = (Replica::new(), Store::new(1, Trace::new(false)));
        replica.assign(1);
        let put = |key: String| {
            store.put(key.clone(), Bytes::new());
            key
        };
        put(id(1).to_string());
        let left = |replica: &Replica| {
            let left = Objects::default().check(&replica.view(), &store, &[]);
            left.expect("nothing is missing").expect("nobody knew more")
        };
        assert_eq!(left(&replica), Vec::<String>::new(), "the next flush names it");
        let of_nobody = SegmentObjectId {
            epoch: Epoch(0),
            ..id(1)
        };
        let of_nobody = put(of_nobody.to_string());
        assert_eq!(left(&replica), [of_nobody]);
    }
}
