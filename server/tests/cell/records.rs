//! Names, batches and read requests.

use std::sync::Arc;

use bytes::Bytes;
use millrace_api::batch::AppendBatch;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::proto::{AppendInput, AppendRecord, ReadBatch, SequencedRecord};
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};
use millrace_server_base::error::ServiceError;
use millrace_server_service::context::RequestContext;
use millrace_server_service::operations::types::RecordBatch;
use millrace_server_service::operations::{
    AppendSession, Frontend, PendingAck, Rendering, SessionInput, Writer,
};
use millrace_testkit::wait::PATIENCE;
use prost::Message;
use tokio::time::timeout;

pub fn stream(name: impl std::fmt::Display) -> StreamName {
    StreamName::new(name.to_string()).expect("a name")
}

/// A batch of one record.
pub fn batch(body: &str) -> AppendBatch {
    batch_of(&[body.as_bytes()])
}

pub fn batch_of(bodies: &[&[u8]]) -> AppendBatch {
    let records = bodies.iter().map(|body| AppendRecord {
        body: body.to_vec().into(),
        ..AppendRecord::default()
    });
    batch_with(|input| input.records = records.collect())
}

/// A batch of one empty record, after `change`.
pub fn batch_with(change: impl FnOnce(&mut AppendInput)) -> AppendBatch {
    let mut input = AppendInput {
        records: vec![AppendRecord::default()],
        ..AppendInput::default()
    };
    change(&mut input);
    AppendBatch::from_proto(input).expect("a valid batch")
}

/// Submits one batch to a session.
pub trait Submit {
    async fn submit(&self, batch: AppendBatch) -> Result<PendingAck, ServiceError>;

    async fn submit_numbered(
        &self,
        writer: &Writer,
        batch: AppendBatch,
        number: u64,
    ) -> Result<PendingAck, ServiceError>;
}

impl Submit for AppendSession {
    async fn submit(&self, batch: AppendBatch) -> Result<PendingAck, ServiceError> {
        Ok(self
            .submit_group(&mut vec![SessionInput { batch, number: None }])
            .await?
            .remove(0))
    }

    async fn submit_numbered(
        &self,
        writer: &Writer,
        batch: AppendBatch,
        number: u64,
    ) -> Result<PendingAck, ServiceError> {
        let number = Some(writer.input(number, 0));
        Ok(self
            .submit_group(&mut vec![SessionInput { batch, number }])
            .await?
            .remove(0))
    }
}

pub fn read_request(start: ReadStart) -> ReadRequest {
    ReadRequest {
        start,
        clamp: false,
        limits: ReadLimits::default(),
        wait: None,
    }
}

pub fn from_start() -> ReadRequest {
    read_request(ReadStart::SeqNum(0))
}

/// The records in the parts of a read batch.
pub fn decode(parts: Vec<Bytes>) -> Vec<SequencedRecord> {
    let batch = ReadBatch::decode(&parts.concat()[..]);
    batch.expect("valid records").records
}

/// The context for calling the service directly.
pub fn internal() -> &'static RequestContext {
    RequestContext::internal()
}

pub async fn read_once(
    frontend: &Arc<Frontend>,
    basin: &BasinName,
    stream: &StreamName,
    request: ReadRequest,
) -> Result<RecordBatch, ServiceError> {
    let mut memory = frontend.read_memory(internal().client(), Rendering::Protobuf);
    frontend
        .read(internal(), basin, stream, request, None, &mut memory)
        .await
}

/// The bodies that one read returns, as text.
pub async fn bodies(
    frontend: &Arc<Frontend>,
    basin: &BasinName,
    stream: &StreamName,
    from: u64,
) -> Vec<String> {
    let read = read_once(frontend, basin, stream, read_request(ReadStart::SeqNum(from)));
    let read = timeout(PATIENCE, read).await.expect("an answer in time");
    let records = decode(read.expect("records").parts).into_iter();
    let text = |record: SequencedRecord| String::from_utf8(record.body.to_vec()).expect("text");
    records.map(text).collect()
}
