//! Appends and reads. A stream that the basin lets them create needs no right of its own.

use http::HeaderMap;
use millrace_api::access::Operation;
use millrace_api::batch::AppendBatch;
use millrace_api::config::{Named, StreamConfig};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::StreamPosition;
use millrace_api::read::ReadRequest;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::{Limited, LimitedSession};
use millrace_server_base::traces;
use millrace_server_channel::message::AppendAck;

use super::Access;
use crate::cipher::RequestKey;
use crate::operations::types::RecordBatch;
use crate::operations::{AppendSession, Intent, ReadMemory, ReadSession, Writer};

impl Access {
    /// What limits the caller there; the stream's name is whole.
    fn limited(&self, basin: &BasinName, stream: &StreamName) -> Option<Limited> {
        self.frontend.limits().on(self.caller.lineage(), basin, stream)
    }

    /// Counts one more session among what the caller may have there.
    fn session(
        &self,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<Option<LimitedSession>, ServiceError> {
        self.frontend
            .limits()
            .session(self.caller.lineage(), basin, stream)
    }

    /// The caller's trace, if requests are traced.
    pub fn caller(&self, headers: &HeaderMap) -> Option<traces::Caller> {
        self.frontend.caller(headers)
    }

    pub async fn create_if_missing(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        intent: Intent,
        config: Named<StreamConfig>,
        key: Option<&RequestKey>,
    ) -> Result<(), ServiceError> {
        let operation = match intent {
            Intent::Append => Operation::Append,
            Intent::Read => Operation::Read,
            Intent::Import(_) => Operation::CreateStream,
        };
        self.create_for(operation, basin, stream, intent, config, key)
            .await
    }

    /// Creates a missing stream before its tail is checked, which does not need the permission to read.
    pub async fn create_for_check_tail(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        config: Named<StreamConfig>,
    ) -> Result<(), ServiceError> {
        self.create_for(Operation::CheckTail, basin, stream, Intent::Read, config, None)
            .await
    }

    async fn create_for(
        &self,
        operation: Operation,
        basin: &BasinName,
        stream: &StreamName,
        intent: Intent,
        config: Named<StreamConfig>,
        key: Option<&RequestKey>,
    ) -> Result<(), ServiceError> {
        let stream = self.enter(operation, basin, stream)?;
        let intent = self.intent(intent, basin, &stream)?;
        let created = self
            .frontend
            .create_if_missing(basin, &stream, intent, config, key);
        self.asked(created).await.map_err(|error| self.told(error))
    }

    pub async fn append_for(
        &self,
        from: Option<traces::Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let stream = self.enter(Operation::Append, basin, stream)?;
        let intent = self.intent(Intent::Append, basin, &stream)?;
        if !batch.commands().is_empty() {
            let commands = self.caller.commands(basin, &stream);
            self.frontend
                .audit()
                .allow(&self.actor(), commands, &batch, (basin, &stream))?;
        }
        let charge = match self.limited(basin, &stream) {
            Some(limited) => Some(limited.append(&batch)?.sent()),
            None => None,
        };
        let bytes = batch.metered_bytes();
        let ack = self.frontend.append_as(
            (&self.caller, intent, &self.exchange),
            from,
            key,
            basin,
            &stream,
            batch,
        );
        let ack = self.asked(ack).await;
        if let Some(charge) = charge {
            charge.settle(&ack);
        }
        if ack.is_ok() {
            self.exchange.appended(bytes);
        }
        ack.map_err(|error| self.told(error))
    }

    pub async fn append_session(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        key: &RequestKey,
    ) -> Result<AppendSession, ServiceError> {
        let stream = self.enter(Operation::Append, basin, stream)?;
        let intent = self.intent(Intent::Append, basin, &stream)?;
        let limited = self.session(basin, &stream)?;
        let session = self.frontend.append_session_as(intent, basin, &stream, key);
        let session = self.asked(session).await.map_err(|error| self.told(error))?;
        Ok(session.of_caller(self.caller.clone(), limited))
    }

    pub async fn open_writer(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        key: &RequestKey,
    ) -> Result<(AppendSession, Writer), ServiceError> {
        let stream = self.enter(Operation::Append, basin, stream)?;
        let limited = self.session(basin, &stream)?;
        let opened = self.frontend.open_writer(basin, &stream, key);
        let (session, writer) = self.asked(opened).await.map_err(|error| self.told(error))?;
        Ok((session.of_caller(self.caller.clone(), limited), writer))
    }

    pub async fn resume_writer(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        writer: Writer,
        key: &RequestKey,
    ) -> Result<AppendSession, ServiceError> {
        let stream = self.enter(Operation::Append, basin, stream)?;
        let limited = self.session(basin, &stream)?;
        let session = self.frontend.resume_writer(basin, &stream, writer, key);
        let session = self.asked(session).await.map_err(|error| self.told(error))?;
        Ok(session.of_caller(self.caller.clone(), limited))
    }

    pub async fn read_for(
        &self,
        from: Option<traces::Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
        memory: &mut ReadMemory,
    ) -> Result<RecordBatch, ServiceError> {
        let stream = self.enter(Operation::Read, basin, stream)?;
        let intent = self.intent(Intent::Read, basin, &stream)?;
        let limited = self.limited(basin, &stream);
        if request.wait.is_some_and(|wait| !wait.is_zero()) {
            self.exchange.may_wait();
        }
        let batch = self.frontend.read_as(
            (&self.caller, intent, limited.as_ref(), memory),
            from,
            key,
            basin,
            &stream,
            request,
        );
        let batch = self.asked(batch);
        let batch = match request.wait {
            None => batch.await,
            // It may wait for longer than the token is valid.
            Some(_) => tokio::select! {
                batch = batch => batch,
                why = self.ending() => Err(why),
            },
        };
        let batch = batch.map_err(|error| self.told(error))?;
        self.exchange.read(batch.metered_bytes);
        Ok(batch)
    }

    pub async fn check_tail(
        &self,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamPosition, ServiceError> {
        let stream = self.enter(Operation::CheckTail, basin, stream)?;
        let intent = self.intent(Intent::Read, basin, &stream)?;
        let tail = self
            .asked(self.frontend.check_tail_as(intent, basin, &stream))
            .await;
        tail.map_err(|error| self.told(error))
    }

    pub async fn read_session_for(
        &self,
        from: Option<traces::Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        let stream = self.enter(Operation::Read, basin, stream)?;
        let intent = self.intent(Intent::Read, basin, &stream)?;
        let limited = self.session(basin, &stream)?;
        let session = self
            .frontend
            .read_session_as(intent, from, key, basin, &stream, request);
        let session = self.asked(session).await.map_err(|error| self.told(error))?;
        Ok(session.within(limited).counted_for(self.exchange.clone()))
    }
}
