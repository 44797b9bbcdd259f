//! The dedicated caches, as operators see them.

use millrace_server_cluster::caches::Heard;

use super::pb;
use super::view::condition;

pub(super) fn described(heard: Vec<Heard>) -> Vec<pb::Cache> {
    let described = heard.into_iter().map(|Heard { cache, said, in_use }| pb::Cache {
        cache: cache.0,
        conditions: said.conditions.iter().map(condition).collect(),
        zone: said.zone,
        address: said.address,
        in_use,
        express: said.express,
        bytes: said.bytes,
        capacity_bytes: said.capacity_bytes,
    });
    described.collect()
}
