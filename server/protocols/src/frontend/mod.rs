//! The protocols that clients speak. Each translates requests into the operations of `millrace-server-service`.

pub mod grpc;
pub mod http;
mod intake;
pub mod listener;
mod revocable;
pub mod web;

pub use millrace_server_service::frontend::*;
