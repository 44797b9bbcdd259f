//! gRPC without copies: how messages with records are read from connections and written to them.
//!
//! ```text
//!  in    connection ─► incoming, messages ─► pieces: parts of what arrived ─► decoded message
//!  out   message ─► framing, chunks ─► output ─► queue ─► connection
//! ```
//!
//! [`prost`] would copy every message into one buffer. Here its large parts stay where they are. What the messages mean
//! is up to the users of this module: `grpc` for clients, `peer` and others for nodes.

pub mod calls;
pub mod chunks;
pub mod error;
pub mod framing;
pub mod incoming;
pub mod messages;
pub mod output;
pub mod pieces;
pub mod queue;
pub mod reply;
