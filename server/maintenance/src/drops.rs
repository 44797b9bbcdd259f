//! Rules for dropping the segments of many streams at once, shared by retention, trims and deletion.

use futures::future::join_all;
use millrace_api::id::StreamId;
use millrace_metadata::query::ChainLink;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_segments::manifest::ChainError;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::runner::Round;

/// Dropping more segments of a stream than this, or a manifest, is a large job.
pub const FEW_SEGMENTS: usize = 8;
/// Large jobs that run at a time. A page of them would hold up `apply`, and so the leases.
const LARGE_JOBS: usize = 2;

/// The concurrent jobs of one round.
pub struct Drops<'a> {
    meta: &'a Meta,
    pub round: &'a Round,
    large: Semaphore,
}

impl<'a> Drops<'a> {
    pub fn new(meta: &'a Meta, round: &'a Round) -> Self {
        let large = Semaphore::new(LARGE_JOBS);
        Self { meta, round, large }
    }

    /// Enough of the stream's first links for [`Size::of`].
    pub fn first_links(&self, stream: StreamId) -> Result<Vec<ChainLink>, MetaError> {
        Ok(self.meta.state().chain(stream, 0, FEW_SEGMENTS + 1)?)
    }

    /// Waits for a permit if the job is large.
    pub async fn turn(&self, size: Size) -> Option<SemaphorePermit<'_>> {
        match size {
            Size::Small => None,
            Size::Large => Some(self.large.acquire().await.expect("it is never closed")),
        }
    }
}

/// The size of the job of dropping a stream's first links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Size {
    Small,
    Large,
}

impl Size {
    /// `goes` says which of the first links are affected.
    pub fn of(links: &[ChainLink], goes: impl Fn(&ChainLink) -> bool) -> Self {
        let affected = || links.iter().filter(|link| goes(link));
        if affected().count() <= FEW_SEGMENTS && affected().all(|link| link.segment().is_some()) {
            Self::Small
        } else {
            Self::Large
        }
    }
}

/// Runs the jobs concurrently and returns the first error. A failure cancels no other job: one that has expired
/// records must still tell the stream's owner.
pub async fn finish_all<F: Future<Output = Result<(), MetaError>>>(jobs: Vec<F>) -> Result<(), MetaError> {
    join_all(jobs).await.into_iter().collect()
}

/// Reports an unreadable manifest or a refused command, so that its stream delays no other. Returns whether the
/// segments were dropped.
pub fn tolerate_unread(
    stream: StreamId,
    done: Result<bool, ChainError>,
    round: &Round,
) -> Result<bool, MetaError> {
    match done {
        Ok(done) => Ok(done),
        Err(ChainError::Meta(error)) if !matches!(error, MetaError::Refused(_)) => Err(error),
        Err(error) => {
            tracing::warn!(%stream, %error, "failed to drop segments that are no longer readable; will retry");
            round.fail(1, format_args!("stream {stream}: {error}"));
            Ok(false)
        }
    }
}
