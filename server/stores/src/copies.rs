//! What the two remaining replica stores hold when the third is given up, in a cell without a standard store.

use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_api::segment::{SEGMENT_PREFIX, SegmentObjectId};
use millrace_metadata::error::StoreError as StateError;
use millrace_metadata::query::{LiveObjects, View};
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_wal::probe::check_manifest;
use millrace_wal::{Claim, Payload, ReadRange, StoreError, ZoneStore};

pub(super) const CLAIM_PREFIX: &str = "claims/";
/// Rows that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// The stores that remain.
pub(super) struct Remaining<'a> {
    pub stores: Vec<Arc<dyn ZoneStore>>,
    pub meta: &'a Meta,
    pub env: &'a Env,
}

impl Remaining<'_> {
    /// Segment objects in use that none of the stores has. It goes by the metadata, so the store that is given up need
    /// not answer.
    pub async fn missing_segments(&self) -> Result<BTreeSet<SegmentObjectId>, StoreError> {
        let mut missing = self.in_use().await?;
        for store in &self.stores {
            let mut pages = store.once().pages(SEGMENT_PREFIX, None);
            while let Some(page) = pages.next_page().await? {
                for id in page.iter().filter_map(|key| key.parse::<SegmentObjectId>().ok()) {
                    missing.remove(&id);
                }
            }
        }
        if !missing.is_empty() {
            // They may have been deleted during the listing.
            self.meta.linearize().await.map_err(|error| unreadable(&error))?;
            let in_use = self.in_use().await?;
            missing.retain(|id| in_use.contains(id));
        }
        Ok(missing)
    }

    /// Gives the new store the claims that all remaining stores have. Nodes that run renew theirs anyway, but those of
    /// stopped and fenced nodes must outlast several replacements. A claim with fewer copies may be that of a failed
    /// start, and must not come to count. A damaged one is not spread.
    pub async fn copy_claims(&self, to: &dyn ZoneStore) -> Result<(), StoreError> {
        let Some(first) = self.stores.first() else {
            return Ok(());
        };
        for key in first.once().list_all(CLAIM_PREFIX, None).await? {
            let mut copies = Vec::new();
            for store in &self.stores {
                copies.push(store.once().get(&key, ReadRange::Full).await?);
            }
            if let Some(Some(claim)) = copies.pop()
                && Claim::decode(&claim).is_ok_and(|claim| claim.key() == key)
                && copies.iter().all(|copy| copy.as_ref() == Some(&claim))
            {
                to.once().create(&key, &Payload::from(claim)).await?;
            }
        }
        Ok(())
    }

    /// The objects that the metadata names, directly or through a manifest that one of the stores has.
    async fn in_use(&self) -> Result<BTreeSet<SegmentObjectId>, StoreError> {
        let state = self.meta.state();
        let named = self.env.blocking.run(move || state.at_once(|view| named(&view)));
        let (mut objects, manifests) = named.await.map_err(|error| unreadable(&error))?;
        for id in manifests {
            objects.insert(id);
            for store in &self.stores {
                let bytes = store.once().get(&id.to_string(), ReadRange::Full).await?;
                if let Some(manifest) = bytes.and_then(|bytes| check_manifest(id, &bytes).ok()) {
                    let alone = manifest.entries.iter().filter(|entry| entry.alone);
                    objects.extend(alone.map(|entry| entry.row.object));
                    break;
                }
            }
        }
        Ok(objects)
    }
}

/// The live objects that have a row, and the manifests.
fn named(view: &View<'_>) -> Result<(BTreeSet<SegmentObjectId>, Vec<SegmentObjectId>), StateError> {
    let (mut objects, mut live) = (BTreeSet::new(), LiveObjects::new(PAGE));
    while let Some(page) = live.next_page(*view)? {
        objects.extend(page.iter().map(|record| record.object));
    }
    let mut manifests = Vec::new();
    loop {
        let page = view.manifests(manifests.last().copied(), PAGE)?;
        if page.is_empty() {
            return Ok((objects, manifests));
        }
        manifests.extend(page.iter().map(|names| names.index));
    }
}

fn unreadable(error: &dyn std::fmt::Display) -> StoreError {
    StoreError::Retry(format!("metadata: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[tokio::test]
    async fn a_missing_object_is_found_on_any_page() {
        let fixture = Fixture::new().await;
        fixture.flush_and_pack_three().await;
        let remaining = Remaining {
            stores: vec![fixture.store.clone()],
            meta: &fixture.cell.meta,
            env: &Env::system(),
        };
        fixture.flush(1, 8).await;
        fixture.flush(1, 9).await;
        for key in fixture.keys().await {
            let bytes = fixture.store.get(&key, ReadRange::Full).await.unwrap().unwrap();
            fixture.store.delete(&millrace_wal::unproven(&key)).await.unwrap();
            assert_eq!(
                remaining.missing_segments().await.unwrap(),
                [key.parse().unwrap()].into()
            );
            fixture.put(key, bytes).await;
        }
    }

    #[tokio::test]
    async fn a_manifest_under_the_key_of_another_does_not_hide_a_missing_object() {
        let fixture = Fixture::new().await;
        let [first, second, _] = fixture.flush_and_pack_three().await.map(|id| id.to_string());
        let misplaced = Arc::new(millrace_wal::MemoryStore::new());
        let bytes = fixture
            .store
            .get(&second, ReadRange::Full)
            .await
            .unwrap()
            .unwrap();
        misplaced.overwrite(&first, bytes);
        let lost = fixture.name(millrace_api::segment::SegmentOrigin::Flush, 1);
        fixture
            .store
            .delete(&millrace_wal::unproven(&lost.to_string()))
            .await
            .unwrap();
        let remaining = Remaining {
            stores: vec![misplaced, fixture.store.clone()],
            meta: &fixture.cell.meta,
            env: &Env::system(),
        };
        assert_eq!(remaining.missing_segments().await.unwrap(), [lost].into());
    }
}
