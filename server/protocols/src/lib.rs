//! The listener and the HTTP and gRPC APIs of the Millrace server.

pub mod frontend;

use millrace_server_base::{config, env, error, memory, metrics, rpc, tls, traces};
use millrace_server_channel::channel;
use millrace_server_service::auth;
