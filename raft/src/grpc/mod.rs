//! The transport between members: gRPC, with TLS if configured.
//!
//! ```text
//!  GrpcTransport ─► Channel ─► Connect ═══► accepted connections ─► TLS ─► Guard ─► services of the group and the node
//! ```
//!
//! - **Members.** Every call names its cluster, its sender and the sender's data directory. The guard refuses members
//!   of other clusters before anything else is looked at, and logs that once. With [`Tls`], both sides show a
//!   certificate of the cluster's authority.
//! - **Operators.** An operator's call names the cluster and says that an operator sends it. It reaches only the
//!   services whose names begin with `millrace.admin.v1.`. With TLS it needs a certificate, as nodes do.
//! - **Connections.** The caller provides them: a [`Connect`] for outgoing ones, a stream for accepted ones. All calls
//!   to a peer share one connection. Each snapshot has its own, and fails if nothing moves. Failed attempts to connect
//!   are repeated after a growing pause.
//! - **Outcome.** The transport knows whether a request was sent. That decides whether a command may be proposed again.
//!
//! [`serve`] belongs on the member's [`crate::group::GroupRuntime`], so that the load of requests cannot starve
//! heartbeats.

mod channel;
mod connect;
mod failures;
mod guard;
mod headers;
mod operator;
mod remote;
mod room;
mod server;
mod signer;
mod tls;
mod transport;

pub use self::channel::{Channel, Lost};
pub use self::connect::{Connect, Io};
pub use self::operator::OperatorTransport;
pub use self::remote::Remote;
pub use self::server::{CONNECTIONS_MAX, serve, service};
pub use self::tls::{Tls, TlsError, server_name};
pub use self::transport::GrpcTransport;

/// Encoded bytes of one message: twice the largest command. Batches of entries and of proposals have the size of one
/// such command at most, pieces of a snapshot are far smaller.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Unread bytes of one call, in each direction.
pub const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Much larger than what peers use, because h2 derives another limit from it: it closes a connection whose unread DATA
/// frames, at up to 256 bytes each, exceed half of this window. The two links of a peer can each fill their stream window
/// with frames of 16 bytes on average without reaching that.
const CONNECTION_WINDOW_BYTES: u32 = 2 * (2 * (STREAM_WINDOW_BYTES / 16) * 256);
