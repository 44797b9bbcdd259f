//! The admin service that every node of a cluster offers on its cluster port, and its client.

pub mod args;
mod audited;
pub mod client;
pub mod maintenance;
mod moves;
mod security;
pub mod service;
mod view;

/// The generated messages and services.
#[allow(clippy::all)]
pub mod pb {
    tonic::include_proto!("millrace.admin.v1");
}
