//! The listener and the HTTP and gRPC APIs of the Millrace server.
//!
//! The protocols that clients speak. Each translates requests into the operations of `millrace-server-service`.

pub mod grpc;
pub mod http;
mod intake;
pub mod listener;
mod revocable;
pub mod web;
