//! The way between nodes of one cell: requests for channels of another node, and heartbeats to the leader.
//!
//! ```text
//!  frontend ─► channels: who owns it? ─┬─ this node ──► its channel
//!                                      └─ another ────► directory ─► link ── gRPC ──► serve ─► the owner's channel
//! ```
//!
//! [`codec`] translates requests and answers, and [`parts`] sends them without copying what is large.
//!
//! Left out: Raft's own messages (`raft`), pages between caches (`segments::cache::zone`), and disks of nodes
//! (`zones::disk`).

mod appends;
pub mod channels;
pub mod codec;
pub mod directory;
pub mod heartbeats;
pub mod link;
pub mod parts;
pub mod rendezvous;
pub mod serve;
#[cfg(test)]
mod tests;

/// The generated messages and services.
#[allow(clippy::all)]
pub mod pb {
    tonic::include_proto!("millrace.peer.v1");
}
