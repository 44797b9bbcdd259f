//! The operations of the Millrace server, with authentication, sessions, audit and encryption.

pub mod auth;
pub mod frontend;

use millrace_server_base::{
    clock, config, env, error, lifecycle, limits, memory, metrics, patience, rpc, socket, space, striped,
    text_file, top, traces, usage,
};
use millrace_server_channel::{channel, peer};
use millrace_server_segments::segments;
