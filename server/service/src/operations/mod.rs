//! The operations of the S2 API, in domain types.
//!
//! ```text
//!  names ─► resolve ─► stream id and channel ─► owner (asks again if the owner changes)
//!                                                 ├─ append, session   one batch; many in order
//!                                                 └─ read              newest records from the owner,
//!                                                      ├─ stored       older ones from chunks and segments,
//!                                                      └─ fan_out      the next ones together with all followers
//! ```
//!
//! - A dormant stream goes to the same channel for every request, which activates it.
//! - A failure says whether the request may have been applied: see [`millrace_server_base::error::ServiceError`].
//! - `basins`, `streams` and `tokens` change the metadata; they need no channel.

mod append;
mod basins;
mod cascade;
mod convert;
mod cut;
pub(crate) mod fan_out;
mod import;
mod links;
mod locations;
mod owner;
mod quotas;
mod read;
mod resolve;
mod session;
mod stored;
mod streams;
mod tokens;
pub mod types;
pub mod usage;

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, LocationName, StreamName};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_raft::refused::Refused;
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::AppendLimits;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::Limits;
use millrace_server_base::memory::Memory;
use millrace_server_base::space::Space;
use millrace_server_base::traces::{BASIN, Caller, STREAM, Span, Tracer};
use millrace_server_base::usage::Usage;
use millrace_server_channel::admission::Admission;
use millrace_server_channel::chunk_reader::ChunkReader;
use millrace_server_channel::message::Refusal;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::wals::Wals;
use millrace_server_segments::reader::SegmentReader;
use tokio::time::timeout;

use self::fan_out::TailFanOut;
use crate::audit::Audit;

pub(crate) use self::basins::page_limit;
pub use self::fan_out::encoded::Form;
pub use self::import::ImportOf;
pub use self::read::{ReadMemory, ReadSession, Rendering};
pub use self::resolve::Intent;
pub use self::session::{AppendSession, PendingAck, Writer};
pub use millrace_server_channel::writers::SESSION_WINDOW;

/// What a frontend is made with.
pub struct ServiceParts {
    pub env: Env,
    /// Stamps what is kept and let go by age.
    pub clock: CellClock,
    pub meta: Meta,
    pub channels: Channels,
    pub wals: Wals,
    /// Whether channels may move to another node.
    pub in_cluster: bool,
    pub location: LocationName,
    pub chunks: Arc<ChunkReader>,
    pub segments: Arc<SegmentReader>,
    pub appends: AppendLimits,
    pub memory: Memory,
    pub lifecycle: Lifecycle,
    pub tracer: Tracer,
    pub usage: Usage,
    pub limits: Limits,
    pub audit: Audit,
    pub space: Space,
    pub read_links: Option<bool>,
}

/// The service that every protocol calls. There is one for each node.
pub struct Frontend {
    env: Env,
    /// The clock for timestamps that decide when records are deleted by age.
    clock: CellClock,
    meta: Meta,
    channels: Channels,
    wals: Wals,
    in_cluster: bool,
    /// Where all basins are.
    location: LocationName,
    chunks: Arc<ChunkReader>,
    segments: Arc<SegmentReader>,
    /// Shared reads at the tails of streams.
    followed: TailFanOut,
    admission: Admission,
    memory: Memory,
    lifecycle: Lifecycle,
    tracer: Tracer,
    usage: Usage,
    limits: Limits,
    audit: Audit,
    space: Space,
    read_links: Option<bool>,
}

impl Frontend {
    pub fn new(parts: ServiceParts) -> Self {
        let ServiceParts {
            env,
            clock,
            meta,
            channels,
            wals,
            in_cluster,
            location,
            chunks,
            segments,
            appends,
            memory,
            lifecycle,
            tracer,
            usage,
            limits,
            audit,
            space,
            read_links,
        } = parts;
        Self {
            env,
            clock,
            meta,
            channels,
            wals,
            in_cluster,
            location,
            chunks,
            segments,
            followed: TailFanOut::new(lifecycle.clone()),
            admission: Admission::new(appends.bytes_in_flight, appends.timeout),
            memory,
            lifecycle,
            tracer,
            usage,
            limits,
            audit,
            space,
            read_links,
        }
    }

    /// Notes what callers do.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// What clients may use.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The memory that clients can make this node hold.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// The span that a request was made in, if anybody wants to know.
    pub fn caller(&self, headers: &HeaderMap) -> Option<Caller> {
        self.tracer.is_on().then(|| Caller::of(headers)).flatten()
    }

    /// Begins the span of a request, if it is to be traced.
    pub fn trace(
        &self,
        name: &'static str,
        caller: Option<Caller>,
        (basin, stream): (&BasinName, &StreamName),
    ) -> Option<Box<Span>> {
        let mut span = self.tracer.begin(name, caller)?;
        span.say(BASIN, basin.to_string());
        span.say(STREAM, stream.to_string());
        Some(span)
    }

    /// How the node is.
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    /// Whether the node can serve.
    pub fn ready(&self) -> bool {
        self.lifecycle.is_ready()
    }

    /// Whether a graceful stop has begun: new requests are refused with `server_draining`.
    pub fn draining(&self) -> bool {
        self.lifecycle.is_draining()
    }

    /// Resolves when draining begins. Cancel safe.
    pub async fn drained(&self) {
        self.lifecycle.drained().await;
    }

    /// Refuses new requests while the node stops.
    fn admit(&self) -> Result<(), ServiceError> {
        if self.lifecycle.is_draining() {
            Err(ServiceError::new(
                ErrorCode::ServerDraining,
                "this node is stopping",
            ))
        } else {
            Ok(())
        }
    }

    /// Waits until this node's metadata have everything that was committed before the call.
    async fn linearize(&self) -> Result<(), ServiceError> {
        const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
        // Boxed, because most requests do not get here and it would make their futures larger.
        match Box::pin(timeout(METADATA_TIMEOUT, self.meta.linearize())).await {
            Ok(result) => result.map(|_index| ()).map_err(|error| read_error(&error)),
            Err(_) => Err(ServiceError::new(
                ErrorCode::Unavailable,
                "timed out waiting for the metadata group; retry",
            )),
        }
    }
}

/// The error of a failed metadata read. It never leaves a doubt, because a read changes nothing.
fn read_error(error: &MetaError) -> ServiceError {
    match error {
        MetaError::Store(_) => ServiceError::new(ErrorCode::Storage, error.to_string()),
        _ => ServiceError::new(ErrorCode::Unavailable, error.to_string()),
    }
}

/// The error of a failed metadata change.
fn change_error(error: &MetaError) -> ServiceError {
    let code = match error {
        MetaError::Refused(Refused::Importing) => return ServiceError::importing(),
        MetaError::Refused(Refused::TailMismatch { next }) => {
            return ServiceError::SeqNumMismatch { next: *next };
        }
        MetaError::Refused(refused) => refused.code(),
        error if error.may_have_happened() => ErrorCode::Other,
        MetaError::Store(_) => ErrorCode::Storage,
        _ => ErrorCode::HotServer,
    };
    ServiceError::new(code, error.to_string())
}

/// The error for a client whose request a channel refused.
fn refusal_error(refusal: Refusal) -> ServiceError {
    let message = refusal.to_string();
    let code = match refusal {
        Refusal::FencingTokenMismatch { actual } => return ServiceError::FencingTokenMismatch { actual },
        Refusal::SeqNumMismatch { next } => return ServiceError::SeqNumMismatch { next },
        Refusal::WriterUnknown => return ServiceError::WriterUnknown,
        Refusal::NotHere { .. }
        | Refusal::Moving { .. }
        | Refusal::Stopped
        | Refusal::Unreachable
        | Refusal::SessionEnded
        | Refusal::Full
        | Refusal::DiskFull
        | Refusal::Metadata(_) => ErrorCode::HotServer,
        Refusal::NoLease => ErrorCode::Unavailable,
        Refusal::Deleting => ErrorCode::StreamDeletionPending,
        Refusal::NotFound => ErrorCode::StreamNotFound,
        Refusal::Invalid(_) => ErrorCode::Invalid,
        Refusal::Unknown => ErrorCode::Other,
    };
    ServiceError::new(code, message)
}
