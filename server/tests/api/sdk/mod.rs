//! What is specific to S2's Rust SDK. The rules of all transports are in `rules`.

mod features;
pub mod fixture;
mod paused_reader;
mod slow_store;
mod usage;
