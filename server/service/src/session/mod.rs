//! Sessions as HTTP bodies: what S2S, server-sent events and gRPC have in common. Each protocol adds how a message is
//! framed and how a failure is reported.

pub mod append;
pub mod read;
