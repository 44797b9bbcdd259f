//! Requests about one stream, other than sessions.

use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::json::{
    self, ConditionFailed, CreateStreamRequest, IMPORT_HEADER, ImportId, QueueSpec, StreamConfig,
    StreamExport, StreamImport, TailResponse, WatchSpec,
};
use millrace_api::name::{BasinName, FencingToken, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::proto::{AppendInput, AppendRecord, ReadBatch, SequencedRecord};
use prost::Message;
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::Serialize;

use super::{BASIN_PLACEHOLDER, Request, Shared, escaped, if_found};
use crate::error::{Error, Result};
use crate::records;

const PROTOBUF: &str = "application/protobuf";
/// A fencing token that no stream is expected to have.
const PROBE_TOKEN: &str = "millrace-copy-probe-5c1e7a90d3b24f68";

/// A stream at one endpoint.
#[derive(Clone)]
pub struct StreamApi {
    pub(super) endpoint: Shared,
    basin: BasinName,
    name: StreamName,
    pub key: Option<HeaderValue>,
    /// Lets requests through to a stream that is being imported.
    pub import: Option<ImportId>,
    /// Whether the basin would create the stream if a request found it deleted.
    pub is_auto_created: bool,
    /// Shows the stream renumbered: its record `offset` appears as number 0.
    pub offset: u64,
    /// Hides a `close` command and all that follows it, for a target that would refuse the command.
    pub ends_before_close: bool,
}

impl StreamApi {
    pub fn new(endpoint: &Shared, basin: &BasinName, name: &StreamName) -> Self {
        Self {
            endpoint: endpoint.clone(),
            basin: basin.clone(),
            name: name.clone(),
            key: None,
            import: None,
            is_auto_created: false,
            offset: 0,
            ends_before_close: false,
        }
    }

    /// `suffix` follows the stream's path.
    pub fn request(&self, method: Method, suffix: &str) -> Request<'_> {
        let path = format!("streams/{}{suffix}", escaped(&self.name));
        let request = self.endpoint.in_basin(&self.basin, method, &path);
        match self.import {
            Some(id) => request.header(IMPORT_HEADER, &id.to_string()),
            None => request,
        }
    }

    /// A request in the Durable Streams protocol.
    pub fn durable_request(&self, method: Method) -> Request<'_> {
        let base = self.endpoint.basin_url.replace(BASIN_PLACEHOLDER, &self.basin);
        let url = format!("{base}/b/{}/v1/stream/{}", self.basin, escaped(&self.name));
        self.endpoint.request(method, url)
    }

    /// A request to the record routes, which can create streams. S2's API has no way to forbid that, so the stream's
    /// existence is checked immediately before.
    pub async fn records_request(&self, method: Method, suffix: &str) -> Result<Request<'_>> {
        if self.is_auto_created {
            self.config().await?;
        }
        let mut request = self.request(method, &format!("/records{suffix}"));
        if let Some(key) = &self.key {
            request.builder = request.builder.header("s2-encryption-key", key);
        }
        Ok(request)
    }

    pub(super) async fn read_request(&self, from: SeqNum, count: u64) -> Result<Request<'_>> {
        let query = format!("?seq_num={}&count={count}", from.saturating_add(self.offset));
        self.records_request(Method::GET, &query).await
    }

    pub(super) fn decode_batch(&self, message: bytes::Bytes) -> Result<Vec<SequencedRecord>> {
        let mut batch = ReadBatch::decode(message).map_err(|error| self.endpoint.invalid(error))?;
        for record in &mut batch.records {
            records::renumber(record, self.offset);
        }
        Ok(batch.records)
    }

    pub async fn config(&self) -> Result<StreamConfig> {
        self.request(Method::GET, "").call().await
    }

    pub async fn tail(&self) -> Result<StreamPosition> {
        let request = self.records_request(Method::GET, "/tail").await?;
        let TailResponse { tail } = request.call().await?;
        let seq_num = tail.seq_num.saturating_sub(self.offset);
        Ok(match self.hidden_from().await?.filter(|end| *end < seq_num) {
            None => StreamPosition::new(seq_num, tail.timestamp),
            Some(0) => StreamPosition::new(0, tail.timestamp),
            Some(end) => {
                let last = self.read(end - 1, 1).await?;
                StreamPosition::new(end, last.first().map_or(tail.timestamp, |last| last.timestamp))
            }
        })
    }

    /// Fails as for a deleted stream while its creation or fork is unfinished. Asking for `Stream-Seq` takes a flush.
    pub async fn export(&self, with_stream_seq: bool) -> Result<StreamExport> {
        let suffix = format!("/export?stream_seq={with_stream_seq}");
        self.request(Method::GET, &suffix).call().await
    }

    /// Ask after the request whose answer it limits, so that a concurrent close is not missed.
    async fn hidden_from(&self) -> Result<Option<SeqNum>> {
        if !self.ends_before_close {
            return Ok(None);
        }
        let closed_at = self.export(false).await?.closed_at;
        Ok(closed_at.map(|at| at.saturating_sub(self.offset)))
    }

    /// One batch of the first records that can be read at or after `from`. Empty if there are none.
    pub async fn read(&self, from: SeqNum, count: u64) -> Result<Vec<SequencedRecord>> {
        let request = self.read_request(from, count).await?.header("accept", PROTOBUF);
        let mut batch = match request.fetch().await {
            Err(error) if error.status() == Some(TailResponse::UNREADABLE_STATUS) => return Ok(Vec::new()),
            Ok(message) if message.is_empty() => return self.confirm_empty(from).await.map(|()| Vec::new()),
            message => self.decode_batch(message?)?,
        };
        if let Some(end) = self.hidden_from().await? {
            batch.retain(|record| record.seq_num < end);
        }
        Ok(batch)
    }

    /// In protobuf, an empty batch looks like a response that a proxy has cut after its headers. In JSON it does not.
    async fn confirm_empty(&self, from: SeqNum) -> Result<()> {
        let request = self.read_request(from, 1).await?;
        match request.call::<json::ReadBatch>().await {
            Err(error) if error.status() == Some(TailResponse::UNREADABLE_STATUS) => Ok(()),
            Ok(batch) if !batch.records.is_empty() => Err(Error::Temporary(format!(
                "a response of the {} ended before its records",
                self.endpoint.side
            ))),
            batch => batch.map(drop),
        }
    }

    /// The position of the first readable record, or else `tail`, which must have been checked before this call.
    pub async fn start(&self, tail: StreamPosition) -> Result<StreamPosition> {
        if tail.seq_num == 0 {
            return Ok(tail);
        }
        Ok(self
            .read(0, 1)
            .await?
            .first()
            .map_or(tail, SequencedRecord::position))
    }

    /// Sends an append with a wrong token and an impossible sequence number, so it is never applied. A JSON stream
    /// checks the body before these conditions.
    async fn probe(&self, body: &'static str) -> Result<()> {
        let probe = AppendInput {
            records: vec![AppendRecord {
                timestamp: Some(0),
                body: body.into(),
                ..AppendRecord::default()
            }],
            match_seq_num: Some(u64::MAX),
            fencing_token: Some(PROBE_TOKEN.to_owned()),
        };
        self.append(&probe).await
    }

    /// Appends one batch without a session. It is durable on `Ok`.
    pub async fn append(&self, input: &AppendInput) -> Result<()> {
        let request = self.records_request(Method::POST, "").await?;
        let request = request.header("content-type", PROTOBUF);
        request.body(input.encode_to_vec()).fetch().await.map(drop)
    }

    /// Whether the stream accepts only JSON. Needs no permission but `append`.
    pub async fn requires_json(&self) -> Result<bool> {
        match self.probe("not JSON").await {
            Err(error) if error.is_temporary() => Err(error),
            Err(Error::Refused(refusal)) => Ok(refusal.has_reason(ErrorReason::NotJson)),
            answer => answer.map(|()| false),
        }
    }

    /// The token in force; its record may have been trimmed. Only a failed append reveals it.
    pub async fn fencing_token(&self) -> Result<FencingToken> {
        let side = self.endpoint.side;
        match self.probe("null").await {
            Err(Error::Refused(refusal)) if refusal.status == ConditionFailed::STATUS => {
                match json::parse(&refusal.body) {
                    Ok(ConditionFailed::FencingTokenMismatch(token)) => Ok(token),
                    _ => Err(self
                        .endpoint
                        .invalid("a failed append does not name the fencing token")),
                }
            }
            // Only nodes write to Millrace's audit log, and they do not fence it.
            Err(error) if error.has_reason(ErrorReason::AuditReadOnly) => Ok(FencingToken::default()),
            Err(error) if error.has_code(ErrorCode::PermissionDenied) => Err(Error::Permanent(format!(
                "{error}; reading a fencing token requires the append permission at the {side}"
            ))),
            Err(error) => Err(error),
            Ok(()) => Err(self
                .endpoint
                .invalid("an append with impossible conditions succeeded")),
        }
    }

    pub async fn create(
        &self,
        config: StreamConfig,
        watch: Option<WatchSpec>,
        queue: Option<QueueSpec>,
    ) -> Result<()> {
        let body = CreateStreamRequest {
            stream: self.name.clone(),
            config: Some(config),
            watch,
            queue,
        };
        let request = self.endpoint.in_basin(&self.basin, Method::POST, "streams");
        request.json(&body).fetch().await.map(drop)
    }

    pub async fn reconfigure(&self, config: &StreamConfig) -> Result<()> {
        let request = self.request(Method::PATCH, "").json(config);
        request.fetch().await.map(drop)
    }

    pub async fn import_state(&self) -> Result<Option<StreamImport>> {
        if_found(self.request(Method::GET, "/import").call().await)
    }

    /// Sends `body` to the import route with this suffix.
    pub async fn change_import(
        &self,
        method: Method,
        suffix: &str,
        body: &impl Serialize,
    ) -> Result<StreamImport> {
        let request = self.request(method, &format!("/import{suffix}")).json(body);
        request.call().await
    }

    /// Deletes the stream, provided that this import is still under way.
    pub async fn abandon(&self, id: ImportId) -> Result<()> {
        let mut stream = self.clone();
        stream.import = Some(id);
        match stream.request(Method::DELETE, "/import").fetch().await {
            Err(error) if error.is_not_found() || error.has_code(ErrorCode::StreamDeletionPending) => Ok(()),
            done => done.map(drop),
        }
    }
}
