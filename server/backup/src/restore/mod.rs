//! Makes a new cell from a backup.
//!
//! ```text
//!  Plan::new, writes nothing:  stores empty? ─► load ─► select a basin ─► tokens ─► verify ─► detach from the old cell
//!  Plan::copy:                 markers ─► objects ─► rows for the caller to write, last
//! ```
//!
//! The markers come first, with a new cell ID, so that no node takes a half-filled store for an empty one.

mod basin;
mod copy;
mod detach;
mod durable;
mod error;
mod expired;
mod gaps;
mod stores;
#[cfg(test)]
mod tests;
pub(crate) mod tokens;

use std::path::Path;

use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_metadata::record::Security;
use millrace_raft::offline::Draft as Rows;
use millrace_server_maintenance::verify::Promise;
use millrace_server_stores::disk::OBJECT_BYTES_MAX;
use parking_lot::Mutex;

pub use self::error::RestoreError;
pub use self::gaps::Gap;
use self::stores::Origin;
pub use self::stores::{Layout, Marked, Place};
pub use self::tokens::Tokens;
use millrace_server_base::env::Env;

use super::archive::{Archive, ArchiveError};
use super::format::{Manifest, ObjectRef};
use super::verify::{Contents, VerifyEvent};

/// What to restore.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub archive: &'a Archive,
    pub manifest: &'a Manifest,
    pub scope: Scope<'a>,
    /// A directory for temporary copies of the metadata; without one they are in memory.
    pub scratch: Option<&'a Path>,
    pub report: &'a (dyn Fn(Step) + Sync),
}

/// How much of a backup is restored. The default is all or nothing.
#[derive(Clone, Copy, Default)]
pub struct Scope<'a> {
    /// Only this basin, without tokens and usage.
    pub basin: Option<&'a BasinName>,
    /// Only this stream of the basin, to be copied from there. It does not expire meanwhile.
    pub stream: Option<&'a StreamName>,
    /// Another name for that stream.
    pub new_name: Option<&'a StreamName>,
    /// Leaves out the objects that are damaged or missing.
    pub skips_damaged: bool,
    /// Required if access tokens would be restored.
    pub tokens: Option<Tokens>,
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
    security: Security,
    tokens: Option<Tokens>,
    unhandled: Vec<(StreamName, SeqNum)>,
}

/// A cell whose stores are filled. It exists once its rows are written.
pub struct Filled {
    pub rows: Rows,
    pub stores: Marked,
    pub objects: u64,
    pub bytes: u64,
    /// Streams with records that are older than their retention.
    pub expired_streams: u64,
    /// Records that were left out with their objects.
    pub gaps: Vec<Gap>,
    /// What the original cell required, as far as its metadata shows.
    pub security: Security,
    /// What was done with the backup's access tokens; `None` if none were to be restored.
    pub tokens: Option<Tokens>,
    /// For one stream: the queues that had not handled all its records, with their positions.
    pub unhandled: Vec<(StreamName, SeqNum)>,
}

impl Request<'_> {
    /// Keeps the files that a prune has deleted meanwhile from being reported as damage, or skipped.
    async fn unless_pruned<T>(
        &self,
        result: Result<T, RestoreError>,
        has_skipped: bool,
    ) -> Result<T, RestoreError> {
        if result
            .as_ref()
            .map_or_else(RestoreError::is_bad_file, |_| has_skipped)
        {
            self.archive.ensure_not_pruned(self.manifest.id).await?;
        }
        result
    }
}

impl<'a> Plan<'a> {
    /// Reads every byte that is to be restored. Writes only to the scratch directory.
    pub async fn new(request: Request<'a>, layout: &'a Layout, env: &'a Env) -> Result<Self, RestoreError> {
        layout.check(Origin::of(&request, layout), env).await?;
        let plan = Self::load(request, layout, env).await;
        request.unless_pruned(plan, request.scope.skips_damaged).await
    }

    async fn load(request: Request<'a>, layout: &'a Layout, env: &'a Env) -> Result<Self, RestoreError> {
        let mut contents = Contents::load(request.archive, request.manifest, request.scratch).await?;
        let security = match contents.rows.reader().security()? {
            Some(recorded) => recorded,
            // A standalone node records no settings.
            None => Security {
                tokens: contents
                    .rows
                    .reader()
                    .at_once(|state| state.has_had_root_token())?,
                ..Security::default()
            },
        };
        let unhandled = match request.scope.basin.zip(request.scope.stream) {
            Some((basin, stream)) => basin::unhandled(&contents.rows, basin, stream)?,
            None => Vec::new(),
        };
        if let Some(name) = request.scope.basin {
            contents.rows =
                basin::select(&contents, name, request.scope, request.scratch, env.now_ms()).await?;
        }
        let tokens = tokens::apply(&contents.rows, request.scope.tokens).await?;
        let first = Mutex::new(None);
        let report = |event: VerifyEvent| {
            if let VerifyEvent::Broken(broken) = &event
                && !(request.scope.skips_damaged
                    && matches!(broken.promise, Promise::Present | Promise::Whole))
            {
                first.lock().get_or_insert_with(|| broken.clone());
            }
            (request.report)(Step::Verifying(event));
        };
        let problems = contents.check(&report).await?.broken;
        if let Some(first) = first.into_inner() {
            return Err(RestoreError::Broken { first, problems });
        }
        // A clock that is behind would start delete-on-empty timers in the past.
        detach::detach(
            &contents.rows,
            layout,
            env.now_ms().max(request.manifest.began_ms),
        )
        .await?;
        let objects = copy::needed(&contents, request.scope).await?;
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
            security,
            tokens,
            unhandled,
        })
    }

    /// Fills the stores. If it is interrupted, a restore of the same backup continues where it stopped.
    pub async fn copy(self) -> Result<Filled, RestoreError> {
        let (request, layout, env) = (self.request, self.layout, self.env);
        // A copy with gaps is kept, because it may be all that is left.
        let filled = request.unless_pruned(self.fill().await, false).await;
        if matches!(filled, Err(RestoreError::Archive(ArchiveError::Pruned(_))))
            && let Err(cause) = layout.release(Origin::of(&request, layout), env).await
        {
            return Err(RestoreError::NotReleased {
                id: request.manifest.id,
                cause: cause.into(),
            });
        }
        filled
    }

    async fn fill(self) -> Result<Filled, RestoreError> {
        let stores = self
            .layout
            .mark(Origin::of(&self.request, self.layout), self.env)
            .await?;
        let objects = self.objects.len() as u64;
        let (bytes, skipped) = copy::copy(&self.contents, self.objects, &stores, self.request).await?;
        let objects = objects - skipped.len() as u64;
        let gaps = gaps::find(&self.contents, &skipped).await?;
        detach::attach(&self.contents.rows, &stores)?;
        // After the objects, which may take longer to copy than a TTL.
        durable::restart(&self.contents.rows, self.env).await?;
        let expired_streams = expired::count(&self.contents.rows.reader(), self.env.now_ms()).await?;
        Ok(Filled {
            gaps,
            security: self.security,
            tokens: self.tokens,
            unhandled: self.unhandled,
            expired_streams,
            rows: self.contents.rows,
            stores,
            objects,
            bytes,
        })
    }
}
