//! Dedicated caches in `status`.

use std::collections::BTreeMap;

use millrace_api::printable;
use serde::Serialize;

use super::ConditionJson;
use crate::admin::pb;

#[derive(Debug, Serialize)]
pub struct CacheJson {
    cache: u64,
    zone: String,
    address: String,
    /// Nodes read through it.
    in_use: bool,
    /// It reads Express chunks too.
    express: bool,
    /// Of pages.
    bytes: u64,
    capacity_bytes: u64,
    conditions: Vec<ConditionJson>,
}

impl From<&pb::Cache> for CacheJson {
    fn from(cache: &pb::Cache) -> Self {
        Self {
            cache: cache.cache,
            zone: cache.zone.clone(),
            address: cache.address.clone(),
            in_use: cache.in_use,
            express: cache.express,
            bytes: cache.bytes,
            capacity_bytes: cache.capacity_bytes,
            conditions: cache.conditions.iter().map(ConditionJson::from).collect(),
        }
    }
}

/// The line for them; empty if there are none.
pub fn line(caches: &[CacheJson]) -> String {
    if caches.is_empty() {
        return String::new();
    }
    let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for cache in caches {
        let (in_use, all) = zones.entry(&cache.zone).or_default();
        *in_use += usize::from(cache.in_use);
        *all += 1;
    }
    let zones = zones.into_iter().map(|(zone, (in_use, all))| match zone {
        "" => format!("{in_use} of {all} in use"),
        zone => format!("{in_use} of {all} in use in zone {}", printable::line(zone)),
    });
    format!("{:<9} {}\n", "caches", zones.collect::<Vec<_>>().join(", "))
}
