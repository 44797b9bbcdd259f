//! What earlier releases have stored and know, held against this one: docs/testing.md has how they are kept.

#[path = "../support/collector.rs"]
mod collector;
mod keep;
#[path = "../../../raft/src/tests/known.rs"]
mod known;
mod life;
mod members;
mod opened;
#[path = "../../../raft/src/tests/releases.rs"]
mod releases;
mod sent;
mod shown;
#[path = "../support/mod.rs"]
mod support;
mod then;
