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
pub(crate) const SERVER_WAIT_MAX: Duration = Duration::from_secs(60);

/// A handle to a stream, which is a durable, ordered sequence of records. Created by
/// [`Basin::stream`](crate::Basin::stream), and cheap to clone.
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

    /// Sets the encryption key for this handle's appends and reads.
    ///
    /// A stream is encrypted if its basin had a [`stream_cipher`](crate::BasinConfig::stream_cipher) when the stream
    /// was created. Appends to other streams are refused, and so are appends with another key than the stream's
    /// first. The server encrypts and decrypts the records but does not store the key, so **losing the key loses the
    /// records**.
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

    /// Sets the configuration to use if an append or read through this handle creates the stream.
    ///
    /// That happens only in a basin with `create_stream_on_append` or `create_stream_on_read`. Unset fields come from
    /// the basin's defaults, and an existing stream is not changed. With this handle, [`check_tail`](Self::check_tail)
    /// also needs the `read` permission.
    ///
    /// A server that is too old for this option refuses appends, reads and tail checks with `not_implemented`.
    pub fn with_auto_create_config(self, config: StreamConfig) -> Self {
        let encoded = grpc::StreamConfig::from(config).encode_to_vec();
        Self {
            auto_create: Some(MetadataValue::from_bytes(&encoded)),
            ..self
        }
    }

    /// Returns the name of the stream's basin.
    pub fn basin(&self) -> &str {
        &self.route.basin
    }

    /// Returns the stream's name.
    pub fn name(&self) -> &str {
        &self.route.stream
    }

    /// Creates the stream.
    ///
    /// The request carries a random idempotency token, so it is retried automatically. To retry after a cancellation or
    /// a restart of your program, use [`create_with_token`](Self::create_with_token).
    ///
    /// # Errors
    /// `resource_already_exists` if the stream exists, `stream_deletion_pending` while it is being deleted, or
    /// `basin_not_found`.
    pub async fn create(&self, config: StreamConfig) -> Result<StreamInfo, Error> {
        self.create_as(config, request_token(&self.shared), None, None)
            .await
    }

    /// Like [`create`](Self::create), with your own idempotency token of up to 36 bytes. Repeating the call with the
    /// same token and configuration succeeds, even from another client.
    pub async fn create_with_token(&self, config: StreamConfig, token: &str) -> Result<StreamInfo, Error> {
        let token = RequestToken::new(token).map_err(|error| Error::invalid(error.to_string()))?;
        self.create_as(config, token.to_string(), None, None).await
    }

    pub(crate) async fn create_as(
        &self,
        config: StreamConfig,
        token: String,
        watch: Option<grpc::Watch>,
        queue: Option<grpc::Queue>,
    ) -> Result<StreamInfo, Error> {
        let message = CreateStreamRequest {
            basin: self.route.basin.to_string(),
            stream: self.route.stream.to_string(),
            config: Some(config.into()),
            request_token: Some(token),
            watch,
            queue,
        };
        let reply = self
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::basin(channel).create_stream(request).await
            })
            .await?;
        present(reply.stream, "stream")?.try_into()
    }

    /// Creates the stream and returns `true`, or leaves an existing stream unchanged and returns `false`.
    pub async fn create_if_missing(&self, config: StreamConfig) -> Result<bool, Error> {
        was_missing(self.create(config).await)
    }

    /// Creates the stream, or replaces its configuration. To keep an existing configuration, use
    /// [`create_if_missing`](Self::create_if_missing).
    ///
    /// Unset fields take the basin's defaults, but never shorten the retention of a stream that has been used, and
    /// never enable or shorten delete-on-empty. The call is idempotent.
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

    /// Returns the stream's configuration.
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

    /// Changes the given fields and returns the resulting configuration. The call is idempotent.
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
            max_attempts: None,
        };
        let reply = self
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::basin(channel).reconfigure_stream(request).await
            })
            .await?;
        present(reply.config, "config")
    }

    /// Deletes the stream. It becomes inaccessible immediately, but the name can be reused only after a background
    /// cleanup.
    ///
    /// The request is not retried if its outcome is unknown, because a retry could delete a new stream of the same
    /// name.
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

    /// Appends one batch, which is durable when this returns `Ok`.
    ///
    /// Concurrent calls may be applied in any order, and a canceled call may still be applied. For many batches, use an
    /// [`append_session`](Self::append_session), which is faster, keeps their order and retries without duplicates.
    ///
    /// # Errors
    /// If [`Error::may_have_happened`] is false, nothing was appended. Otherwise a retry could duplicate the batch, so
    /// the client retries only under [`AppendRetry::IfMatched`].
    ///
    /// # Example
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

    /// Sets the stream's fencing token, so that later appends with a different token fail. An empty token removes the
    /// fence. **Appends without a token are still accepted.**
    ///
    /// This appends a command record, with the same errors and cancellation behavior as [`append`](Self::append).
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

    /// Like [`fence`](Self::fence), but only if `current` is the stream's fencing token.
    ///
    /// # Errors
    /// [`Error::FencingTokenMismatch`] if it is not.
    pub async fn fence_if(&self, current: &FencingToken, token: &FencingToken) -> Result<AppendAck, Error> {
        self.append(fence_batch(token)?.fencing_token(current)).await
    }

    /// Marks the records before `seq_num` for deletion. The trim is durable on `Ok`, but the records may stay readable
    /// for a while. Records appended after the trim are never affected.
    ///
    /// This appends a command record, with the same errors and cancellation behavior as [`append`](Self::append).
    pub async fn trim(&self, seq_num: SeqNum) -> Result<AppendAck, Error> {
        self.append(Batch::one(Record::command(&Command::Trim(seq_num)))?)
            .await
    }

    /// Returns the tail: the next sequence number and the last record's timestamp. It reflects every append
    /// acknowledged before this call.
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

    /// Reads one batch of up to 1,000 records and 1 MiB. Cancel safe.
    ///
    /// With [`ReadOptions::wait`], a read at the tail waits for the first record, for at most 55 seconds, and returns
    /// an empty batch if none arrives.
    ///
    /// # Errors
    /// [`Error::PastTail`] if the read starts at the tail without a wait, or beyond the tail.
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

    /// Creates a [`ReadSession`], which reads any number of batches and can follow the stream. It connects when it is
    /// first polled.
    pub fn read_session(&self, options: ReadOptions) -> ReadSession {
        ReadSession::new(self.clone(), options)
    }

    /// Creates an [`AppendSession`], which appends batches in order. It connects when the first batch is submitted, so
    /// the first ticket reports errors such as a missing stream.
    ///
    /// # Errors
    /// [`Error::Invalid`] if called outside a Tokio runtime.
    pub fn append_session(&self, options: AppendSessionOptions) -> Result<AppendSession, Error> {
        AppendSession::new(self.clone(), options)
    }

    /// Creates a [`Producer`], which collects single records into batches.
    ///
    /// # Errors
    /// [`Error::Invalid`] if called outside a Tokio runtime.
    pub fn producer(&self, options: ProducerOptions) -> Result<Producer, Error> {
        Producer::new(self.clone(), options, None)
    }

    /// Like [`producer`](Self::producer), but requires consecutive sequence numbers that start at `match_seq_num`.
    ///
    /// If the stream's tail differs, or another writer appends in between, the producer fails with
    /// [`Error::SeqNumMismatch`].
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

    pub(crate) async fn call<M: Clone, T, F>(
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

    pub(crate) async fn call_within<M: Clone, T, F>(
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
