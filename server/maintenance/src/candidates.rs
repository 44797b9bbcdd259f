//! The objects that compaction may choose from, kept up to date from the changes of their rows.
//!
//! Whether an object is worth compacting depends only on its row, which every trim, expiry, deletion and manifest
//! rewrites. So all rows of a channel are read only when this node begins to compact it, and when the feed of changes
//! asks for it.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::id::ChannelId;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::SegmentObjectRecord;
use millrace_raft::group::Meta;
use millrace_raft::store::changed::{ChangeFeed, Changed};
use millrace_server_segments::compactor::choose;
use millrace_server_segments::compactor::interleaved::is_interleaved;

/// Objects that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

pub(super) struct Candidates {
    meta: Meta,
    feed: ChangeFeed<SegmentObjectId>,
    rule: Rule,
    /// By the channel under whose names the objects are.
    sources: BTreeMap<ChannelId, Source>,
    /// Grows when candidates come, go or change in the metadata.
    version: u64,
    rows_read: u64,
}

#[derive(Clone, Copy)]
struct Rule {
    small_bytes: u64,
    /// The disk has been nearly full, so objects with few dead bytes count too.
    reclaims: bool,
}

#[derive(Default)]
struct Source {
    /// `objects` has every candidate, up to the changes that are still in the feed.
    is_loaded: bool,
    /// It was asked for since [`Candidates::forget_unused`].
    is_used: bool,
    objects: BTreeMap<SegmentObjectId, SegmentObjectRecord>,
    /// Interleaved objects that were sorted, or that sorting would not improve, until their rows say so.
    sorted: BTreeSet<SegmentObjectId>,
}

impl Candidates {
    pub fn new(meta: Meta, small_bytes: u64) -> Self {
        Self {
            feed: meta.changed_objects(),
            meta,
            rule: Rule {
                small_bytes,
                reclaims: false,
            },
            sources: BTreeMap::new(),
            version: 0,
            rows_read: 0,
        }
    }

    /// Catches up with the metadata for these channels. Returns a number that stays the same while no candidate changes.
    pub fn refresh(&mut self, channels: &[ChannelId], is_nearly_full: bool) -> Result<u64, StoreError> {
        if is_nearly_full && !self.rule.reclaims {
            self.rule.reclaims = true;
            self.unload();
        }
        match self.feed.take() {
            Changed::All => self.unload(),
            // After an error the rest of the changes is lost.
            Changed::Keys(ids) => self.update(ids).inspect_err(|_| self.unload())?,
        }
        for channel in channels {
            let source = self.sources.entry(*channel).or_default();
            source.is_used = true;
            if !source.is_loaded {
                self.load(*channel)?;
            }
        }
        Ok(self.version)
    }

    /// The candidates of these channels, each channel's in order of their names.
    pub fn of(&self, channels: &[ChannelId]) -> Vec<SegmentObjectRecord> {
        let sources = channels.iter().filter_map(|channel| self.sources.get(channel));
        sources
            .flat_map(|source| source.objects.values().copied())
            .collect()
    }

    pub fn is_sorted(&self, object: SegmentObjectId) -> bool {
        let source = self.sources.get(&object.channel);
        source.is_some_and(|source| source.sorted.contains(&object))
    }

    /// The object is no longer a candidate for sorting.
    pub fn set_sorted(&mut self, object: SegmentObjectId) {
        if let Some(source) = self.sources.get_mut(&object.channel)
            && let Some(record) = source.objects.get(&object).copied()
        {
            source.sorted.insert(object);
            source.set(object, Some(record), self.rule);
        }
    }

    /// Drops the channels that were not asked for since the previous call.
    pub fn forget_unused(&mut self) {
        self.sources
            .retain(|_, source| std::mem::take(&mut source.is_used));
    }

    fn unload(&mut self) {
        for source in self.sources.values_mut() {
            source.is_loaded = false;
        }
    }

    fn update(&mut self, ids: BTreeSet<SegmentObjectId>) -> Result<(), StoreError> {
        let state = self.meta.state();
        for id in ids {
            if let Some(source) = self.sources.get_mut(&id.channel).filter(|it| it.is_loaded) {
                self.rows_read += 1;
                let has_changed = source.set(id, state.segment_object(id)?, self.rule);
                self.version += u64::from(has_changed);
            }
        }
        Ok(())
    }

    fn load(&mut self, channel: ChannelId) -> Result<(), StoreError> {
        let mut source = Source {
            is_loaded: true,
            is_used: true,
            ..Source::default()
        };
        let (state, mut after) = (self.meta.state(), None);
        loop {
            let page = state.segment_objects(Some(channel), after, PAGE)?;
            self.rows_read += page.len() as u64;
            for record in &page {
                if self.is_sorted(record.object) {
                    source.sorted.insert(record.object);
                }
                source.set(record.object, Some(*record), self.rule);
            }
            match page.last() {
                Some(last) if page.len() == PAGE => after = Some(last.object),
                _ => break,
            }
        }
        let (candidates, rows_read) = (source.objects.len(), self.rows_read);
        tracing::debug!(%channel, candidates, rows_read, "read all objects of a channel for compaction");
        self.sources.insert(channel, source);
        self.version += 1;
        Ok(())
    }
}

impl Source {
    /// Notes the row of an object, or that it has none. Returns whether that changes the candidates.
    fn set(&mut self, id: SegmentObjectId, record: Option<SegmentObjectRecord>, rule: Rule) -> bool {
        let interleaved = record.is_some_and(|it| is_interleaved(&it, rule.small_bytes));
        if !interleaved {
            self.sorted.remove(&id);
        }
        let is_unsorted = interleaved && !self.sorted.contains(&id);
        let wanted =
            record.filter(|it| is_unsorted || choose::is_candidate(it, rule.small_bytes, rule.reclaims));
        let before = match wanted {
            Some(record) => self.objects.insert(id, record),
            None => self.objects.remove(&id),
        };
        before != wanted
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{Epoch, FlushSeq};
    use millrace_api::segment::SegmentOrigin;
    use millrace_metadata::command::DropSegments;

    use super::*;
    use millrace_server_stores::fixture::{CHANNEL, Fixture, STREAM};

    fn names(candidates: &Candidates) -> Vec<SegmentObjectId> {
        candidates.of(&[CHANNEL]).iter().map(|it| it.object).collect()
    }

    #[tokio::test]
    async fn only_changed_rows_are_read_after_the_first_time() {
        let fixture = Fixture::new().await;
        let mut flushed = Vec::new();
        for slot in 1..=20 {
            flushed.push(fixture.flush(1, slot).await);
        }
        let mut candidates = Candidates::new(fixture.cell.meta.clone(), 1 << 20);
        let version = candidates.refresh(&[CHANNEL], false).unwrap();
        assert_eq!((names(&candidates), candidates.rows_read), (flushed.clone(), 20));
        candidates.forget_unused();
        assert_eq!(candidates.refresh(&[CHANNEL], false).unwrap(), version);
        assert_eq!(candidates.rows_read, 20);

        flushed.push(fixture.flush_a_trim(1, 21).await);
        assert_ne!(candidates.refresh(&[CHANNEL], false).unwrap(), version);
        assert_eq!((names(&candidates), candidates.rows_read), (flushed, 21));

        let dropping = DropSegments {
            stream: STREAM,
            limit: 0,
            now_ms: 2,
        };
        assert!(fixture.cell.meta.propose(dropping).await.unwrap().done);
        candidates.refresh(&[CHANNEL], false).unwrap();
        assert!(names(&candidates).is_empty(), "all are dead");
    }

    #[tokio::test]
    async fn a_channel_that_is_taken_on_later_or_again_is_read_whole() {
        let fixture = Fixture::new().await;
        let mut candidates = Candidates::new(fixture.cell.meta.clone(), 1 << 20);
        let mut flushed = Vec::new();
        for slot in 1..=2 {
            candidates.forget_unused();
            candidates.forget_unused();
            flushed.push(fixture.flush(1, slot).await);
            candidates.refresh(&[], false).unwrap();
            assert!(names(&candidates).is_empty());
            candidates.refresh(&[CHANNEL], false).unwrap();
            assert_eq!(names(&candidates), flushed);
        }
    }

    #[test]
    fn a_sorted_object_is_a_candidate_again_when_it_has_lost_enough() {
        let id = SegmentObjectId {
            channel: CHANNEL,
            epoch: Epoch(1),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(1),
            part: 0,
        };
        let with_live = |mib: u64| {
            Some(SegmentObjectRecord {
                object: id,
                len: 64 << 20,
                live_runs: 100,
                live_bytes: mib << 20,
                packed_runs: 0,
                packed_bytes: 0,
                sorted: false,
                committed_at_ms: 1,
                dead_at_ms: None,
            })
        };
        let rule = |reclaims| Rule {
            small_bytes: 4 << 20,
            reclaims,
        };
        let mut source = Source::default();
        assert!(source.set(id, with_live(63), rule(false)), "it is interleaved");
        source.sorted.insert(id);
        for (mib, reclaims, is_candidate) in [
            (63, true, false),
            (40, false, false),
            (40, true, true),
            (15, false, true),
        ] {
            source.set(id, with_live(mib), rule(reclaims));
            assert_eq!(source.objects.contains_key(&id), is_candidate, "{mib} MiB");
        }
        source.set(id, None, rule(false));
        assert!(source.objects.is_empty() && source.sorted.is_empty());
    }
}
