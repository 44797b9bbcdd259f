//! The Millrace node.
//!
//! [`node::Node`] is the only place where a node is wired. The command line, tests and simulations all start there,
//! each with its own [`env::Env`]. A module uses only those before it:
//!
//! ```text
//!  error, patience, config, env, space, clock, tls ─► traces, auth ─► rpc ─► read_ahead ─► usage, limits ─► segments ─► channel ─► peer ─► zones
//!                          ─► frontend ─► tasks ─► cluster ─► telemetry ─► admin ─► node
//! ```

pub mod admin;
pub mod auth;
pub mod channel;
pub mod clock;
pub mod cluster;
pub mod config;
mod data_dir;
mod deadline;
pub mod env;
pub mod error;
pub mod frontend;
pub mod lifecycle;
mod limits;
pub mod node;
mod patience;
pub mod peer;
mod read_ahead;
pub mod rpc;
pub mod segments;
mod socket;
pub mod space;
mod tasks;
pub mod telemetry;
mod text_file;
pub mod tls;
pub mod traces;
pub mod usage;
pub mod zones;
