//! Replaces bad and missing copies by good ones.

use bytes::Bytes;
use millrace_server_stores::cell::{Cell, ObjectPath};
use millrace_wal::{Payload, StoreError};

/// A place without a good copy.
#[derive(Clone)]
pub(super) struct Wanting {
    pub place: ObjectPath,
    /// There is a bad copy. Otherwise there is none.
    pub bad: bool,
}

/// What was repaired.
#[derive(Default)]
pub(super) struct Healed {
    pub places: Vec<ObjectPath>,
    /// Number of broken promises that hold now.
    pub promises: u64,
}

/// Stores these bytes at the places whose stores answer. `promises` hold once all of them have a copy. A bad copy is
/// deleted first, so the caller must know that nobody draws a conclusion from the absence of the object.
pub(super) async fn heal(cell: &Cell, wanting: Vec<Wanting>, promises: usize, good: &Bytes) -> Healed {
    let (mut healed, all) = (Vec::new(), wanting.len());
    for Wanting { place, bad } in wanting {
        match put(cell, &place, bad, good).await {
            Ok(()) => healed.push(place),
            Err(error) => tracing::warn!(%place, %error, "failed to repair a copy"),
        }
    }
    Healed {
        promises: if healed.len() == all { promises as u64 } else { 0 },
        places: healed,
    }
}

async fn put(cell: &Cell, place: &ObjectPath, bad: bool, good: &Bytes) -> Result<(), StoreError> {
    let store = cell.store(place.area)?;
    if bad {
        store.retrying().delete(&place.key).await?;
    }
    let payload = Payload::from(good.clone());
    store.retrying().upload(&place.key, &payload).await
}
