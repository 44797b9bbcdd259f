//! The limit on streams below version 3 of the cluster, where the metadata group does not count them.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::name::BasinName;
use millrace_metadata::error::StoreError;
use millrace_metadata::refused::Refused;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::named::{Name, Named, ReadOff};
use super::{LimitKey, Limits, Shared, unread, used_up};
use crate::error::ServiceError;

/// Streams that are counted at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };
/// How long a creation waits for those before it.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

/// The right to create a stream in a basin. A node creates one at a time there, so its own creations are counted
/// exactly. If this is dropped without [`Self::end`], the outcome is unknown and the next turn counts again.
pub struct StreamTurn {
    shared: Arc<Shared>,
    basin: BasinName,
    /// Keeps the name, and so the lock, from being forgotten.
    _named: Arc<Named>,
    kept: OwnedMutexGuard<Option<ReadOff>>,
    count: Option<ReadOff>,
}

impl Limits {
    /// Waits until this node creates no other stream in the basin. `None` without a file.
    pub async fn stream_turn(&self, basin: &BasinName) -> Result<Option<StreamTurn>, ServiceError> {
        let Some(shared) = &self.0 else { return Ok(None) };
        let named = shared.named(Name::Basin(basin.clone()));
        let Ok(mut kept) = timeout(TURN_TIMEOUT, named.streams.clone().lock_owned()).await else {
            let why = "timed out waiting for other streams to be created in the basin; retry";
            return Err(ServiceError::new(ErrorCode::HotServer, why));
        };
        Ok(Some(StreamTurn {
            shared: shared.clone(),
            basin: basin.clone(),
            _named: named,
            count: kept.take(),
            kept,
        }))
    }
}

impl StreamTurn {
    /// Refuses one more stream if the basin has `most`.
    pub async fn check(&mut self, most: u64) -> Result<(), ServiceError> {
        let count = match self.count.filter(|count| count.is_believed(most)) {
            Some(count) => count,
            None => {
                // There may be a million.
                let (shared, basin) = (self.shared.clone(), self.basin.clone());
                let counting = tokio::task::spawn_blocking(move || shared.count_streams(&basin));
                let counted = counting.await.map_err(|error| unread(&error))?;
                ReadOff::now(counted.map_err(|error| unread(&error))?)
            }
        };
        self.count = Some(count);
        if count.value >= most {
            *self.kept = self.count;
            self.shared.refused(LimitKey::Streams);
            return Err(used_up(Refused::stream_limit(most).to_string()));
        }
        Ok(())
    }

    /// The outcome is known.
    pub fn end(mut self, created: bool) {
        if let Some(count) = &mut self.count {
            count.value += u64::from(created);
        }
        *self.kept = self.count;
    }
}

impl Shared {
    /// Without those that are being deleted. All of them, so that the count still holds if the limit is raised.
    fn count_streams(&self, basin: &BasinName) -> Result<u64, StoreError> {
        let state = self.meta.state();
        let Some(basin) = state.basin(basin)? else {
            return Ok(0);
        };
        let (mut count, mut after) = (0, String::new());
        loop {
            let page = state.list_streams(basin.id, "", &after, PAGE)?;
            count += page.items.iter().filter(|it| it.deleted_at_ms.is_none()).count() as u64;
            match page.items.last() {
                Some(last) if page.has_more => after = last.name.to_string(),
                _ => return Ok(count),
            }
        }
    }
}
