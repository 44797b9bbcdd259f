//! Requests to the store, repeated until they are answered.

use std::sync::Arc;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_metadata::error::StoreError;
use millrace_wal::{
    CreateOutcome, Payload, Proof, ReadRange, StoreError as RequestError, StoreHandle, ZoneStore,
};

use super::format;
use crate::error::MetaError;

/// Who holds a slot after a create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    ThisProcess,
    Another,
}

#[derive(Clone)]
pub struct Objects {
    store: Arc<dyn ZoneStore>,
    /// A start fails on errors that need an operator. A running node retries them, because its store did work.
    running: bool,
}

impl Objects {
    pub fn starting(store: Arc<dyn ZoneStore>) -> Self {
        Self {
            store,
            running: false,
        }
    }

    pub fn running(self) -> Self {
        Self {
            running: true,
            ..self
        }
    }

    /// For requests that are not repeated.
    pub fn store(&self) -> &dyn ZoneStore {
        &*self.store
    }

    /// Reads an object that must exist.
    pub async fn read(&self, key: String) -> Result<Bytes, MetaError> {
        let found = self
            .handle()
            .get(&key, ReadRange::Full)
            .await
            .map_err(failed(&key))?;
        found.ok_or_else(|| format::damaged(&key, "is missing").into())
    }

    pub async fn upload(&self, key: String, bytes: Bytes) -> Result<(), MetaError> {
        let payload = Payload::from(bytes);
        self.handle().upload(&key, &payload).await.map_err(failed(&key))
    }

    pub async fn delete(&self, key: String, proof: Proof) -> Result<(), MetaError> {
        self.handle().delete(&key, proof).await.map_err(failed(&key))
    }

    /// Creates a log object, with the same bytes until it is known who holds the slot.
    pub async fn create(&self, slot: u64, bytes: &Bytes) -> Result<Holder, MetaError> {
        let key = format::log_key(slot);
        self.handle()
            .run(|_| self.create_once(&key, bytes))
            .await
            .map_err(failed(&key))
    }

    pub async fn create_once(&self, key: &str, bytes: &Bytes) -> Result<Holder, RequestError> {
        let payload = Payload::from(bytes.clone());
        let outcome = self.store.create(key, &payload).await?;
        if outcome == CreateOutcome::Created || planted(Bug::BucketExistsIsOwn) {
            return Ok(Holder::ThisProcess);
        }
        match self.store.get(key, ReadRange::Full).await? {
            Some(found) if found == *bytes => Ok(Holder::ThisProcess),
            Some(_) => Ok(Holder::Another),
            None => Err(RequestError::Retry("conflict with a concurrent create".into())),
        }
    }

    /// The slots and keys under a prefix, in order, starting after the key `after`.
    pub async fn list(&self, prefix: &str, after: Option<String>) -> Result<Vec<(u64, String)>, MetaError> {
        let keys = self
            .handle()
            .list_all(prefix, after)
            .await
            .map_err(failed(prefix))?;
        let with_slot = |key: String| Some((format::slot_of(prefix, &key)?, key));
        Ok(keys.into_iter().filter_map(with_slot).collect())
    }

    /// The slot of the newest complete state; 0 if there is none.
    pub async fn newest_state(&self) -> Result<u64, MetaError> {
        let states = self.list(format::STATES, None).await?;
        Ok(states.last().map_or(0, |(slot, _)| *slot))
    }

    fn handle(&self) -> StoreHandle<'_> {
        self.store.for_metadata(self.running)
    }
}

fn failed(key: &str) -> impl Fn(RequestError) -> MetaError {
    move |error| match error {
        RequestError::Corrupt(_) => {
            StoreError::io("access the metadata in the store", format!("{key}: {error}")).into()
        }
        _ => {
            MetaError::Unusable(format!("failed to access the metadata in the store ({key}): {error}").into())
        }
    }
}
