//! The messages of the gRPC API, generated from `proto/millrace/v1`. The services are generated where they are served
//! or called.
//!
//! Records are never decoded on their way: an `AppendInput` field is the bytes of that message, for
//! [`crate::batch::AppendBatch`], and a [`ReadResponse`] carries the bytes of a `ReadBatch`.
//!
//! `build.rs` declares the fields that hold an `AppendInput` as bytes, for the Rust code only. A bytes field and an
//! embedded message have the same wire form, and the `.proto` files and reflection keep the real messages. With `bytes`
//! in the `.proto` files themselves, every client in another language would have to decode records by hand.

mod access;
mod class;
mod config;
mod error;
mod read;
mod read_response;
#[cfg(test)]
mod tests;

pub use self::error::{DETAIL_TYPE_URL, decode_status_details, encode_status_details};
pub use self::messages::*;
pub use self::read_response::ReadResponse;

/// The `.proto` files and their imports, as an encoded `FileDescriptorSet`, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/millrace.v1.descriptors.bin"));

/// The metadata key that holds the encoded [`StreamConfig`] in a call of `AutoCreateService`.
pub const STREAM_CONFIG_KEY: &str = "millrace-stream-config-bin";

/// The metadata key with which `ReadSession` identifies the stream's history, and a resumed call requires it.
pub const HISTORY_TAG_KEY: &str = "millrace-history-tag";

/// A message that decodes and makes no sense. The text is for the client, with the code `invalid`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidMessage(String);

mod messages {
    #![allow(clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/millrace.v1.rs"));
}
