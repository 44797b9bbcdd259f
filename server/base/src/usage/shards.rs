//! A map that is read by every request and seldom changed.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};

use arc_swap::ArcSwap;

/// A change copies one of so many parts.
const SHARDS: usize = 64;

/// Readers take no lock, and wait for nobody.
pub struct Shards<K, V> {
    shards: Vec<ArcSwap<HashMap<K, V>>>,
    hasher: RandomState,
}

impl<K, V> Default for Shards<K, V> {
    fn default() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| ArcSwap::default()).collect(),
            hasher: RandomState::new(),
        }
    }
}

impl<K: Hash + Eq + Clone, V: Clone> Shards<K, V> {
    fn shard(&self, key: &K) -> &ArcSwap<HashMap<K, V>> {
        &self.shards[self.hasher.hash_one(key) as usize % SHARDS]
    }

    pub fn get(&self, key: &K) -> Option<V> {
        self.shard(key).load().get(key).cloned()
    }

    /// The value that is there, or this one if there is none.
    pub fn get_or_insert(&self, key: &K, value: V) -> V {
        let shard = self.shard(key);
        shard.rcu(|map| {
            let mut map = HashMap::clone(map);
            map.entry(key.clone()).or_insert_with(|| value.clone());
            map
        });
        shard.load().get(key).cloned().unwrap_or(value)
    }

    /// Removes what `keep` does not want. Entries that are added meanwhile stay.
    pub fn retain(&self, keep: impl Fn(&K, &V) -> bool) {
        for shard in &self.shards {
            if !shard.load().iter().all(|(key, value)| keep(key, value)) {
                shard.rcu(|map| {
                    let kept = map.iter().filter(|(key, value)| keep(key, value));
                    kept.map(|(key, value)| (key.clone(), value.clone()))
                        .collect::<HashMap<_, _>>()
                });
            }
        }
    }

    /// All entries, in any order.
    pub fn entries(&self) -> Vec<(K, V)> {
        let entries = self.shards.iter().flat_map(|shard| {
            let map = shard.load();
            let entries = map.iter().map(|(key, value)| (key.clone(), value.clone()));
            entries.collect::<Vec<_>>()
        });
        entries.collect()
    }
}
