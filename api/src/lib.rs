//! What every part of Millrace shares: names, limits, configurations, records, positions, error codes, and the wire
//! formats of the S2 v1 API. No I/O, no clock, no randomness.
//!
//! ```text
//!  a client's input   json, s2s, grpc ─► batch (checked once, bytes kept) ─► stored records
//!  a reader's output  json, s2s, sse, grpc ◄─ scan (passed over, not decoded) ◄─ stored records
//! ```
//!
//! | modules | hold |
//! |---|---|
//! | `name`, `id`, `position`, `config`, `limits`, `error`, `segment` | the vocabulary |
//! | `access` | what an access token may do |
//! | `batch`, `command`, `scan`, `record`, `read` | appends and reads, independent of the protocol |
//! | `encrypted` | the form in which encrypted streams store records; ciphers and keys are not here |
//! | `json`, `s2s`, `sse`, `grpc`, `proto` | the protocols; `assembler` and `wire` help to parse them |
//! | `text` | files as people save them |
//! | `printable` | untrusted text in terminals, logs and error messages |
//! | `bug` | rules that tests can break on purpose |

pub mod access;
pub mod assembler;
pub mod batch;
pub mod bug;
pub mod command;
pub mod config;
pub mod durable;
pub mod encrypted;
pub mod error;
pub mod grpc;
pub mod id;
pub mod json;
pub mod limits;
pub mod name;
pub mod position;
pub mod printable;
pub mod proto;
pub mod read;
pub mod record;
pub mod s2s;
pub mod scan;
pub mod segment;
pub mod sse;
pub mod text;

#[cfg(test)]
mod test_data;
mod wire;
