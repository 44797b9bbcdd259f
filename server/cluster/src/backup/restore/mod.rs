//! Makes a new cell from a backup.
//!
//! ```text
//!  Plan::new, writes nothing:  stores empty? ─► load ─► select a basin ─► verify ─► detach from the old cell
//!  Plan::copy:                 markers ─► objects ─► rows for the caller to write, last
//! ```
//!
//! The markers come first, with a new cell ID, so that no node takes a half-filled store for an empty one.

mod basin;
mod copy;
mod detach;
mod error;
mod expired;
mod stores;
#[cfg(test)]
mod tests;

use std::path::Path;

use millrace_api::name::BasinName;
use millrace_raft::offline::Draft as Rows;
use parking_lot::Mutex;

pub use self::error::RestoreError;
use self::stores::Origin;
pub use self::stores::{Layout, Marked, Place};
use millrace_server_base::env::Env;

use super::archive::Archive;
use super::format::{Manifest, ObjectRef};
use super::verify::{Contents, VerifyEvent};
use crate::zones::disk::OBJECT_BYTES_MAX;

/// What to restore.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub archive: &'a Archive,
    pub manifest: &'a Manifest,
    /// Only this basin, without tokens and usage.
    pub basin: Option<&'a BasinName>,
    /// A directory for temporary copies of the metadata; without one they are in memory.
    pub scratch: Option<&'a Path>,
    pub report: &'a (dyn Fn(Step) + Sync),
}

/// The progress of a restore.
#[derive(Debug)]
pub enum Step {
    Verifying(VerifyEvent),
    /// Counts bytes as they are in the backup.
    Copying {
        bytes: u64,
        total: u64,
    },
    WritingMetadata,
}

/// A restore that has passed every check.
pub struct Plan<'a> {
    request: Request<'a>,
    layout: &'a Layout,
    env: &'a Env,
    contents: Contents,
    objects: Vec<ObjectRef>,
}

/// A cell whose stores are filled. It exists once its rows are written.
pub struct Filled {
    pub rows: Rows,
    pub stores: Marked,
    pub objects: u64,
    pub bytes: u64,
    /// Streams with records that are older than their retention.
    pub expired_streams: u64,
}

impl<'a> Plan<'a> {
    /// Reads every byte that is to be restored. Writes only to the scratch directory.
    pub async fn new(request: Request<'a>, layout: &'a Layout, env: &'a Env) -> Result<Self, RestoreError> {
        layout.check(Origin::of(&request), env).await?;
        let mut contents = Contents::load(request.archive, request.manifest, request.scratch).await?;
        if let Some(name) = request.basin {
            contents.rows = basin::select(&contents, name, request.scratch).await?;
        }
        let first = Mutex::new(None);
        let report = |event: VerifyEvent| {
            if let VerifyEvent::Broken(broken) = &event {
                first.lock().get_or_insert_with(|| broken.clone());
            }
            (request.report)(Step::Verifying(event));
        };
        let problems = contents.check(&report).await?.broken;
        if let Some(first) = first.into_inner() {
            return Err(RestoreError::Broken { first, problems });
        }
        detach::detach(&contents.rows, layout, env.now_ms()).await?;
        let objects = copy::needed(&contents).await?;
        if layout.has_segments_on_disks()
            && let Some(object) = objects.iter().find(|object| object.len > OBJECT_BYTES_MAX)
        {
            return Err(RestoreError::TooLarge {
                id: object.id,
                len: object.len,
            });
        }
        Ok(Self {
            request,
            layout,
            env,
            contents,
            objects,
        })
    }

    /// Fills the stores. If it is interrupted, a restore of the same backup continues where it stopped.
    pub async fn copy(self) -> Result<Filled, RestoreError> {
        let stores = self.layout.mark(Origin::of(&self.request), self.env).await?;
        let objects = self.objects.len() as u64;
        let bytes = copy::copy(&self.contents, self.objects, &stores, self.request).await?;
        detach::attach(&self.contents.rows, &stores)?;
        let expired_streams = expired::count(&self.contents.rows.reader(), self.env.now_ms()).await?;
        Ok(Filled {
            expired_streams,
            rows: self.contents.rows,
            stores,
            objects,
            bytes,
        })
    }
}
