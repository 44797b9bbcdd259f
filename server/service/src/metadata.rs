//! The service's access to the metadata group: reads that are up to date, audited changes, and their errors for clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::name::BasinName;
use millrace_metadata::command::Proposal;
use millrace_metadata::query::{BasinRecord, StreamRecord};
use millrace_metadata::record::account::Revoker;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::{Feature, Version};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::error::ServiceError;
use tokio::time::timeout;

use crate::audit::{Audit, Subject};
use crate::context::RequestContext;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Metadata {
    pub meta: Meta,
    pub audit: Audit,
    /// The cluster version is at least this, since it never decreases.
    seen_version: Arc<AtomicU32>,
}

impl Metadata {
    pub fn new(meta: Meta, audit: Audit) -> Self {
        Self {
            meta,
            audit,
            seen_version: Arc::default(),
        }
    }

    /// Proposes a command, and records what it changed in the audit log.
    pub async fn propose<P, C>(
        &self,
        ctx: &RequestContext,
        command: P,
        changed: impl FnOnce(&P::Reply) -> C + Send + 'static,
    ) -> Result<P::Reply, MetaError>
    where
        P: Proposal<Reply: Send + 'static> + Send + 'static,
        C: IntoIterator<Item = (Operation, Subject)> + 'static,
    {
        ctx.revocation.submitting();
        self.audit.propose(ctx, &self.meta, command, changed).await
    }

    /// Who revokes a token, if this cluster has to tell its account's home later.
    pub async fn revoker(&self, ctx: &RequestContext) -> Result<Option<Revoker>, ServiceError> {
        let account = self
            .meta
            .state()
            .account()
            .map_err(|error| read_error(&error.into()))?;
        if account.is_none_or(|it| it.is_home()) || !self.has_feature(Feature::AccountActors).await? {
            return Ok(None);
        }
        let actor = ctx.actor();
        Ok(Some(Revoker {
            token: actor.token,
            address: actor.address.map(|it| it.to_string()),
            certificate: actor.certificate.map(String::from),
        }))
    }

    /// Refuses a request for `what` unless the cluster's version has the feature.
    pub async fn require_feature(&self, what: &str, feature: Feature) -> Result<(), ServiceError> {
        if self.has_feature(feature).await? {
            return Ok(());
        }
        Err(ServiceError::invalid(needs_feature(what, feature)))
    }

    /// Whether the cluster's version has the feature.
    pub async fn has_feature(&self, feature: Feature) -> Result<bool, ServiceError> {
        let version = || {
            let read = self.meta.version().map_err(|error| read_error(&error));
            read.inspect(|version| self.seen_version.store(version.0, Ordering::Relaxed))
        };
        if Version(self.seen_version.load(Ordering::Relaxed)).has(feature) || version()?.has(feature) {
            return Ok(true);
        }
        // It may have been raised a moment ago.
        self.linearize().await?;
        Ok(version()?.has(feature))
    }

    /// Waits until this node's metadata have everything that was committed before the call.
    pub async fn linearize(&self) -> Result<(), ServiceError> {
        const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
        // Boxed, because most requests do not get here and it would make their futures larger.
        match Box::pin(timeout(METADATA_TIMEOUT, self.meta.linearize())).await {
            Ok(result) => result.map(|_index| ()).map_err(|error| read_error(&error)),
            Err(_) => Err(ServiceError::new(
                ErrorCode::Unavailable,
                "timed out waiting for the metadata group; retry",
            )),
        }
    }

    /// The stream, according to this node's metadata.
    pub fn stream(&self, id: StreamId) -> Result<Option<StreamRecord>, ServiceError> {
        self.meta
            .state()
            .stream_by_id(id)
            .map_err(|error| read_error(&error.into()))
    }

    /// The basin, according to this node's metadata.
    pub fn basin(&self, name: &BasinName) -> Result<BasinRecord, ServiceError> {
        let found = self
            .meta
            .state()
            .basin(name)
            .map_err(|error| read_error(&error.into()))?;
        found.ok_or_else(|| {
            ServiceError::new(ErrorCode::BasinNotFound, format!("basin {name:?} does not exist"))
        })
    }
}

/// The error of a failed metadata read. It never leaves a doubt, because a read changes nothing.
pub(crate) fn read_error(error: &MetaError) -> ServiceError {
    match error {
        MetaError::Store(_) => ServiceError::new(ErrorCode::Storage, error.to_string()),
        _ => ServiceError::new(ErrorCode::Unavailable, error.to_string()),
    }
}

/// The error of a failed metadata change.
pub(crate) fn change_error(error: &MetaError) -> ServiceError {
    let code = match error {
        MetaError::Refused(Refused::Importing) => return ServiceError::Importing,
        MetaError::Refused(Refused::TailMismatch { next }) => {
            return ServiceError::SeqNumMismatch { next: *next };
        }
        MetaError::Refused(refused) => refused.code(),
        error if error.may_have_happened() => ErrorCode::Other,
        MetaError::Store(_) => ErrorCode::Storage,
        _ => ErrorCode::HotServer,
    };
    ServiceError::new(code, error.to_string())
}

fn needs_feature(what: &str, feature: Feature) -> String {
    let since = feature.since();
    format!(
        "{what} needs version {since} of the cluster: once every node runs a release that supports it, finalize \
         the upgrade with `millrace cluster upgrade finalize`"
    )
}
