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

mod account_usage;
mod append;
mod append_by_id;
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

use std::ops::Deref;
use std::sync::Arc;

use millrace_api::durable::Reason;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, LocationName, StreamName};
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::compression_budget::CompressionBudget;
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

use self::fan_out::TailFanOut;
use crate::account::Accounts;
use crate::audit::Audit;
use crate::clusters::Clusters;
use crate::context::RequestContext;
use crate::metadata::{Metadata, change_error, read_error};
use crate::queue_inbox::QueueInbox;

pub(crate) use self::basins::{page_limit, request_key};
pub(crate) use self::convert::provisioned_stream;
pub use self::fan_out::encoded::{Form, SharedBatch};
pub use self::import::ImportOf;
pub(crate) use self::read::is_after_loss;
pub use self::read::{ReadMemory, ReadSession, Rendering};
pub(crate) use self::resolve::{Intent, Lookup};
pub use self::session::{AppendSession, PendingAck, SessionInput, Writer};
pub(crate) use self::streams::stream_not_found;
pub(crate) use self::summary::ask_view;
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
    pub(crate) metadata: Metadata,
    pub accounts: Accounts,
    pub(crate) queue_inbox: Arc<QueueInbox>,
    deadline_locks: Mutex<expiry::DeadlineLocks>,
    pub deletions: Deletions,
    pub compression_budget: CompressionBudget,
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
        let metadata = Metadata::new(parts.meta.clone(), parts.audit.clone());
        Self {
            accounts: Accounts {
                metadata: metadata.clone(),
                clusters: parts.clusters.clone(),
                env: parts.env.clone(),
                limits: parts.limits.clone(),
                lifecycle: parts.lifecycle.clone(),
                location: parts.location.clone(),
                passed_on: Default::default(),
            },
            metadata,
            queue_inbox: Arc::default(),
            compression_budget: CompressionBudget::default(),
            deadline_locks: Default::default(),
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

    /// Whether a graceful stop has begun.
    pub fn draining(&self) -> bool {
        self.lifecycle.is_draining()
    }

    /// Resolves when draining begins. Cancel safe.
    pub async fn drained(&self) {
        self.lifecycle.drained().await;
    }

    /// Resolves when this request must stop waiting for new records. Cancel safe.
    pub(crate) async fn wait_ended(&self, ctx: &RequestContext) {
        if !ctx.must_not_wait {
            self.session_ended(ctx).await;
        }
    }

    /// Resolves when draining begins, or when the start of the node that has passed the request on is over. Cancel safe.
    pub(crate) async fn session_ended(&self, ctx: &RequestContext) {
        match ctx.connection.as_ref().and_then(|it| it.proxy_ends()) {
            None => self.lifecycle.drained().await,
            // Boxed, so that other sessions have no room for it.
            Some(ends) => {
                Box::pin(futures::future::select(
                    ends.ending(),
                    Box::pin(self.lifecycle.drained()),
                ))
                .await;
            }
        }
    }

    /// Refuses a request once a stopping node has no time left for it.
    pub(crate) fn admit(&self) -> Result<(), ServiceError> {
        if self.lifecycle.is_refusing() {
            Err(ServiceError::draining())
        } else {
            Ok(())
        }
    }
}

/// The error for a client whose request a channel refused.
fn refusal_error(refusal: Refusal) -> ServiceError {
    let message = refusal.to_string();
    let code = match refusal {
        Refusal::FencingTokenMismatch { actual } => return ServiceError::FencingTokenMismatch { actual },
        Refusal::SeqNumMismatch { next } => return ServiceError::SeqNumMismatch { next },
        Refusal::WriterUnknown => return ServiceError::WriterUnknown,
        Refusal::WrongKey => return crate::cipher::bad_key(message),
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
