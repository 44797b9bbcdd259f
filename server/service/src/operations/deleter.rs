//! Deletions of streams that no client asked for. Each is recorded in the audit log and counted.

use async_trait::async_trait;
use millrace_api::access::Operation;
use millrace_metadata::command::{DeleteEmptyStream, ExpireStream, Outcome, Proposal, StreamProvisioned};
use millrace_metadata::query::StreamRecord;
use millrace_raft::error::MetaError;
use millrace_server_base::deletions::{Cause, StreamDeleter};

use super::Frontend;
use crate::audit::{Detail, Subject};
use crate::context::RequestContext;

/// Background deletions in flight. They leave room for requests in each write of the Raft log.
pub(super) const BACKGROUND_DELETIONS_MAX: usize = 128;

#[async_trait]
impl StreamDeleter for Frontend {
    async fn delete_expired(&self, stream: &StreamRecord, command: ExpireStream) -> Result<(), MetaError> {
        let _turn = self.background_deletions.acquire().await;
        self.delete_unasked(stream, command, Cause::of_expiry(stream))
            .await
    }

    async fn delete_empty(&self, stream: &StreamRecord, command: DeleteEmptyStream) -> Result<(), MetaError> {
        let _turn = self.background_deletions.acquire().await;
        self.delete_unasked(stream, command, Cause::Empty).await
    }
}

impl Frontend {
    pub(super) async fn delete_unasked<P>(
        &self,
        stream: &StreamRecord,
        command: P,
        cause: Cause,
    ) -> Result<(), MetaError>
    where
        P: Proposal<Reply = StreamProvisioned> + Send + 'static,
    {
        let basin = self
            .meta
            .state()
            .at_once(|state| state.basin_by_id(stream.basin))?;
        let subject = Subject {
            basin: basin.map(|basin| basin.name),
            stream: Some(stream.name.clone()),
            ..Subject::default()
        };
        let event = (
            Operation::DeleteStream,
            subject.with(Detail::Deletion {
                cause: cause.as_str(),
            }),
        );
        let is_deleted = |reply: &StreamProvisioned| reply.outcome != Outcome::Noop;
        let reply = self.propose(RequestContext::internal(), command, move |reply| {
            is_deleted(reply).then_some(event)
        });
        if is_deleted(&reply.await?) {
            self.deletions.count(cause);
        }
        Ok(())
    }
}
