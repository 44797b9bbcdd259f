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

pub mod account;
mod append;
mod basins;
mod cascade;
mod convert;
mod cut;
mod deleter;
pub mod durable;
mod expiry;
mod export;
pub(crate) mod fan_out;
mod flushes;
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
mod summary;
mod tokens;
pub mod types;
pub mod usage;
pub mod watches;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use millrace_api::access::Operation;
use millrace_api::durable::Reason;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, LocationName, StreamName};
use millrace_metadata::command::Proposal;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::{Feature, Version};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::AppendLimits;
use millrace_server_base::deletions::Deletions;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::Limits;
use millrace_server_base::memory::Memory;
use millrace_server_base::space::Space;
use millrace_server_base::traces::{BASIN, STREAM, Span, TraceParent, Tracer};
use millrace_server_base::ttl::Ttls;
use millrace_server_base::usage::Usage;
use millrace_server_channel::admission::Admission;
use millrace_server_channel::chunk_reader::ChunkReader;
use millrace_server_channel::message::Refusal;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::wals::Wals;
use millrace_server_segments::reader::SegmentReader;
use parking_lot::Mutex;
use tokio::time::timeout;

use self::fan_out::TailFanOut;
use crate::audit::{Audit, Subject};
use crate::clusters::Clusters;
use crate::context::RequestContext;

pub(crate) use self::basins::page_limit;
pub(crate) use self::expiry::RequestHolds;
pub use self::fan_out::encoded::{Form, SharedBatch};
pub use self::import::ImportOf;
pub use self::read::{ReadMemory, ReadSession, Rendering};
pub(crate) use self::resolve::{Intent, Lookup};
pub use self::session::{AppendSession, PendingAck, SessionInput, Writer};
pub use millrace_server_channel::writers::SESSION_WINDOW;

/// What a frontend is made with.
pub struct ServiceParts {
    pub env: Env,
    /// Stamps what is kept and let go by age.
    pub clock: CellClock,
    pub ttls: Ttls,
    pub meta: Meta,
    pub channels: Channels,
    pub wals: Wals,
    /// Whether channels may move to another node.
    pub in_cluster: bool,
    pub location: LocationName,
    pub clusters: Arc<Clusters>,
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
    parts: ServiceParts,
    /// Shared reads at the tails of streams.
    followed: TailFanOut,
    admission: Admission,
    /// The cluster version is at least this, since it never decreases.
    seen_version: AtomicU32,
    deadline_locks: Mutex<expiry::DeadlineLocks>,
    pub deletions: Deletions,
    pub watch_stats: watches::WatchStats,
    idle_writers: durable::IdleWriters,
    early_flushes: Mutex<flushes::EarlyFlushes>,
}

impl Deref for Frontend {
    type Target = ServiceParts;

    fn deref(&self) -> &ServiceParts {
        &self.parts
    }
}

impl Frontend {
    pub fn new(parts: ServiceParts) -> Self {
        Self {
            seen_version: AtomicU32::new(0),
            deadline_locks: Default::default(),
            watch_stats: Default::default(),
            deletions: Deletions::default(),
            idle_writers: Default::default(),
            early_flushes: Mutex::default(),
            followed: TailFanOut::new(parts.lifecycle.clone()),
            admission: Admission::new(parts.appends.bytes_in_flight, parts.appends.timeout),
            parts,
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

    /// Begins the span of a request, if it is to be traced.
    fn trace(
        &self,
        name: &'static str,
        parent: Option<TraceParent>,
        (basin, stream): (&BasinName, &StreamName),
    ) -> Option<Box<Span>> {
        let mut span = self.tracer.begin(name, parent)?;
        span.say(BASIN, basin.to_string());
        span.say(STREAM, stream.to_string());
        Some(span)
    }

    /// How the node is.
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    /// Whether a graceful stop has begun: new requests are refused with `server_draining`.
    pub fn draining(&self) -> bool {
        self.lifecycle.is_draining()
    }

    /// Resolves when draining begins. Cancel safe.
    pub async fn drained(&self) {
        self.lifecycle.drained().await;
    }

    /// Proposes a command, and records what it changed in the audit log.
    async fn propose<P, C>(
        &self,
        ctx: &RequestContext,
        command: P,
        changed: impl FnOnce(&P::Reply) -> C + Send + 'static,
    ) -> Result<P::Reply, MetaError>
    where
        P: Proposal<Reply: Send + 'static> + Send + 'static,
        C: IntoIterator<Item = (Operation, Subject)> + 'static,
    {
        ctx.revocation.submitting();
        self.audit.propose(ctx, &self.meta, command, changed).await
    }

    /// Whether the cluster's version has the feature.
    async fn has_feature(&self, feature: Feature) -> Result<bool, ServiceError> {
        let version = || {
            let read = self.meta.version().map_err(|error| read_error(&error));
            read.inspect(|version| self.seen_version.store(version.0, Ordering::Relaxed))
        };
        if Version(self.seen_version.load(Ordering::Relaxed)).has(feature) || version()?.has(feature) {
            return Ok(true);
        }
        // It may have been raised a moment ago.
        self.linearize().await?;
        Ok(version()?.has(feature))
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
        MetaError::Refused(Refused::Importing) => return ServiceError::Importing,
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
        Refusal::Declined(it) if it.reason == Reason::Closed => return ServiceError::StreamClosed,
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
        Refusal::Invalid(_) | Refusal::Declined(_) => ErrorCode::Invalid,
        Refusal::Unknown => ErrorCode::Other,
    };
    ServiceError::new(code, message)
}
