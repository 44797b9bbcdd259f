//! The Millrace server: the operator commands, and the modules of the crates below under one name.
//!
//! [`node::Node`] is the only place where a node is wired. The command line, tests and simulations all start there,
//! each with its own [`env::Env`]. The crates are in the folders of `server/`, and are named `millrace-server-*`:
//!
//! ```text
//!  base ─► segments ─► channel ─┬─► service ─► protocols ─┬─► node ─► this crate
//!                               └─► cluster ──────────────┘
//! ```

// These macros panic if the stream is closed or full. Use `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admin;
pub mod output;

use millrace_server_base::socket;
pub use millrace_server_base::{
    cgroup, clock, env, error, lifecycle, process, rpc, space, tls, traces, usage,
};
pub use millrace_server_channel::{channel, peer};
use millrace_server_cluster::tasks;
pub use millrace_server_cluster::{backup, cluster, zones};
use millrace_server_node::data_dir;
pub use millrace_server_node::{config, node, restore, telemetry};
pub use millrace_server_protocols::frontend;
pub use millrace_server_segments::segments;
pub use millrace_server_service::auth;
