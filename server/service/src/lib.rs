//! The operations of the Millrace server, with authentication, sessions, audit and encryption.
//!
//! ```text
//!  connection ─► listener ─┬─► http ─┬─► access ─► operations ─► channels, metadata, stores
//!                          └─► grpc ─┘                  ▲
//!                                └─ session ────────────┘ (append and read sessions, the same for all protocols)
//! ```
//! A [`context::RequestContext`] accompanies each request all the way.
//! [`audit`] notes what callers change. [`cipher`] encrypts and decrypts what clients give a key for.
//! [`clusters`] connects to the other clusters of an account, and [`account`] has the operations that span them.
//! [`watches`] and [`queues`] build on [`operations`].
//! [`traffic`] counts requests and writes the access log.
//!
//! [`operations`] has the operations, in domain types, and [`access`] lets each caller do what they may. `http` and
//! `grpc`, in `millrace-server-protocols`, only translate requests and answers. Nothing
//! here knows whether the owner of a stream is this node or another one.

pub mod access;
pub mod account;
pub mod audit;
pub mod audit_writer;
pub mod auth;
pub mod cipher;
pub mod clusters;
mod connection_user;
pub mod context;
mod ending;
mod metadata;
pub mod operations;
mod queue_inbox;
pub mod queues;
pub mod session;
pub mod traffic;
pub mod watches;
