//! Tells background tasks which rows have changed, so that they need not read all rows to find out.
//!
//! Nothing here is stored. A follower is told to read everything at first, after a snapshot has replaced the state, and
//! when it has fallen too far behind.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use millrace_metadata::state::keys::Family;
use millrace_metadata::state::table::Table;
use millrace_metadata::state::txn::Changes;
use parking_lot::Mutex;

/// Keys that are kept for one follower.
const KEYS_MAX: usize = 100_000;

/// What has changed since the previous call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed<K> {
    /// Any row may have changed.
    All,
    Keys(BTreeSet<K>),
}

/// Follows the changes of one table on this node, until it is dropped.
pub struct ChangeFeed<K>(Arc<Mutex<Changed<K>>>);

impl<K> ChangeFeed<K> {
    /// Covers every entry that counts as applied. Fetch the state after this call: an earlier one may have been replaced.
    pub fn take(&self) -> Changed<K> {
        std::mem::replace(&mut *self.0.lock(), Changed::Keys(BTreeSet::new()))
    }
}

/// Adds what a batch has changed to a feed.
type Note = Box<dyn FnOnce() + Send>;

trait Follower: Send {
    fn is_dropped(&self) -> bool;

    /// Picks the keys of a batch that concern this follower.
    fn pick(&self, changes: &Changes) -> Option<Note>;

    fn reset(&self);
}

struct OfTable<T: Table, F> {
    feed: Weak<Mutex<Changed<T::Key>>>,
    prefix: &'static [u8],
    is_wanted: F,
}

impl<T, F> Follower for OfTable<T, F>
where
    T: Table<Key: Ord + Send + 'static>,
    F: Fn(&T::Key, Option<&[u8]>) -> bool + Send,
{
    fn is_dropped(&self) -> bool {
        self.feed.strong_count() == 0
    }

    fn pick(&self, changes: &Changes) -> Option<Note> {
        let first: (Family, Vec<u8>) = (T::FAMILY, self.prefix.to_vec());
        let rows = changes
            .range(first..)
            .take_while(|((family, key), _)| *family == T::FAMILY && key.starts_with(self.prefix));
        // A key that does not parse belongs to another table of the family.
        let wanted = rows.filter_map(|((_, key), row)| {
            let key = T::parse_key(key).ok()?;
            (self.is_wanted)(&key, row.as_deref()).then_some(key)
        });
        let wanted: Vec<T::Key> = wanted.collect();
        if wanted.is_empty() {
            return None;
        }
        let feed = self.feed.upgrade()?;
        Some(Box::new(move || {
            let mut changed = feed.lock();
            if let Changed::Keys(keys) = &mut *changed {
                keys.extend(wanted);
                if keys.len() > KEYS_MAX {
                    *changed = Changed::All;
                }
            }
        }))
    }

    fn reset(&self) {
        if let Some(feed) = self.feed.upgrade() {
            *feed.lock() = Changed::All;
        }
    }
}

/// The feeds of one state machine.
#[derive(Default)]
pub(crate) struct Feeds(Mutex<Vec<Box<dyn Follower>>>);

impl Feeds {
    /// Follows the keys for which `is_wanted` holds. It gets the new row, or `None` for a deleted one.
    pub fn follow<T>(
        &self,
        is_wanted: impl Fn(&T::Key, Option<&[u8]>) -> bool + Send + 'static,
    ) -> ChangeFeed<T::Key>
    where
        T: Table<Key: Ord + Send + 'static> + 'static,
    {
        self.follow_under::<T>(&[], is_wanted)
    }

    /// The same for a table that shares its family, and whose keys have this prefix.
    pub fn follow_under<T>(
        &self,
        prefix: &'static [u8],
        is_wanted: impl Fn(&T::Key, Option<&[u8]>) -> bool + Send + 'static,
    ) -> ChangeFeed<T::Key>
    where
        T: Table<Key: Ord + Send + 'static> + 'static,
    {
        let changed = Arc::new(Mutex::new(Changed::All));
        let feed = Arc::downgrade(&changed);
        let mut followers = self.0.lock();
        followers.retain(|follower| !follower.is_dropped());
        followers.push(Box::new(OfTable::<T, _> {
            feed,
            prefix,
            is_wanted,
        }));
        ChangeFeed(changed)
    }

    /// Writes a batch with `commit`, then reports its keys. No follower is added in between, as it would miss the batch.
    pub fn commit<E>(
        &self,
        changes: Changes,
        commit: impl FnOnce(Changes) -> Result<(), E>,
    ) -> Result<(), E> {
        let followers = self.0.lock();
        let notes: Vec<Note> = followers.iter().filter_map(|it| it.pick(&changes)).collect();
        commit(changes)?;
        for note in notes {
            note();
        }
        Ok(())
    }

    /// Call this after the state was replaced.
    pub fn reset(&self) {
        for follower in self.0.lock().iter() {
            follower.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::ops::Range;

    use millrace_api::id::StreamId;
    use millrace_metadata::state::table::TrimmedStreams;

    use super::*;

    fn batch(family: Family, ids: Range<u128>) -> Changes {
        let row = |id| ((family, StreamId(id).to_bytes().to_vec()), None);
        ids.map(row).collect()
    }

    fn write(feeds: &Feeds, family: Family, ids: Range<u128>) {
        let Ok(()) = feeds.commit(batch(family, ids), |_| Ok::<_, Infallible>(()));
    }

    fn keys(ids: &[u128]) -> Changed<StreamId> {
        Changed::Keys(ids.iter().copied().map(StreamId).collect())
    }

    #[test]
    fn a_feed_names_the_wanted_keys_of_its_table_once_they_are_written() {
        let feeds = Feeds::default();
        let feed = feeds.follow::<TrimmedStreams>(|id, _| id.0 != 2);
        assert_eq!(feed.take(), Changed::All);
        write(&feeds, Family::Streams, 7..9);
        let Ok(()) = feeds.commit(batch(Family::TrimmedStreams, 1..4), |_| {
            assert_eq!(feed.take(), keys(&[]));
            Ok::<_, Infallible>(())
        });
        assert_eq!(feed.take(), keys(&[1, 3]));
        assert_eq!(feed.take(), keys(&[]));
    }

    #[test]
    fn a_feed_that_overflows_or_is_reset_asks_for_all_rows() {
        let feeds = Feeds::default();
        let feed = feeds.follow::<TrimmedStreams>(|_, _| true);
        feed.take();
        write(&feeds, Family::TrimmedStreams, 0..KEYS_MAX as u128 + 1);
        assert_eq!(feed.take(), Changed::All);
        write(&feeds, Family::TrimmedStreams, 0..1);
        feeds.reset();
        assert_eq!(feed.take(), Changed::All);
    }
}
