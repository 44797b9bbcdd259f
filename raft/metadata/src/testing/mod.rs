//! A state in memory, sample and random commands, and invariants, for the tests of this crate and `millrace-raft`.

pub mod churn;
pub mod durable;
pub mod erasure;
pub mod harness;
pub mod import;
pub mod index;
pub mod moves;
pub mod producers;
pub mod queue;
pub mod random;
pub mod random_durable;
pub mod random_index;
pub mod random_moves;
pub mod random_offers;
pub mod random_quotas;
pub mod random_segments;
pub mod random_tokens;
pub mod random_usage;
pub mod retire;
pub mod security;
pub mod watch;
