//! The protobuf encoding of the log and of calls between members, built on [`millrace_metadata::codec`].
//!
//! No type of openraft is stored, sent, or seen outside this crate. Enumerations are matched without a catch-all, so that
//! a change in the library fails to compile here instead of changing what is on disk. To upgrade it, read its changes,
//! adapt this module and [`crate::network`], and run `raft/src/tests/crash.rs` and `raft/tests/raft/cluster`.

pub mod forward;
pub mod log;
pub mod rpc;

use millrace_metadata::codec::Proto;
use prost::Message;

/// Encodes a value as the message `M`.
fn encode<M: Message>(value: &impl Proto<M>) -> Vec<u8> {
    value.to_proto().encode_to_vec()
}
