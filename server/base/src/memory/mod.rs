//! The memory that clients can make a node hold: three [budgets](Budget), of which each [`Client`] gets a share.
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

use http::Extensions;

pub use self::budget::{Account, Budget, Lease};
pub use self::buffers::Buffers;
pub use self::held::Held;
use crate::metrics::{Registry, Samples};
use crate::socket::PeerAddr;

const MIB: usize = 1024 * 1024;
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
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            unread: 256 * MIB,
            requests: 384 * MIB,
            responses: 256 * MIB,
            fetch: 0,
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
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help =
            "Bytes of memory held for clients: unread HTTP/2 input, request bodies and unsent responses";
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
            .map(|budget| (vec![("budget", budget.name().to_owned())], read(budget)))
            .collect()
    }
}

/// Who has a share of a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Client {
    /// The first bytes of the hash of an access token's secret.
    Token(u64),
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
    /// The sender of a request, by its address.
    pub fn at(request: &Extensions) -> Self {
        match request.get::<PeerAddr>().map(|peer| peer.0.ip().to_canonical()) {
            Some(IpAddr::V4(address)) => Self::Ipv4(address.to_bits()),
            Some(IpAddr::V6(address)) => Self::Ipv6((address.to_bits() >> 64) as u64),
            None => Self::Local,
        }
    }
}

#[cfg(test)]
mod tests;
