//! The Millrace server: the operator commands.
//!
//! [`millrace_server_node::node::Node`] is the only place where a node is wired. The command line, tests and simulations all start there,
//! each with its own [`millrace_server_base::env::Env`]. The crates are in the folders of `server/`, and are named `millrace-server-*`:
//!
//! ```text
//!  base ─► segments ─► channel ─┬─► service ─► protocols ─┬─► node ─► this crate
//!                               └─► cluster ──────────────┘
//! ```

// These macros panic if the stream is closed or full. Use `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admin;
pub mod output;
