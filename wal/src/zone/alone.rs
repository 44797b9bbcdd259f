//! Creates in a store that knows no conditions, for a process that has its prefix to itself.
//!
//! To look first and put then is enough while nobody else writes. What is lost is the protection from a second process:
//! with a copy of the data directory it takes the same numbers for its chunks, and both would acknowledge.

use std::collections::BTreeSet;

use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, Result};
use parking_lot::Mutex;

use super::CreateOutcome;
use super::failure::is_absent;

/// The keys that are being created.
#[derive(Debug, Default)]
pub(super) struct Alone(Mutex<BTreeSet<Path>>);

impl Alone {
    /// Creates an object unless there is one, or another create of it is under way.
    pub async fn create(
        &self,
        store: &dyn ObjectStore,
        path: &Path,
        body: PutPayload,
    ) -> Result<CreateOutcome> {
        if !self.0.lock().insert(path.clone()) {
            return Ok(CreateOutcome::Exists);
        }
        let _turn = Turn { alone: self, path };
        // Not `HEAD`, whose 404 has no body that shows who sent it.
        match store.get(path).await {
            Ok(_) => Ok(CreateOutcome::Exists),
            Err(error) if is_absent(&error) => store.put(path, body).await.map(|_| CreateOutcome::Created),
            Err(error) => Err(error),
        }
    }
}

/// Ends with the create, also with one that is given up. What that has sent may still land, with the bytes that its
/// writer will send again.
struct Turn<'a> {
    alone: &'a Alone,
    path: &'a Path,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.alone.0.lock().remove(self.path);
    }
}
