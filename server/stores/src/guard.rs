//! Lets no request through to a store until it has proved to have the generation that is meant.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use millrace_api::id::ZoneGen;
use millrace_wal::{CreateOutcome, DeadKey, Leftover, Payload, ReadRange, StoreError, ZoneStore};

/// A store of one generation. While it is shut, every call answers [`StoreError::Retry`] at once, so that the store
/// counts as unreachable. An answer that comes after it was shut may be another store's, and does not count.
#[derive(Debug)]
pub struct Guard {
    number: u32,
    zone_gen: ZoneGen,
    /// Set before it is opened for the first time.
    store: OnceLock<Arc<dyn ZoneStore>>,
    /// Grows with each change, and is odd while the guard is open.
    changes: AtomicU64,
}

/// A moment of a guard. What was seen of the store after it may open the guard, unless that was shut meanwhile.
#[derive(Debug, Clone, Copy, Default)]
pub struct Moment(u64);

impl Guard {
    /// A guard that is shut.
    pub fn new(number: u32, zone_gen: ZoneGen) -> Self {
        Self {
            number,
            zone_gen,
            store: OnceLock::new(),
            changes: AtomicU64::new(0),
        }
    }

    pub fn zone_gen(&self) -> ZoneGen {
        self.zone_gen
    }

    pub fn now(&self) -> Moment {
        Moment(self.changes.load(Ordering::Acquire))
    }

    /// The store's marker was seen to have this generation, after `since`. The first store that was admitted remains.
    pub fn admit(&self, store: Arc<dyn ZoneStore>, since: Moment) {
        let _ = self.store.set(store);
        let Moment(shut) = since;
        if shut % 2 == 0 {
            // An error: it was shut since, and what was seen is too old.
            let _ = self
                .changes
                .compare_exchange(shut, shut + 1, Ordering::AcqRel, Ordering::Acquire);
        }
    }

    /// The marker was seen to be another one, or may be.
    pub fn shut(&self) {
        let shut = |changes: u64| Some(changes + 2 - changes % 2);
        // It never fails: there is always another value.
        let _ = self
            .changes
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, shut);
    }

    pub fn is_open(&self) -> bool {
        self.changes.load(Ordering::Acquire) % 2 == 1
    }

    fn store(&self) -> Result<&Arc<dyn ZoneStore>, StoreError> {
        let unverified = || {
            let number = self.number;
            StoreError::Retry(format!("zone {number} is not verified as the registered store"))
        };
        let open = self.store.get().filter(|_| self.is_open());
        open.ok_or_else(unverified)
    }

    /// The answer, if the guard is still open.
    fn pass<T>(&self, answer: T) -> Result<T, StoreError> {
        self.store().map(|_| answer)
    }
}

#[async_trait]
impl ZoneStore for Guard {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        let answer = self.store()?.create(key, payload).await?;
        self.pass(answer)
    }

    async fn upload(&self, key: &str, payload: &Payload) -> Result<(), StoreError> {
        self.store()?.upload(key, payload).await?;
        self.pass(())
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        let answer = self.store()?.get(key, range).await?;
        self.pass(answer)
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let answer = self.store()?.list(prefix, after, limit).await?;
        self.pass(answer)
    }

    async fn leftovers(&self) -> Result<Vec<Leftover>, StoreError> {
        let answer = self.store()?.leftovers().await?;
        self.pass(answer)
    }

    async fn erase_deleted(&self) -> Result<(), StoreError> {
        self.store()?.erase_deleted().await?;
        self.pass(())
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        self.store()?.delete(key).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_wal::MemoryStore;

    #[tokio::test]
    async fn nothing_passes_a_guard_that_is_shut() {
        let store = Arc::new(MemoryStore::new());
        let guard = Guard::new(2, ZoneGen(7));
        let payload = Payload::from(Bytes::from_static(b"x"));
        let refused = guard.create("a", &payload).await.unwrap_err();
        assert!(refused.retryable() && refused.to_string().contains("zone 2"));
        assert_eq!(store.object_count(), 0);
        guard.admit(store.clone(), guard.now());
        assert_eq!(guard.create("a", &payload).await, Ok(CreateOutcome::Created));
        guard.shut();
        assert!(guard.get("a", ReadRange::Full).await.is_err());
        assert!(guard.list("", None, 1).await.is_err());
        assert!(guard.delete(&millrace_wal::unproven("a")).await.is_err());
        assert_eq!(store.object_count(), 1);
    }

    #[test]
    fn what_was_seen_before_a_guard_was_shut_does_not_open_it() {
        let store = Arc::new(MemoryStore::new());
        let guard = Guard::new(2, ZoneGen(7));
        let early = guard.now();
        guard.shut();
        guard.admit(store.clone(), early);
        assert!(!guard.is_open());
        guard.admit(store.clone(), guard.now());
        assert!(guard.is_open());
        let open = guard.now();
        guard.shut();
        guard.admit(store, open);
        assert!(!guard.is_open());
    }
}
