//! Helpers that the tests of several crates or test programs share.
//!
//! This crate depends on no other crate of the workspace, so that any of them can use it.

pub mod codecs;
pub mod collector;
pub mod http2;
pub mod http_client;
pub mod known;
pub mod linear;
pub mod metrics;
pub mod releases;
pub mod seed;
pub mod wait;
