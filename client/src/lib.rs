//! The Rust client for Millrace, a store of durable streams.
//!
//! A [`Client`] connects to a node or cluster over gRPC. A [`Basin`] is a namespace for streams, and a [`Stream`] is an
//! ordered sequence of records. The client needs a Tokio runtime with time and I/O enabled.
//!
//! Start a node with `millrace dev`, then append two records and read them back:
//!
//! ```no_run
//! # async fn run() -> Result<(), millrace_client::Error> {
//! use futures::StreamExt;
//! use millrace_client::{BasinConfig, Batch, Client, ReadOptions, StreamConfig};
//!
//! let client = Client::builder().endpoints(["http://localhost:8080"]).build()?;
//! let basin = client.basin("my-basin")?;
//! basin.create_if_missing(BasinConfig::default()).await?;
//! let stream = basin.stream("orders/eu")?;
//! stream.create_if_missing(StreamConfig::default()).await?;
//!
//! let ack = stream.append(Batch::new(["first", "second"])?).await?;
//! let mut batches = stream.read_session(ReadOptions::from_seq_num(ack.start.seq_num).count(2));
//! while let Some(batch) = batches.next().await {
//!     for record in batch? {
//!         println!("{} {:?}", record.seq_num, record.body);
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Common tasks
//!
//! | Task | API |
//! |---|---|
//! | Append one batch | [`Stream::append`] |
//! | Append many batches in order, without duplicates | [`AppendSession`] |
//! | Append single records, batched automatically | [`Producer`] |
//! | Coordinate writers | [`Batch::match_seq_num`], [`Stream::fence`] |
//! | Read one batch | [`Stream::read`] |
//! | Read or follow a whole stream | [`ReadSession`] |
//! | Handle new records with a pool of workers | [`Queue::work`] |
//! | Learn which streams have new records | [`Stream::create_watch`], [`Stream::follow_watch`] |
//! | Let records expire | [`StreamConfig::retention`], [`Stream::trim`] |
//! | Control access | [`tokens`], [`Stream::read_link`], [`Stream::with_encryption_key`] |
//!
//! # Errors and retries
//!
//! An append is durable once it is acknowledged. Every [`Error`] says whether the request is
//! [retryable](Error::retryable) and whether it [may have been applied](Error::may_have_happened). The client retries
//! automatically when that is safe, according to its [`RetryPolicy`]. Names such as `stream_not_found` on these pages
//! are values of [`Error::code`].
//!
//! Any node serves any request. Given several [endpoints](ClientBuilder::endpoints), the client temporarily avoids one
//! that fails, and sends a stream's requests to the node that owns it.
//!
//! # Cancellation and memory
//!
//! Dropping a future stops the wait, but a request that was already sent may still be applied. Reads and lists are
//! cancel safe. A session's memory is limited by its options and the flow-control [`Windows`], even if the server stalls.
//!
//! # Testing
//!
//! `millrace_server::testing::TestServer` starts a private node for a test. See `docs/guides/testing.md#rust` in the
//! repository.
//!
//! # Older servers
//!
//! Some methods need a minimum cluster version. A cluster keeps its previous version until an upgrade is finalized, and
//! `millrace cluster upgrade` shows the current one.
//!
//! # Cargo features
//!
//! `trace-context`, enabled by default, sends the W3C trace context of the current `tracing` span with each request.
//! An append session uses the span in which it was created.

#![deny(missing_docs)]

mod append;
mod basin;
mod builder;
mod call;
mod class;
mod client;
mod close;
mod credentials;
mod edge;
mod endpoints;
mod environment;
mod error;
mod info;
mod link;
mod list;
mod locations;
mod pace;
mod queue;
mod read;
mod record;
mod retry;
mod rpc;
mod stream;
pub mod tokens;
mod trace;
mod transport;
pub mod usage;
mod watch;

pub use millrace_api::command::Command;
pub use millrace_api::config::{
    BasinConfig, BasinReconfiguration, Cipher, Patch, RetentionPolicy, StorageClass, StreamConfig,
    StreamReconfiguration, TimestampingMode,
};
pub use millrace_api::name::FencingToken;
pub use millrace_api::position::{SeqNum, StreamPosition, Timestamp};
pub use millrace_api::record::{Header, SequencedRecord};
pub use millrace_api::s2s::Compression;
pub use tonic::transport::Uri;

pub use self::append::{
    AppendAck, AppendSession, AppendSessionOptions, Permit, Producer, ProducerOptions, RecordAck,
    RecordTicket, Ticket,
};
pub use self::basin::Basin;
pub use self::builder::{ClientBuilder, Tls};
pub use self::client::Client;
pub use self::error::{Error, ServerError};
pub use self::info::{BasinInfo, Outcome, StreamInfo};
pub use self::link::ReadLink;
pub use self::list::{ListOptions, Page};
pub use self::locations::Location;
#[doc(hidden)]
pub use self::queue::worker;
pub use self::queue::{
    ClaimOptions, Job, Queue, QueueConfig, QueuePage, QueuedStream, StreamState, WorkOptions,
};
pub use self::read::{ReadBatch, ReadOptions, ReadSession};
pub use self::record::{Batch, Record};
pub use self::retry::{AppendRetry, RetryPolicy};
pub use self::stream::Stream;
pub use self::transport::{Io, Windows};
pub use self::watch::{WatchUpdate, WatchedStream};
