//! The Express zones of a node.

use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::NodeId;

/// How many zones Express is written to, and how many must have a chunk before it is acknowledged.
pub const EXPRESS_ZONES: usize = 3;
/// The zone that a Standard WAL writes to.
pub const STANDARD_ZONE: u32 = 0;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpressConfig {
    /// In the order of the zones' numbers, three and all different.
    pub zones: Vec<ExpressZone>,
    /// The place of the zone that reads ask first.
    pub near: Option<usize>,
    /// The number of a zone whose store is lost, and replaced by an empty one at this start.
    pub replace: Option<u32>,
    pub linger: Duration,
    /// Whether a replica store is a bucket.
    pub is_billed: bool,
}

/// Where a zone is stored.
#[derive(Clone, PartialEq, Eq)]
pub enum ExpressZone {
    Url(String),
    /// The disk of a node of the cluster.
    Disk(NodeId),
}

impl std::fmt::Debug for ExpressZone {
    /// Without the URL, which may have credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Url(_) => f.debug_tuple("Url").finish_non_exhaustive(),
            Self::Disk(node) => f.debug_tuple("Disk").field(node).finish(),
        }
    }
}

/// Numbers of the zones of a class, in the order in which its WAL has them.
pub fn zone_numbers(class: StorageClass) -> std::ops::Range<u32> {
    match class {
        StorageClass::Standard => STANDARD_ZONE..STANDARD_ZONE + 1,
        StorageClass::Express => 1..1 + EXPRESS_ZONES as u32,
    }
}
