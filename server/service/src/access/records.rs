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
use millrace_server_channel::message::AppendAck;

use super::{Access, Permission};
use crate::cipher::RequestKey;
use crate::operations::types::RecordBatch;
use crate::operations::{AppendSession, ReadMemory, ReadSession, Writer};

impl Access {
    /// Takes the encryption key from the request's headers.
    pub fn read_key(&mut self, headers: &HeaderMap) -> Result<(), ServiceError> {
        self.ctx.key = RequestKey::of(headers)?;
        Ok(())
    }

    /// A copy for the task of a session that has begun, which no longer needs the encryption key.
    pub fn for_session(&self) -> Self {
        Self {
            ctx: self.ctx.without_key(),
            ..self.clone()
        }
    }

    /// Authorizes an operation on records, and returns the stream's whole name. An importer also needs the right to create
    /// the stream.
    fn enter_records(
        &self,
        operation: Operation,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamName, ServiceError> {
        let stream = self.enter(operation, basin, stream)?;
        if self.ctx.import.is_some() {
            self.may(Operation::CreateStream, Some(basin), Some(&stream), None)?;
        }
        if operation != Operation::CheckTail {
            self.frontend.hold_on_arrival(&self.ctx, basin, &stream);
        }
        Ok(stream)
    }

    /// The same for a session, which counts against the caller's limits until the result is dropped.
    pub(super) fn enter_session(
        &self,
        operation: Operation,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<(StreamName, Option<LimitedSession>), ServiceError> {
        let stream = self.enter_records(operation, basin, stream)?;
        let limited = self
            .frontend
            .limits
            .session(self.ctx.caller.lineage(), basin, &stream)?;
        Ok((stream, limited))
    }

    /// What limits the caller there; the stream's name is whole.
    pub(super) fn limited(&self, basin: &BasinName, stream: &StreamName) -> Option<Limited> {
        self.frontend.limits.on(self.ctx.caller.lineage(), basin, stream)
    }

    /// Sets the configuration of a stream that the request creates automatically, once it has passed its limits.
    pub fn set_stream_config(&mut self, config: Option<Named<StreamConfig>>) {
        self.ctx.stream_config = config.map(Into::into);
    }

    pub async fn append(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let stream = self.enter_records(Operation::Append, basin, stream)?;
        if batch.has_commands() {
            let commands = self.ctx.caller.commands(basin, &stream);
            self.frontend
                .audit
                .allow(&self.ctx, commands, &batch, (basin, &stream))?;
        }
        let charge = match self.limited(basin, &stream) {
            Some(limited) => Some(limited.append(&batch)?.sent()),
            None => None,
        };
        let bytes = batch.metered_bytes();
        let ack = self.frontend.append(&self.ctx, basin, &stream, batch).await;
        if let Some(charge) = charge {
            charge.settle(&ack);
        }
        if ack.is_ok() {
            self.ctx.exchange.appended(bytes);
        }
        ack.map_err(|error| self.redact_error(error))
    }

    pub async fn append_session(
        &self,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<AppendSession, ServiceError> {
        let (stream, limited) = self.enter_session(Operation::Append, basin, stream)?;
        let session = self.frontend.append_session(&self.ctx, basin, &stream).await;
        Ok(session.map_err(|error| self.redact_error(error))?.within(limited))
    }

    /// Opens a session whose inputs the caller numbers: under a new writer, or under one that it resumes.
    pub async fn open_writer(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        resumed: Option<Writer>,
    ) -> Result<(AppendSession, Writer), ServiceError> {
        let (stream, limited) = self.enter_session(Operation::Append, basin, stream)?;
        let opened = match resumed {
            None => self.frontend.open_writer(&self.ctx, basin, &stream).await,
            Some(writer) => {
                let session = self.frontend.resume_writer(&self.ctx, basin, &stream, writer);
                session.await.map(|session| (session, writer))
            }
        };
        let (session, writer) = opened.map_err(|error| self.redact_error(error))?;
        Ok((session.within(limited), writer))
    }

    pub async fn read(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
        memory: &mut ReadMemory,
    ) -> Result<RecordBatch, ServiceError> {
        let stream = self.enter_records(Operation::Read, basin, stream)?;
        let limited = self.limited(basin, &stream);
        if request.wait.is_some_and(|wait| !wait.is_zero()) {
            self.ctx.exchange.may_wait();
        }
        let batch = self
            .frontend
            .read(&self.ctx, basin, &stream, request, limited.as_ref(), memory);
        let batch = match request.wait {
            None => batch.await,
            // It may wait for longer than the token is valid.
            Some(_) => tokio::select! {
                batch = batch => batch,
                why = self.ending(Permission::Any) => Err(why),
            },
        };
        let batch = batch.map_err(|error| self.redact_error(error))?;
        self.ctx.exchange.read(batch.metered_bytes);
        Ok(batch)
    }

    pub async fn check_tail(
        &self,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamPosition, ServiceError> {
        let stream = self.enter_records(Operation::CheckTail, basin, stream)?;
        let tail = self.frontend.check_tail(&self.ctx, basin, &stream).await;
        tail.map_err(|error| self.redact_error(error))
    }

    pub async fn read_session(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<Box<ReadSession>, ServiceError> {
        let (stream, limited) = self.enter_session(Operation::Read, basin, stream)?;
        let session = self.frontend.read_session(&self.ctx, basin, &stream, request);
        let session = session.await.map_err(|error| self.redact_error(error))?;
        Ok(Box::new(session.within(limited)))
    }
}
