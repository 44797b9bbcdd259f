//! The stores of a node, wired together: a standard store, Express zones, or both. A node that serves gets them here,
//! and so does a command that looks after one that is stopped.
//!
//! ```text
//!                   chunks              segments
//! standard store    one copy            one copy
//! Express zones     two of three        two of three, where there is no standard store
//! ```

use std::sync::Arc;
use std::time::Duration;

use millrace_raft::group::Meta;
use millrace_server_base::config::ExpressConfig;
use millrace_server_base::env::Env;
use millrace_server_base::space::Space;
use millrace_server_channel::wals::{RecordedGens, Wals};
use millrace_server_segments::SegmentTarget;
use millrace_wal::{Wal, WalError, WalOptions, Zone};

use super::cell::Cell;
use super::express::ExpressZones;
use super::mirror::{self, MirroredStore};
use super::source::{Disks, Sources};

/// A segment object in a standard store is closed when it has so many bytes.
const OBJECT_BYTES: u64 = 64 << 20;

/// A read of an Express zone that takes longer is sent to another one, too.
pub const EXPRESS_HEDGE_AFTER: Duration = Duration::from_millis(50);
/// An estimate for the footer of a chunk with many small appends.
const FOOTER_BYTES: usize = 512 << 10;

#[derive(Clone)]
pub struct Stores {
    /// Where chunks go.
    pub wals: Wals,
    /// Where segments go.
    pub segments: SegmentTarget,
    pub express: Option<ExpressZones>,
    /// The store of segments, where it is the Express zones together.
    pub mirror: Option<Arc<MirroredStore>>,
}

impl Stores {
    /// Over the standard store, which is open already, and the Express zones, which nobody looks at before
    /// [`ExpressZones::watch`]. There are `disks` in a cluster.
    pub fn new(
        standard: Option<Zone>,
        disks: Option<Disks>,
        express: Option<&ExpressConfig>,
        (inflight_chunks, chunk_bytes): (usize, usize),
        meta: &Meta,
        env: &Env,
    ) -> Result<Self, WalError> {
        let buffers = env.process.buffers;
        // A takeover is as parallel as the memory for chunks allows. It reads twice `inflight_chunks` whole.
        let fitting = |bytes: usize| buffers.chunk_bytes as usize / bytes;
        let whole_parallel = |zones: usize| fitting(zones * chunk_bytes).max(4);
        let options = WalOptions {
            inflight_chunks,
            recovery_parallel: fitting(FOOTER_BYTES).clamp(32, 128),
            recovery_whole_parallel: whole_parallel(1),
            laggard_bytes_max: buffers.chunk_bytes,
            recovery_bytes_max: buffers.chunk_bytes,
            seed: env.random_u128() as u64,
            ..WalOptions::default()
        };
        let standard_store = standard.as_ref().map(|zone| zone.store.clone());
        let standard = standard.map(|zone| Wal::new(vec![zone], 1, options.clone()));
        let wals = Wals::new(meta.clone(), standard.transpose()?);
        let (segments, mirror) = match standard_store {
            Some(store) => {
                let target = SegmentTarget {
                    store,
                    object_bytes: OBJECT_BYTES.min(buffers.object_bytes),
                    space: Space::default(),
                };
                (target, None)
            }
            None => {
                let mirror = MirroredStore::new(wals.clone());
                let target = SegmentTarget {
                    store: mirror.clone(),
                    object_bytes: mirror::OBJECT_BYTES.min(buffers.object_bytes),
                    space: Space::default(),
                };
                (target, Some(mirror))
            }
        };
        let express = express.map(|express| {
            let options = WalOptions {
                near: express.near,
                epoch_gens: Some(Arc::new(RecordedGens(meta.clone()))),
                hedge_after: EXPRESS_HEDGE_AFTER,
                recovery_whole_parallel: whole_parallel(express.zones.len()),
                ..options
            };
            let sources = Sources::new(disks, env);
            ExpressZones::new(&express.zones, sources, meta, env, wals.clone(), options)
        });
        Ok(Self {
            wals,
            segments,
            express,
            mirror,
        })
    }

    pub fn cell(&self, meta: &Meta) -> Cell {
        Cell {
            meta: meta.clone(),
            segments: self.segments.store.clone(),
            wals: self.wals.clone(),
        }
    }
}
