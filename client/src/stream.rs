//! A stream: its configuration, and the calls with a single answer.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_api::command::Command;
use millrace_api::config::{StreamConfig, StreamReconfiguration};
use millrace_api::grpc::{
    self, AppendRequest, CheckTailRequest, CreateStreamRequest, DeleteStreamRequest, EnsureStreamRequest,
    GetStreamConfigRequest, ReadRequest, ReconfigureStreamRequest, STREAM_CONFIG_KEY,
};
use millrace_api::name::{BasinName, FencingToken, RequestToken, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::s2s::Compression;
use prost::Message;
use tonic::metadata::{Ascii, Binary, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::append::{AppendAck, AppendSession, AppendSessionOptions, Producer, ProducerOptions};
use crate::basin::{message_error, request_token};
use crate::call::Shared;
use crate::endpoints::Route;
use crate::error::Error;
use crate::info::{Outcome, StreamInfo, existed, outcome, present, was_missing};
use crate::read::{ReadBatch, ReadOptions, ReadSession};
use crate::record::{Batch, Record};
use crate::retry::{AppendRetry, Safety};
use crate::rpc;

/// The metadata field of a call that holds the key of an encrypted stream.
const KEY: &str = "s2-encryption-key";
/// No release of the server lets a single read wait for longer.
const SERVER_WAIT_MAX: Duration = Duration::from_secs(60);

/// A handle on a stream; cheap to clone.
///
/// No method is undone by dropping its future: the request may have been sent, and may be applied.
#[derive(Clone)]
pub struct Stream {
    shared: Arc<Shared>,
    route: Route,
    key: Option<MetadataValue<Ascii>>,
    auto_create: Option<MetadataValue<Binary>>,
}

impl Stream {
    pub(crate) fn new(shared: Arc<Shared>, basin: BasinName, stream: StreamName) -> Self {
        Self {
            shared,
            route: Route { basin, stream },
            key: None,
            auto_create: None,
        }
    }

    /// A handle with the key of an encrypted stream: one in a basin that had a `stream_cipher` when it was created.
    ///
    /// The server encrypts what the handle appends, decrypts what it reads, and keeps no copy of the key: if that is lost,
    /// so are the records. A stream that is not encrypted takes no notice.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// # drop(basin);
    /// let basin = client.basin("encrypted-basin")?;
    /// basin.create(BasinConfig { stream_cipher: Some(Cipher::Aegis256), ..Default::default() }).await?;
    /// let stream = basin.stream("secrets")?;
    /// stream.create(StreamConfig::default()).await?;
    ///
    /// let key = [7; 32]; // From where you keep your secrets.
    /// let stream = stream.with_encryption_key(&key);
    /// stream.append(Batch::new(["x"])?).await?;
    /// assert_eq!(stream.read(ReadOptions::from_seq_num(0)).await?.records()[0].body, "x");
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    pub fn with_encryption_key(self, key: &[u8; 32]) -> Self {
        let text = STANDARD.encode(key);
        let mut key = MetadataValue::try_from(text).expect("base64 is plain text");
        key.set_sensitive(true);
        Self {
            key: Some(key),
            ..self
        }
    }

    /// A handle whose appends and reads give the stream this configuration, if they create it.
    ///
    /// They do so only in a basin with `create_stream_on_append` or `create_stream_on_read`. Unset fields come from the
    /// basin's defaults, and an existing stream is not changed. With this handle, [`check_tail`](Self::check_tail) also
    /// needs the `read` permission. Releases up to 1a52e65 refuse its appends, reads and tail checks with
    /// `not_implemented`.
    pub fn with_auto_create_config(self, config: StreamConfig) -> Self {
        let encoded = grpc::StreamConfig::from(config).encode_to_vec();
        Self {
            auto_create: Some(MetadataValue::from_bytes(&encoded)),
            ..self
        }
    }

    /// Name of its basin.
    pub fn basin(&self) -> &str {
        &self.route.basin
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.route.stream
    }

    /// Creates the stream; it exists when this returns `Ok`.
    ///
    /// Carries a request token of its own, so that it is safe to repeat and is. Cancel safety: a dropped call may
    /// have created it; [`create_with_token`](Self::create_with_token) can be made again.
    ///
    /// # Errors
    /// `resource_already_exists` if a stream of this name exists, `stream_deletion_pending` while one is being
    /// deleted, `basin_not_found`.
    pub async fn create(&self, config: StreamConfig) -> Result<StreamInfo, Error> {
        self.create_as(config, request_token(&self.shared)).await
    }

    /// The same under a token of the caller's, at most 36 bytes: with the same token and configuration it can be
    /// repeated at any time, by anybody, and answers as it did the first time. Cancel safe in that sense.
    pub async fn create_with_token(&self, config: StreamConfig, token: &str) -> Result<StreamInfo, Error> {
        let token = RequestToken::new(token).map_err(|error| Error::invalid(error.to_string()))?;
        self.create_as(config, token.to_string()).await
    }

    async fn create_as(&self, config: StreamConfig, token: String) -> Result<StreamInfo, Error> {
        let message = CreateStreamRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
            config: Some(config.into()),
            request_token: Some(token),
        };
        let reply = self
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::basin(channel).create_stream(request).await
            })
            .await?;
        present(reply.stream, "stream")?.try_into()
    }

    /// Like [`create`](Self::create), but leaves an existing stream unchanged and returns `false`. Cancel safe.
    pub async fn create_if_missing(&self, config: StreamConfig) -> Result<bool, Error> {
        was_missing(self.create(config).await)
    }

    /// Creates the stream, or replaces its configuration. To keep an existing one, use
    /// [`create_if_missing`](Self::create_if_missing).
    ///
    /// Unset fields take the basin's defaults, but never shorten the retention of a stream that has been used, and never
    /// enable or shorten delete-on-empty.
    ///
    /// Cancel safety: a dropped call may have been applied; it can be made again.
    pub async fn ensure(&self, config: StreamConfig) -> Result<(Outcome, StreamInfo), Error> {
        let message = EnsureStreamRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
            config: Some(config.into()),
        };
        let reply = self
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::basin(channel).ensure_stream(request).await
            })
            .await?;
        Ok((
            outcome(reply.outcome)?,
            present(reply.stream, "stream")?.try_into()?,
        ))
    }

    /// Its configuration. Cancel safe.
    pub async fn config(&self) -> Result<StreamConfig, Error> {
        self.get_config().await?.try_into().map_err(message_error)
    }

    pub(crate) async fn get_config(&self) -> Result<grpc::StreamConfig, Error> {
        let message = GetStreamConfigRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
        };
        let reply = self
            .call(Safety::Read, message, async |channel, request| {
                rpc::basin(channel).get_stream_config(request).await
            })
            .await?;
        present(reply.config, "config")
    }

    /// Changes part of the configuration and gives back the whole as it is then.
    ///
    /// Cancel safety: a dropped call may have been applied; it can be made again.
    pub async fn reconfigure(&self, change: StreamReconfiguration) -> Result<StreamConfig, Error> {
        let config = self.change_config(change.into()).await?;
        config.try_into().map_err(message_error)
    }

    pub(crate) async fn change_config(
        &self,
        change: grpc::StreamReconfiguration,
    ) -> Result<grpc::StreamConfig, Error> {
        let message = ReconfigureStreamRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
            change: Some(change),
        };
        let reply = self
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::basin(channel).reconfigure_stream(request).await
            })
            .await?;
        present(reply.config, "config")
    }

    /// Deletes the stream: nothing of it can be read or appended when this returns `Ok`; the name is free some time
    /// later.
    ///
    /// Not repeated when it may have happened, for the name may be somebody else's by then. Cancel safety: a dropped
    /// call may have deleted it.
    pub async fn delete(&self) -> Result<(), Error> {
        let message = DeleteStreamRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
        };
        self.call(Safety::Once, message, async |channel, request| {
            rpc::basin(channel).delete_stream(request).await
        })
        .await?;
        Ok(())
    }

    /// Like [`delete`](Self::delete), but returns `false` instead of an error if the stream or its basin does not exist.
    /// A repeated call can return `true` until the name is free.
    pub async fn delete_if_exists(&self) -> Result<bool, Error> {
        existed(self.delete().await)
    }

    /// Appends one batch; it is durable when this returns `Ok`.
    ///
    /// For one batch after the other, an [`append_session`](Self::append_session) is faster, and goes on where a
    /// single append has to say that the outcome is unknown. Appends that are on their way together may land in any
    /// order.
    ///
    /// An error whose [`may_have_happened`](Error::may_have_happened) is false promises that nothing was appended.
    /// Others are only followed by another try if [`AppendRetry::IfMatched`] says so and the batch has a
    /// `match_seq_num`. Cancel safety: a dropped call may have appended.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// # let stream = basin.stream("s")?;
    /// let batch = Batch::new([Record::new("body").header("name", "value")])?;
    /// let ack = stream.append(batch.match_seq_num(0)).await?;
    /// assert_eq!(ack.end.seq_num, 1);
    ///
    /// // Somebody has been there already: nothing was appended.
    /// let late = Batch::new(["late"])?.match_seq_num(0);
    /// let error = stream.append(late).await.unwrap_err();
    /// assert!(matches!(error, Error::SeqNumMismatch { next: 1 }));
    /// assert!(!error.may_have_happened());
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    pub async fn append(&self, batch: Batch) -> Result<AppendAck, Error> {
        let repeatable = batch.is_matched() && self.shared.policy.appends == AppendRetry::IfMatched;
        let safety = if repeatable {
            Safety::Idempotent
        } else {
            Safety::Once
        };
        self.append_as(safety, batch).await
    }

    pub(crate) async fn append_as(&self, safety: Safety, batch: Batch) -> Result<AppendAck, Error> {
        let records = batch.records();
        let message = AppendRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
            input: batch.encode(),
        };
        drop(batch);
        let reply = self
            .call(safety, message, async |channel, request| {
                rpc::stream(channel, self.shared.compression)
                    .append(self.with_metadata(request))
                    .await
            })
            .await?;
        AppendAck::checked(present(reply.ack, "ack")?, records)
    }

    /// Fences the stream: from this record on, an append that carries a token must carry this one. An empty token
    /// lifts the fence. The fence is in force when this returns `Ok`.
    ///
    /// Changes nothing for appends that carry no token. Cancel safety and errors as for [`append`](Self::append).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// # let stream = basin.stream("s")?;
    /// let mine = FencingToken::new("writer-2").unwrap();
    /// stream.fence(&mine).await?;
    /// stream.append(Batch::new(["x"])?.fencing_token(&mine)).await?;
    ///
    /// let old = FencingToken::new("writer-1").unwrap();
    /// let error = stream.append(Batch::new(["y"])?.fencing_token(&old)).await.unwrap_err();
    /// assert!(matches!(error, Error::FencingTokenMismatch { .. }));
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    pub async fn fence(&self, token: &FencingToken) -> Result<AppendAck, Error> {
        self.append(fence_batch(token)?).await
    }

    /// The same, but only if `current` is the token in force.
    ///
    /// # Errors
    /// [`Error::FencingTokenMismatch`] if it is not.
    pub async fn fence_if(&self, current: &FencingToken, token: &FencingToken) -> Result<AppendAck, Error> {
        self.append(fence_batch(token)?.fencing_token(current)).await
    }

    /// Gives up the records before `seq_num`. That they may go is durable when this returns `Ok`; when they cannot be
    /// read any more is for the server to choose. A stream is never trimmed beyond the trim itself.
    ///
    /// Cancel safety and errors as for [`append`](Self::append).
    pub async fn trim(&self, seq_num: SeqNum) -> Result<AppendAck, Error> {
        self.append(Batch::one(Record::command(&Command::Trim(seq_num)))?)
            .await
    }

    /// The next sequence number, with the last record's timestamp: every append that was acknowledged before this
    /// was called is behind it. Cancel safe.
    pub async fn check_tail(&self) -> Result<StreamPosition, Error> {
        let message = CheckTailRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
        };
        let reply = self
            .call(Safety::Read, message, async |channel, request| {
                rpc::stream(channel, Compression::None)
                    .check_tail(self.with_config(request))
                    .await
            })
            .await?;
        Ok(present(reply.tail, "tail")?.into())
    }

    /// Reads one batch of what is there, at most 1000 records and 1 MiB; waits only for the first record, only if
    /// asked to, and for less than a minute.
    ///
    /// An empty batch says that no record came. Cancel safe.
    ///
    /// # Errors
    /// [`Error::PastTail`] if the read starts at or beyond the tail and is not to wait there.
    pub async fn read(&self, options: ReadOptions) -> Result<ReadBatch, Error> {
        let request = options.request();
        let limit = self.shared.request_timeout + request.wait.unwrap_or_default().min(SERVER_WAIT_MAX);
        let message = ReadRequest::new(&self.route.basin, &self.route.stream, &request);
        let reply = self
            .call_within(limit, Safety::Read, message, async |channel, request| {
                rpc::stream(channel, self.shared.compression)
                    .read(self.with_metadata(request))
                    .await
            })
            .await?;
        ReadBatch::decode(reply.into_batch_bytes()).map(|batch| options.filter(batch))
    }

    /// Reads batch after batch, across breaks of the connection; see [`ReadSession`]. Asks nobody before the first
    /// batch is taken.
    pub fn read_session(&self, options: ReadOptions) -> ReadSession {
        ReadSession::new(self.clone(), options)
    }

    /// Appends batch after batch, in order, many on their way at once; see [`AppendSession`]. Asks nobody before the
    /// first batch is submitted: a stream that does not exist shows in the first ticket.
    ///
    /// # Errors
    /// [`Error::Invalid`] outside of a Tokio runtime, on which the session lives.
    pub fn append_session(&self, options: AppendSessionOptions) -> Result<AppendSession, Error> {
        AppendSession::new(self.clone(), options)
    }

    /// Appends record after record, in batches that it makes by itself; see [`Producer`].
    ///
    /// # Errors
    /// [`Error::Invalid`] outside of a Tokio runtime, on which the producer lives.
    pub fn producer(&self, options: ProducerOptions) -> Result<Producer, Error> {
        Producer::new(self.clone(), options, None)
    }

    /// A [`producer`](Self::producer) whose records get consecutive sequence numbers from `match_seq_num` on.
    ///
    /// Every batch carries a [`match_seq_num`](Batch::match_seq_num). If the stream's tail is elsewhere, or another writer
    /// appends in between, the producer ends with [`Error::SeqNumMismatch`].
    pub fn producer_at(&self, match_seq_num: SeqNum, options: ProducerOptions) -> Result<Producer, Error> {
        Producer::new(self.clone(), options, Some(match_seq_num))
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn route(&self) -> &Route {
        &self.route
    }

    /// Adds the key and the configuration, for calls with records.
    pub(crate) fn with_metadata<T>(&self, mut request: Request<T>) -> Request<T> {
        if let Some(key) = &self.key {
            request.metadata_mut().insert(KEY, key.clone());
        }
        self.with_config(request)
    }

    fn with_config<T>(&self, mut request: Request<T>) -> Request<T> {
        if let Some(config) = &self.auto_create {
            request
                .metadata_mut()
                .insert_bin(STREAM_CONFIG_KEY, config.clone());
        }
        request
    }

    async fn call<M: Clone, T, F>(
        &self,
        safety: Safety,
        message: M,
        call: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_within(self.shared.request_timeout, safety, message, call)
            .await
    }

    async fn call_within<M: Clone, T, F>(
        &self,
        limit: std::time::Duration,
        safety: Safety,
        message: M,
        call: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.shared
            .call_routed(Some(&self.route), safety, limit, message, call)
            .await
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream")
            .field("basin", &self.route.basin)
            .field("name", &self.route.stream)
            .finish_non_exhaustive()
    }
}

fn fence_batch(token: &FencingToken) -> Result<Batch, Error> {
    Batch::one(Record::command(&Command::Fence(token.clone())))
}
