//! Finds chunks without knowing their numbers.

use std::collections::BTreeSet;

use super::Wal;
use crate::format::ChunkId;
use crate::zone::StoreError;

impl Wal {
    /// Slots before `id` in its epoch at which some zone has an object: the first ones, at most `limit` of each zone.
    /// Fails if a zone cannot be listed.
    pub async fn objects_before(&self, id: ChunkId, limit: usize) -> Result<Vec<ChunkId>, StoreError> {
        let prefix = ChunkId::epoch_prefix(id.channel, id.epoch);
        let mut found = BTreeSet::new();
        for zone in &self.inner.zones {
            let keys = zone.store.once().list(&prefix, None, limit).await?;
            found.extend(keys.iter().filter_map(|key| ChunkId::parse(key)));
        }
        Ok(found.into_iter().filter(|chunk| *chunk < id).collect())
    }
}
