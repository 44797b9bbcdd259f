//! Queues. Every request needs `read` on the queue and on its whole prefix.

use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::json::{
    AckRequest, ExtendRequest, FailRequest, Lease, ListQueuedResponse, QueueSpec, QueueStatus, SeekRequest,
    SeekResponse,
};
use millrace_api::limits::SEEK_STREAMS_MAX;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;

use super::{Access, Permission};
use crate::audit::Subject;
use crate::operations::types::ListRequest;
use crate::queues::{ClaimOptions, Job, Queue};

/// An estimate of the memory for one stream of a seek, while it waits for its owner and its entry.
const SEEK_BYTES: usize = 4 << 10;

impl Access {
    pub async fn is_queue(&self, basin: &BasinName, name: &StreamName) -> Result<bool, ServiceError> {
        let whole = self.enter(Operation::Read, basin, name)?;
        let found = Queue::find(&self.frontend, &self.ctx, basin, &whole).await;
        found
            .map(|it| it.is_some())
            .map_err(|error| self.redact_error(error))
    }

    /// Also requires `operation` on the queue, whose whole name it returns.
    async fn enter_queue<'a>(
        &'a self,
        operation: Operation,
        basin: &'a BasinName,
        name: &StreamName,
    ) -> Result<(Queue<'a>, StreamName), ServiceError> {
        let whole = self.enter(Operation::Read, basin, name)?;
        self.may(operation, Some(basin), Some(&whole), None)?;
        let found = Queue::find(&self.frontend, &self.ctx, basin, &whole).await;
        let queue = found.map_err(|error| self.redact_error(error))?;
        let queue = queue.ok_or_else(|| ServiceError::invalid(format!("stream {name:?} is not a queue")))?;
        if !self.sees_all(queue.prefix()) {
            let why = "the access token does not allow read on every stream with the queue's prefix";
            let error = ServiceError::new(ErrorCode::PermissionDenied, why);
            self.audit_refusal(Operation::Read, || Subject::stream(basin, &whole), &error);
            return Err(error);
        }
        Ok((queue, whole))
    }

    /// Removes the caller's automatic prefix. If the prefix is outside the caller's scope, it and the suffix are shown empty.
    pub(super) fn shown_queue(&self, spec: QueueSpec) -> QueueSpec {
        let shown = spec.prefix.strip_prefix(self.ctx.caller.stream_prefix());
        let (prefix, suffix) = shown
            .filter(|_| self.sees_all(&spec.prefix))
            .map(|prefix| (prefix.to_owned(), spec.suffix))
            .unwrap_or_default();
        QueueSpec {
            prefix,
            suffix,
            ..spec
        }
    }

    /// One that may wait counts as a session until it is answered.
    pub async fn claim(
        &self,
        basin: &BasinName,
        name: &StreamName,
        options: ClaimOptions,
    ) -> Result<Option<Job>, ServiceError> {
        let (queue, whole) = self.enter_queue(Operation::Append, basin, name).await?;
        let limits = &self.frontend.limits;
        let session = || limits.session(self.ctx.caller.lineage(), basin, &whole);
        let _session = options.may_wait().then(session).transpose()?;
        self.ctx.exchange.may_wait();
        tokio::select! {
            biased;
            why = self.ending(Permission::Any) => Err(why),
            job = queue.claim(&options) => job.map_err(|error| self.redact_error(error)),
        }
    }

    pub async fn ack(
        &self,
        basin: &BasinName,
        name: &StreamName,
        request: AckRequest,
    ) -> Result<(), ServiceError> {
        let (queue, _) = self.enter_queue(Operation::Append, basin, name).await?;
        let done = queue.ack(request).await;
        done.map_err(|error| self.redact_error(error))
    }

    pub async fn extend(
        &self,
        basin: &BasinName,
        name: &StreamName,
        request: ExtendRequest,
    ) -> Result<(), ServiceError> {
        let (queue, _) = self.enter_queue(Operation::Append, basin, name).await?;
        let done = queue.extend(request.lease, request.lease_secs).await;
        done.map_err(|error| self.redact_error(error))
    }

    pub async fn fail(
        &self,
        basin: &BasinName,
        name: &StreamName,
        request: FailRequest,
    ) -> Result<(), ServiceError> {
        let (queue, _) = self.enter_queue(Operation::Append, basin, name).await?;
        let done = queue.fail(request).await;
        done.map_err(|error| self.redact_error(error))
    }

    pub async fn release(
        &self,
        basin: &BasinName,
        name: &StreamName,
        lease: Lease,
    ) -> Result<(), ServiceError> {
        let (queue, _) = self.enter_queue(Operation::Append, basin, name).await?;
        queue
            .release(lease)
            .await
            .map_err(|error| self.redact_error(error))
    }

    pub async fn seek(
        &self,
        basin: &BasinName,
        name: &StreamName,
        request: SeekRequest,
    ) -> Result<SeekResponse, ServiceError> {
        let (queue, _) = self
            .enter_queue(Operation::ReconfigureStream, basin, name)
            .await?;
        let _memory = self
            .responses()
            .lease_now(request.streams.len().min(SEEK_STREAMS_MAX) * SEEK_BYTES)?;
        queue
            .seek(request)
            .await
            .map_err(|error| self.redact_error(error))
    }

    pub async fn list_queued(
        &self,
        basin: &BasinName,
        name: &StreamName,
        request: ListRequest,
        status: Option<QueueStatus>,
    ) -> Result<ListQueuedResponse, ServiceError> {
        let (queue, whole) = self.enter_queue(Operation::Read, basin, name).await?;
        let (limited, _memory) = self.admit_list(basin, &whole, &request).await?;
        let page = queue.list(request, status, limited.as_ref()).await;
        page.map_err(|error| self.redact_error(error))
    }
}
