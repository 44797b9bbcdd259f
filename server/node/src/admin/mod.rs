//! The admin service that every node of a cluster offers on its cluster port and a standalone node at the socket in its
//! data directory, and its client.

pub mod client;
mod json;
mod security;
pub mod service;
pub mod status;
pub mod top;

/// Encoded bytes of a response. A page of streams with the longest names is shorter.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The generated messages and services.
#[allow(clippy::all)]
pub mod pb {
    tonic::include_proto!("millrace.admin.v1");
}
