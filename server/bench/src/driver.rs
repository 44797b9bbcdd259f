//! What the bench needs from an endpoint, for every protocol. The workloads know nothing else of it.

use async_trait::async_trait;
use bytes::Bytes;
use millrace_api::config::{Cipher, StorageClass};
use millrace_api::record::SequencedRecord;
use url::Url;

use super::batch::EncodedBatch;

/// Why an endpoint failed. Nothing is retried: an endpoint that breaks a session has failed the measurement.
#[derive(Debug, thiserror::Error)]
pub enum DriveError {
    #[error("failed to connect to {endpoint}: {reason}")]
    Connect { endpoint: String, reason: String },
    #[error("connection lost: {0}")]
    Broken(String),
    #[error("the endpoint returned {status}: {body}")]
    Refused { status: u16, body: String },
    #[error("protocol violation by the endpoint: {0}")]
    Protocol(String),
    /// Has no `source`, which would only repeat the message.
    #[error("{0}")]
    Client(millrace_client::Error),
}

impl From<millrace_client::Error> for DriveError {
    fn from(error: millrace_client::Error) -> Self {
        Self::Client(error)
    }
}

impl DriveError {
    /// Whether the connection failed, instead of the endpoint answering.
    pub fn is_connection_failure(&self) -> bool {
        use millrace_client::Error::{Broken, Unknown, Unreachable};
        match self {
            Self::Connect { .. } | Self::Broken(_) => true,
            Self::Client(Unknown(cause)) => matches!(**cause, Broken(_) | Unreachable(_)),
            Self::Client(error) => matches!(error, Broken(_) | Unreachable(_)),
            Self::Refused { .. } | Self::Protocol(_) => false,
        }
    }

    /// Whether the endpoint said that what was asked for does not exist.
    pub fn is_not_found(&self) -> bool {
        match self {
            Self::Refused { status, .. } => *status == 404,
            Self::Client(error) => error.code().is_some_and(|code| code.ends_with("_not_found")),
            _ => false,
        }
    }
}

/// The key of encrypted streams.
pub const KEY: [u8; 32] = [0; 32];

/// The address of an endpoint, and the credentials for it.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// Of basins; of streams too, with the basin in a header, unless `basin_url` is given.
    pub url: Url,
    /// Of streams. With `{basin}` in its host no header is sent.
    pub basin_url: Option<String>,
    /// Sent as a bearer token.
    pub token: Option<String>,
    /// Of new basins. Sessions have [`KEY`] with it.
    pub cipher: Option<Cipher>,
    /// Accept any certificate.
    pub insecure: bool,
}

/// A basin and a stream in it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StreamRef {
    pub basin: String,
    pub stream: String,
}

/// Sequence numbers that one batch got: `start..end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    pub start: u64,
    /// Exclusive.
    pub end: u64,
}

/// The connections for a session. Writers and readers never share one, so that their flow control stays apart. Sessions
/// of one kind take turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionKind {
    Writer(usize),
    Reader(usize),
}

/// An endpoint with its connections.
#[async_trait]
pub trait Driver: Send + Sync {
    /// Whether the basin exists.
    async fn has_basin(&self, basin: &str) -> Result<bool, DriveError>;
    async fn create_basin(&self, basin: &str) -> Result<(), DriveError>;
    /// Deletes the basin and its streams; may return before they are gone.
    async fn delete_basin(&self, basin: &str) -> Result<(), DriveError>;
    async fn create_stream(&self, stream: &StreamRef, class: StorageClass) -> Result<(), DriveError>;
    async fn delete_stream(&self, stream: &StreamRef) -> Result<(), DriveError>;
    /// Sequence number that the next record will get.
    async fn tail(&self, stream: &StreamRef) -> Result<u64, DriveError>;
    /// Opens an append session. What refuses it may be told by the first [`Acks::next`] only.
    async fn append_session(
        &self,
        stream: &StreamRef,
        lane: SessionKind,
    ) -> Result<(Box<dyn Inputs>, Box<dyn Acks>), DriveError>;
    /// Reads from the first record on, `until` exclusive; without it follows the stream for ever.
    async fn read_session(
        &self,
        stream: &StreamRef,
        until: Option<u64>,
        lane: SessionKind,
    ) -> Result<Box<dyn Batches>, DriveError>;
}

/// The sending side of an append session. Dropping it tells the endpoint that nothing more comes.
#[async_trait]
pub trait Inputs: Send {
    /// Hands a batch over; waits while the connection takes no more. `Ok` says nothing about the endpoint having
    /// it. Where the session has ended, the reason is with its [`Acks`] and this may be `Ok`.
    async fn send(&mut self, batch: &EncodedBatch) -> Result<(), DriveError>;
}

/// The acknowledgements of an append session, one per batch, in order.
#[async_trait]
pub trait Acks: Send {
    /// `None` after the last one. Cancel safe.
    async fn next(&mut self) -> Result<Option<Ack>, DriveError>;
}

/// What a read session delivers.
#[async_trait]
pub trait Batches: Send {
    /// The next batch, which may be a heartbeat without records; `None` after the last one. Cancel safe.
    async fn next(&mut self) -> Result<Option<Delivery>, DriveError>;
}

/// A delivered batch, in the form that its protocol's client has it in.
#[derive(Debug, Clone)]
pub enum Delivery {
    /// A protobuf `ReadBatch`.
    Encoded(Bytes),
    Records(Vec<SequencedRecord>),
}
