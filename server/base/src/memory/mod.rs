//! The memory that clients can make a node hold: [budgets](Budget), of which each [`Client`] gets a share.
//!
//! ```text
//!  connection ─► unread ─► requests ─► service ─► responses ─► connection
//! ```
//!
//! They are separate because input only moves to the right: what fills one budget never waits for the same one.

mod budget;
mod buffers;
mod held;

use std::net::IpAddr;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, Uri};

pub use self::budget::{Account, Budget, Lease};
pub use self::buffers::Buffers;
pub use self::held::Held;
use crate::error::ServiceError;
use crate::metrics::{Registry, Samples};

const MIB: usize = 1024 * 1024;
/// The state of a read that waits at the tail over HTTP/2, which is about that of a session.
const OPEN_REQUEST_BYTES: usize = 12 * 1024;
/// How long a request body waits for memory. Less than the time after which a stalled upload is cut: on a shared HTTP/2
/// connection, the bodies that wait may be what stalls the others.
const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// How long a unary read waits for memory. It is freed at the speed of the client's link.
const RESPONSE_WAIT: Duration = Duration::from_secs(30);

/// The bytes of each budget. The largest single reservation is about 13 MiB, and needs a budget four times as large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    pub unread: usize,
    pub requests: usize,
    pub responses: usize,
    /// See [`Memory::fetch`].
    pub fetch: usize,
    /// See [`Memory::open`]. `None` without a memory limit.
    pub open: Option<usize>,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            unread: 256 * MIB,
            requests: 384 * MIB,
            responses: 256 * MIB,
            fetch: 0,
            open: None,
        }
    }
}

/// The budgets of one node. Clones share them.
#[derive(Clone)]
pub struct Memory {
    /// HTTP/2 input that its handler has not consumed.
    pub unread: Budget,
    /// Request bodies and session inputs, while they arrive and until they are handed on.
    pub requests: Budget,
    /// Responses, until they are written to the socket.
    pub responses: Budget,
    /// Bytes of `responses` that a read reserves before it fetches from a store. This bounds the reads that hold pages.
    /// 0 on a node without a memory limit.
    pub fetch: usize,
    open: Option<Budget>,
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(Sizes::default())
    }
}

impl Memory {
    pub fn new(sizes: Sizes) -> Self {
        Self {
            unread: Budget::new("unread", sizes.unread, REQUEST_WAIT),
            requests: Budget::new("requests", sizes.requests, REQUEST_WAIT),
            // Reads that reserve their fetches can keep the budget full.
            responses: Budget::new("responses", sizes.responses, RESPONSE_WAIT)
                .keeping_turns(sizes.fetch > 0),
            fetch: sizes.fetch,
            open: sizes
                .open
                .map(|size| Budget::new("open_requests", size, Duration::ZERO)),
        }
    }

    /// Counts the state of a request or session for as long as it is open, or refuses it at once.
    pub fn open(&self, client: Client, head: &Parts) -> Result<Option<Held>, ServiceError> {
        let lease = |budget: &Budget| {
            let bytes = OPEN_REQUEST_BYTES + extra_head_bytes(&head.uri, &head.headers);
            budget.of(client).lease_now(bytes).map(Held::new)
        };
        self.open.as_ref().map(lease).transpose()
    }

    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "Bytes of memory held for clients: unread HTTP/2 input, request bodies, unsent responses and open requests";
        metrics.gauges("client_memory_bytes", help, |memory| {
            memory.samples(|budget| budget.used() as u64)
        });
        let help = "Size of each budget of memory for clients, in bytes";
        metrics.gauges("client_memory_limit_bytes", help, |memory| {
            memory.samples(|budget| budget.size() as u64)
        });
        let help =
            "Requests refused with hot_server because a memory budget, or the client's share of it, was full";
        metrics.counters("client_memory_refusals", help, |memory| {
            memory.samples(Budget::refusals)
        });
    }

    fn samples(&self, read: fn(&Budget) -> u64) -> Samples<u64> {
        let budgets = [&self.unread, &self.requests, &self.responses].into_iter();
        budgets
            .chain(&self.open)
            .map(|budget| (vec![("budget", budget.name().to_owned())], read(budget)))
            .collect()
    }
}

/// The memory that a request's URI and headers take beyond those of an ordinary request.
pub fn extra_head_bytes(uri: &Uri, headers: &HeaderMap) -> usize {
    const ORDINARY_BYTES: usize = 4096;
    const FIELD_OVERHEAD_BYTES: usize = 128;
    let target = uri.path_and_query().map_or(0, |it| it.as_str().len());
    let host = uri.authority().map_or(0, |it| it.as_str().len());
    let fields = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + FIELD_OVERHEAD_BYTES);
    // Twice, because the buffer that they were decoded from stays alive.
    2 * (target + host + fields.sum::<usize>()).saturating_sub(ORDINARY_BYTES)
}

/// Who has a share of a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Client {
    /// An access token: the first bytes of the hash of its secret.
    Token(u64),
    /// The same below another token than the root token, with the highest such issuer.
    Issued { issuer: u64, token: u64 },
    /// An IPv4 address without a token.
    Ipv4(u32),
    /// An IPv6 network without a token. A host can use any address of its /64.
    Ipv6(u64),
    /// A client with neither token nor address, such as one on the socket in the data directory.
    Local,
    /// All followers together, for the replies that they share.
    Followers,
}

impl Client {
    /// The token that stands for itself and all tokens below it. Any other client stands for itself.
    pub fn family(self) -> Self {
        match self {
            Self::Issued { issuer, .. } => Self::Token(issuer),
            other => other,
        }
    }

    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => Self::Ipv4(address.to_bits()),
            IpAddr::V6(address) => Self::Ipv6((address.to_bits() >> 64) as u64),
        }
    }
}

#[cfg(test)]
mod tests;
