//! The Millrace server. [`testing`] starts a private node in a test, and is this crate's only stable interface.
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

#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod shell;
pub mod testing;
#[doc(hidden)]
pub mod times;
