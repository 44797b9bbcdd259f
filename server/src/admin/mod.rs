//! What operators ask of a cluster, and the commands that ask it.
//!
//! ```text
//!  millrace cluster ─► command ─┐                                ┌─► view, metadata, leader
//!                               ├─► client ═══► service ─────────┤
//!  millrace storage ─► storage ─┘    (cluster port or socket)    └─► maintenance ─► tasks::verify, tasks::sweep
//!                         └─► a stopped node's directory: the same checks in this process
//!  millrace token, usage ─► endpoint ─► api ═══► the HTTP API: at a URL, a node's socket, or through the service
//! ```
//!
//! - `client` finds a node that answers, and through it the leader. `status` says what the answers mean for the
//!   cluster.
//! - `service` answers on every node, from the moment at which the node knows who it is.
//! - [`inspect`] prints stored objects.
//! - [`reach::ReachArgs`] has the connection options of all commands. [`endpoint`] adds those for the HTTP API.
//!
//! An operator must name the cluster and, with TLS, have a certificate of its authority. At the socket in a data
//! directory, the permissions of the file decide.

pub mod api;
pub mod backup;
pub mod command;
pub mod dev_nodes;
pub mod endpoint;
pub mod inspect;
pub mod location;
pub mod progress;
pub mod reach;
pub mod recover;
mod render;
pub mod restore;
pub mod storage;
pub mod table;
pub mod token;
pub mod top;
pub mod usage;

use millrace_server_node::admin::{client, pb, service, status};
