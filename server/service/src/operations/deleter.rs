//! Deletions of streams that no client asked for. Each is recorded in the audit log and counted.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use async_trait::async_trait;
use millrace_api::access::Operation;
use millrace_api::id::StreamId;
use millrace_metadata::command::{Command, DeleteDueStreams, Outcome, Response};
use millrace_metadata::query::StreamRecord;
use millrace_raft::error::MetaError;
use millrace_server_base::deletions::{Cause, StreamDeleter};

use super::Frontend;
use crate::audit::{Actor, Detail, Subject};
use crate::context::RequestContext;

#[async_trait]
impl StreamDeleter for Frontend {
    async fn delete_due(&self, streams: &[StreamRecord], command: DeleteDueStreams) -> Result<(), MetaError> {
        let records: BTreeMap<_, _> = streams.iter().map(|stream| (stream.id, stream)).collect();
        let expired = command.expired.iter().map(|it| records[&it.stream]);
        let expired = expired.map(|stream| (stream, Cause::of_expiry(stream)));
        let empty = command.empty.iter().map(|it| (records[&it.stream], Cause::Empty));
        let causes = expired.chain(empty).collect();
        self.delete_unasked(command.into(), causes).await
    }
}

impl Frontend {
    /// Proposes a command that may delete these streams.
    pub(super) async fn delete_unasked(
        &self,
        command: Command,
        streams: Vec<(&StreamRecord, Cause)>,
    ) -> Result<(), MetaError> {
        let (mut events, mut basins) = (BTreeMap::new(), BTreeMap::new());
        for (stream, cause) in &streams {
            let basin = basins.entry(stream.basin).or_insert(None);
            if basin.is_none() {
                *basin = self
                    .meta
                    .state()
                    .basin_by_id(stream.basin)?
                    .map(|basin| basin.name);
            }
            let subject = Subject {
                basin: basin.clone(),
                stream: Some(stream.name.clone()),
                ..Subject::default()
            };
            let cause = cause.as_str();
            events.insert(
                stream.id,
                (Operation::DeleteStream, subject.with(Detail::Deletion { cause })),
            );
        }
        let events = Arc::new(events);
        let of_marked = events.clone();
        let reply = self
            .metadata
            .propose(RequestContext::internal(), command, move |reply| {
                Vec::from_iter(marked(reply).iter().filter_map(|id| of_marked.get(id).cloned()))
            });
        let reply = reply.await;
        if reply.as_ref().is_err_and(MetaError::may_have_happened) {
            for (operation, subject) in events.values() {
                let entry = self
                    .audit
                    .begin(Actor::default(), operation.as_str(), subject.clone());
                let _ = entry.await.around(ready(Err::<(), ()>(())), |()| true).await;
            }
        }
        let marked = marked(&reply?);
        for (stream, cause) in streams.iter().filter(|(stream, _)| marked.contains(&stream.id)) {
            self.deletions.count(*cause);
            if *cause == Cause::Empty {
                tracing::info!(stream = %stream.name, "deleting an empty stream (delete-on-empty)");
            }
        }
        Ok(())
    }
}

/// The streams that a command has marked as deleting.
fn marked(response: &Response) -> Vec<StreamId> {
    match response {
        Response::StreamsMarked(reply) => reply.marked.iter().map(|(id, _)| *id).collect(),
        Response::Stream(reply) if reply.outcome != Outcome::Noop => vec![reply.stream.id],
        _ => Vec::new(),
    }
}
