//! Keeps a replica store that is down from delaying a check by a full round of retries for each of its copies.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use millrace_server_stores::cell::{Area, Cell};
use millrace_wal::StoreError;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A store that has failed is not asked for this long.
const PAUSE: Duration = Duration::from_secs(60);

/// A cell during one check.
#[derive(Clone)]
pub(super) struct CheckedCell {
    cell: Cell,
    pub outages: Arc<Outages>,
}

impl CheckedCell {
    pub fn new(cell: Cell) -> Self {
        let outages = Arc::default();
        Self { cell, outages }
    }
}

impl Deref for CheckedCell {
    type Target = Cell;

    fn deref(&self) -> &Cell {
        &self.cell
    }
}

/// The latest failure of each replica store, by its number.
#[derive(Default)]
pub(super) struct Outages(Mutex<BTreeMap<u32, (Instant, StoreError)>>);

impl Outages {
    /// Runs a request that retries by itself, or repeats the error of its store's outage.
    pub async fn ask<T>(
        &self,
        area: Area,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let (Area::Segments { zone } | Area::Wal { zone }) = area;
        let latest = self.0.lock().get(&zone).cloned();
        if let Some((_, error)) = latest.filter(|(at, _)| at.elapsed() < PAUSE) {
            return Err(error);
        }
        request.await.inspect_err(|error| {
            if error.retryable() && area.is_one_of_several() {
                self.0.lock().insert(zone, (Instant::now(), error.clone()));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_unavailable_replica_store_is_skipped_and_only_for_a_while() {
        let (outages, down) = (Outages::default(), Err(StoreError::Retry("down".into())));
        let ask = |zone, result: Result<(), _>| outages.ask(Area::Wal { zone }, ready(result));
        ask(0, down.clone()).await.unwrap_err();
        ask(1, down.clone()).await.unwrap_err();
        ask(2, Err(StoreError::Corrupt("one object".into())))
            .await
            .unwrap_err();
        for (zone, expected) in [(0, Ok(())), (1, down), (2, Ok(()))] {
            assert_eq!(ask(zone, Ok(())).await, expected, "{zone}");
        }
        tokio::time::advance(PAUSE).await;
        assert_eq!(ask(1, Ok(())).await, Ok(()));
    }
}
