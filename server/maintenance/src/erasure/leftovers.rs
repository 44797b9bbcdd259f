//! The last step of an operator's erasure: finds the copies that no sweep removes.
//!
//! They are what a store [keeps of deleted objects](ZoneStore::leftovers), the objects that a forced recovery set aside,
//! and replica stores that were replaced. Nobody reads them to see which records they hold, so each is an obstacle.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_server_stores::cell::Cell;
use millrace_server_stores::replace::{REPLACED_PREFIX, replaced_key};
use millrace_wal::zone::UNRECOVERED_PREFIX;
use millrace_wal::{Leftover, Proof, ReadRange, StoreError, ZoneStore};
use tokio::time::{Instant, sleep};

use super::now::store_name;
use super::{Failure, POLL};

/// What the operator has decided about such copies.
#[derive(Debug, Clone, Copy, Default)]
pub struct Consent {
    /// The copies that cannot be checked are gone.
    pub confirm_wiped: bool,
    pub delete_unrecovered: bool,
}

/// Fails with every obstacle, including those that are already `known`. Otherwise returns what could not be checked. An
/// upload is an obstacle if it does not end within `patience`.
pub(super) async fn check(
    cell: &Cell,
    consent: Consent,
    known: Vec<String>,
    patience: Duration,
) -> Result<Vec<String>, Failure> {
    let (mut obstacles, mut unchecked) = (known, Vec::new());
    let replaced = replaced(cell, consent).await;
    let replaced =
        replaced.map_err(|error| format!("failed to look for replaced replica stores: {error}"))?;
    obstacles.extend(
        replaced
            .iter()
            .map(|what| format!("{what}, then pass --confirm-wiped")),
    );
    for (zone, store) in cell.zones() {
        let name = store_name(zone);
        let failed =
            |error: StoreError| format!("failed to list what {name} keeps of deleted objects: {error}");
        let mut uploads = Vec::new();
        for leftover in find(&*store.store, consent).await.map_err(failed)? {
            match leftover {
                Leftover::Found(what) => obstacles.push(format!("{name} has {what}")),
                Leftover::Unconfirmed(_) if consent.confirm_wiped => {}
                Leftover::Unconfirmed(what) => {
                    obstacles.push(format!("{name} had {what}, then pass --confirm-wiped"));
                }
                Leftover::Unchecked(what) => unchecked.push(format!("in {name}, {what}")),
                Leftover::Upload(_) => uploads.push(leftover),
            }
        }
        let abandoned = abandoned(&*store.store, uploads, patience)
            .await
            .map_err(failed)?;
        if let Some(Leftover::Upload(what)) = abandoned.first() {
            obstacles.push(format!("{name} has {what}"));
        }
    }
    if !obstacles.is_empty() {
        return Err(format!(
            "copies of removed records may remain: {}",
            obstacles.join(". Also, ")
        )
        .into());
    }
    Ok(unchecked)
}

/// Describes the replaced replica stores, or forgets them if the operator has wiped them.
async fn replaced(cell: &Cell, consent: Consent) -> Result<BTreeSet<String>, StoreError> {
    // A replacement that was prepared or interrupted has left its note too.
    let in_use: Vec<_> = cell
        .zones()
        .map(|(_, zone)| replaced_key(zone.zone_gen))
        .collect();
    let mut found = BTreeSet::new();
    for (_, zone) in cell.zones() {
        let keys = zone.store.retrying().list_all(REPLACED_PREFIX, None).await?;
        for key in keys.iter().filter(|key| !in_use.contains(key)) {
            if consent.confirm_wiped {
                zone.store.retrying().delete(key, Proof::Discarded).await?;
            } else if let Some(url) = zone.store.retrying().get(key, ReadRange::Full).await? {
                found.insert(match &*String::from_utf8_lossy(&url) {
                    "" => "a replica store was replaced in its place; wipe any disk, directory or bucket that remains of it".into(),
                    url => format!("the replica store at {url} was replaced; wipe it unless it is in use again"),
                });
            }
        }
    }
    Ok(found)
}

/// Deletes what the operator has consented to, and returns the rest.
async fn find(store: &dyn ZoneStore, consent: Consent) -> Result<Vec<Leftover>, StoreError> {
    let mut found = Vec::new();
    let unrecovered = store.retrying().list_all(UNRECOVERED_PREFIX, None).await?;
    if consent.delete_unrecovered {
        for key in &unrecovered {
            store.retrying().delete(key, Proof::Discarded).await?;
        }
        // Also if there were none: an earlier run may have been interrupted here.
        store.retrying().run(|store| store.erase_deleted()).await?;
    } else if let Some(key) = unrecovered.first() {
        found.push(Leftover::Found(format!(
            "objects that a recovery set aside, such as {key}; pass --delete-unrecovered if you no longer need them"
        )));
    }
    // Last, because a bucket may keep what was just deleted.
    found.extend(store.leftovers().await?);
    Ok(found)
}

/// Those of the uploads that still exist after `patience`. Later ones have no records that were removed before.
async fn abandoned(
    store: &dyn ZoneStore,
    mut uploads: Vec<Leftover>,
    patience: Duration,
) -> Result<Vec<Leftover>, StoreError> {
    let (deadline, mut pause) = (Instant::now() + patience, POLL);
    while !uploads.is_empty() {
        sleep(pause.min(deadline - Instant::now())).await;
        pause *= 2;
        let remaining = store.leftovers().await?;
        uploads.retain(|upload| remaining.contains(upload));
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(uploads)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use millrace_api::id::ZoneGen;
    use millrace_server_stores::fixture::Fixture;
    use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather, answer};
    use millrace_wal::{StoreEnvOptions, open_url};

    use super::*;

    #[tokio::test]
    async fn each_copy_is_an_obstacle_until_the_operator_has_dealt_with_it() {
        let fixture = Fixture::new().await;
        for key in ["unrecovered/a", "unrecovered/b"] {
            fixture.put(key, "record").await;
        }
        fixture.put(&replaced_key(ZoneGen(1)), "s3://previous").await;
        let obstacles = async |confirm_wiped, delete_unrecovered| {
            let consent = Consent {
                confirm_wiped,
                delete_unrecovered,
            };
            let checked = check(&fixture.cell, consent, Vec::new(), Duration::ZERO).await;
            let said = checked.err().map(|error| error.to_string()).unwrap_or_default();
            ["s3://previous", "unrecovered/a"].map(|what| said.contains(what))
        };
        assert_eq!(obstacles(false, false).await, [true, true]);
        assert_eq!(obstacles(true, false).await, [false, true]);
        assert_eq!(obstacles(false, false).await, [false, true]);
        assert_eq!(obstacles(false, true).await, [false, false]);
        assert_eq!(fixture.store.object_count(), 0);
    }

    #[tokio::test]
    async fn only_an_upload_that_stays_is_abandoned() {
        let listings = AtomicUsize::new(0);
        let bucket = DocumentedStore::behind(Cloud::S3, Weather::FAIR, move |request| {
            request.path.contains("uploads=&prefix=p%2Fsegments").then(|| {
                let running = listings.fetch_add(1, Ordering::Relaxed).to_string();
                let uploads = ["crashed", &running]
                    .map(|key| format!("<Upload><Key>{key}</Key></Upload>"))
                    .concat();
                answer(
                    200,
                    format!("<ListMultipartUploadsResult>{uploads}</ListMultipartUploadsResult>"),
                )
            })
        });
        let bucket = bucket.await;
        let store = open_url(&bucket.url("p"), &StoreEnvOptions::default()).unwrap();
        let uploads = store.leftovers().await.unwrap();
        assert_eq!(uploads.len(), 2);
        let left = abandoned(&*store, uploads.clone(), Duration::ZERO).await;
        assert_eq!(left.unwrap(), uploads[..1]);
    }
}
