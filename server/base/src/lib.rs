//! Foundations of the Millrace server: errors, options, clocks, TLS, RPC, tracing, limits and usage.

pub mod cgroup;
pub mod clock;
pub mod config;
pub mod deadline;
pub mod deletions;
pub mod env;
pub mod error;
pub mod lifecycle;
pub mod limits;
pub mod memory;
pub mod metrics;
pub mod patience;
pub mod process;
mod race;
pub mod read_ahead;
pub mod rpc;
pub mod runner;
pub mod shared_settings;
pub mod socket;
pub mod space;
pub mod striped;
pub mod text_file;
pub mod tls;
pub mod top;
pub mod traces;
pub mod ttl;
pub mod usage;
