//! Finds out before the first append whether a store keeps its promises.

use bytes::Bytes;

use super::{CreateOutcome, Payload, ReadRange, StoreError, StoreHandle};
use crate::Proof;

/// Why a store must not be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PreflightError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A second create replaces the first, so acknowledged records would be lost.
    #[error(
        "the store does not enforce conditional writes: it overwrote an existing object. Use another \
         store. A standalone node can use this one with exclusive=true in its URL, which gives up \
         protection against a second writer (docs/operate/stores.md)"
    )]
    IgnoresCondition,
    #[error("the store failed a preflight check: {0}")]
    Broken(&'static str),
}

/// Creates a probe object under `probe/`, uses it in every way that Millrace depends on, and deletes it. `nonce` is
/// random, because several nodes may do this at once. `Ok` means that the store behaved. Whether it is durable cannot be
/// seen.
///
/// Each request is retried by itself: some stores take only one write a second to a key. Multipart uploads are not tried,
/// because an upload does without them where they are rejected.
pub async fn preflight(store: StoreHandle<'_>, nonce: u128) -> Result<(), PreflightError> {
    let key = format!("probe/{nonce:032x}");
    let result = probe(store, &key).await;
    // The result of the checks matters more than that of the delete.
    let removed = match &result {
        Err(PreflightError::Store(error)) if error.retryable() => Ok(()),
        _ => remove(store, &key).await,
    };
    result.and(removed)
}

async fn remove(store: StoreHandle<'_>, key: &str) -> Result<(), PreflightError> {
    // An unanswered attempt at a create may arrive after the delete.
    for _ in 0..3 {
        match store.delete(key, Proof::Temporary).await {
            Err(error @ StoreError::Denied(_)) => {
                tracing::warn!(%error, "the store does not allow deletes, so it only grows");
                return Ok(());
            }
            deleted => deleted?,
        }
        if store.get(key, ReadRange::Full).await?.is_none() {
            return Ok(());
        }
    }
    Err(PreflightError::Broken(
        "an object was still readable after it was deleted",
    ))
}

async fn probe(store: StoreHandle<'_>, key: &str) -> Result<(), PreflightError> {
    let check = |good: bool, what| {
        if good {
            Ok(())
        } else {
            Err(PreflightError::Broken(what))
        }
    };
    let first = Payload::new(vec![
        Bytes::from_static(b"probe "),
        Bytes::from_static(b"0123456789"),
    ]);
    let second = Payload::from(Bytes::from_static(b"another probe of another length"));

    check(
        store.get(key, ReadRange::Full).await?.is_none(),
        "an object existed before it was created",
    )?;
    // The answer may have been lost on the way of an earlier try, so that `Exists` may be our own.
    store.create(key, &first).await?;
    if store.create(key, &second).await? == CreateOutcome::Created {
        let was_stored = store.get(key, ReadRange::Full).await?.is_some();
        check(was_stored, "an object was missing after it was created")?;
        return Err(PreflightError::IgnoresCondition);
    }
    let (whole, range, suffix, long_suffix, listed) = futures::join!(
        store.get(key, ReadRange::Full),
        store.get(key, ReadRange::Range(6..9)),
        store.get(key, ReadRange::Suffix(4)),
        store.get(key, ReadRange::Suffix(1 << 20)),
        // Probes of other processes may be there too.
        store.list("probe/", Some(&key[..key.len() - 1]), 100),
    );
    let whole = whole?;
    if whole == Some(second.to_bytes()) {
        return Err(PreflightError::IgnoresCondition);
    }
    check(
        whole == Some(first.to_bytes()),
        "an object read back with different contents",
    )?;
    check(
        range?.as_deref() == Some(b"012"),
        "a range read returned the wrong bytes",
    )?;
    check(
        suffix?.as_deref() == Some(b"6789"),
        "a suffix read did not return the last bytes",
    )?;
    check(
        long_suffix? == whole,
        "a suffix read longer than the object did not return the whole object",
    )?;
    let listed = listed?;
    check(
        listed.iter().any(|listed| listed == key),
        "an existing object is missing from a listing",
    )?;
    check(listed.is_sorted(), "a listing is not sorted")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::fault::{Fault, FaultStore, Faults, Op, Rule};
    use crate::zone::{MemoryStore, ZoneStore};

    /// Answers `Created` to every create, as a store does that does not know the condition.
    #[derive(Debug, Default)]
    struct Overwriting(MemoryStore);

    #[async_trait]
    impl ZoneStore for Overwriting {
        async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
            self.0.overwrite(key, payload.to_bytes());
            Ok(CreateOutcome::Created)
        }

        async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
            self.0.get(key, range).await
        }

        async fn list(
            &self,
            prefix: &str,
            after: Option<&str>,
            limit: usize,
        ) -> Result<Vec<String>, StoreError> {
            self.0.list(prefix, after, limit).await
        }

        async fn delete(&self, key: &crate::DeadKey) -> Result<(), StoreError> {
            self.0.delete(key).await
        }
    }

    #[tokio::test]
    async fn a_store_that_ignores_the_condition_is_refused() {
        let store = Overwriting::default();
        assert_eq!(
            preflight(<dyn ZoneStore>::once(&store), 1).await,
            Err(PreflightError::IgnoresCondition)
        );
        assert_eq!(store.0.object_count(), 0, "the probe is removed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_passes_although_most_requests_fail() {
        for seed in 0..20 {
            let (faults, memory) = (Faults::new(seed), std::sync::Arc::new(MemoryStore::new()));
            faults.add(Rule::new(Fault::FailBefore).chance(0.5));
            faults.add(Rule::new(Fault::FailAfter).chance(0.5));
            let store: &dyn ZoneStore = &FaultStore::new(memory.clone(), faults);
            assert_eq!(preflight(store.at_startup("test"), 1).await, Ok(()));
            assert_eq!(memory.object_count(), 0);
        }
    }

    #[tokio::test]
    async fn a_denied_request_leaves_no_probe() {
        let (faults, memory) = (Faults::new(1), std::sync::Arc::new(MemoryStore::new()));
        faults.add(Rule::new(Fault::Refuse(StoreError::Denied("test".into()))).op(Op::List));
        let store: &dyn ZoneStore = &FaultStore::new(memory.clone(), faults);
        assert!(preflight(store.once(), 1).await.is_err());
        assert_eq!(memory.object_count(), 0);
    }
}
