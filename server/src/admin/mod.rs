//! What operators ask of a cluster, and the commands that ask it.
//!
//! ```text
//!  millrace cluster ─► command ─┐                                ┌─► view, metadata, leader
//!                               ├─► client ═══► service ─────────┤
//!  millrace storage ─► storage ─┘    (any node's cluster port)   └─► maintenance ─► tasks::verify, tasks::sweep
//!                         └─► a stopped node's directory: the same checks in this process
//!  millrace token ─► token ═══► the API at a socket in the node's data directory
//! ```
//!
//! - [`client`] finds a node that answers, and through it the leader. `verdict` says what the answers mean for the
//!   cluster.
//! - [`service`] answers on every node, from the moment at which the node knows who it is.
//! - [`inspect`] prints stored objects.
//! - [`usage`] is a client of the HTTP API, and needs no cluster port.
//!
//! An operator must name the cluster and, with TLS, have a certificate of its authority.

mod api;
pub mod command;
pub mod inspect;
pub(crate) mod progress;
mod render;
pub mod storage;
pub(crate) mod table;
pub mod token;
pub mod usage;
mod verdict;

pub use millrace_server_node::admin::*;
