//! The admin service that every node of a cluster offers on its cluster port and a standalone node at the socket in its
//! data directory, and its client.

pub mod args;
mod audited;
mod backup;
mod caches;
mod check;
pub mod client;
pub mod failure;
pub mod maintenance;
mod moves;
mod reach;
pub mod relay;
mod retire;
mod security;
pub mod service;
pub mod top;
pub mod verdict;
pub(crate) mod view;
mod zones;

pub use self::view::state_name;

/// The generated messages and services.
#[allow(clippy::all)]
pub mod pb {
    tonic::include_proto!("millrace.admin.v1");
}
