//! The operations of the Millrace server, with authentication, sessions, audit and encryption.

pub mod auth;
pub mod frontend;

use millrace_server_base::{
    clock, config, env, error, lifecycle, limits, memory, patience, rpc, socket, space, text_file, traces,
    usage,
};
use millrace_server_channel::{channel, peer};
use millrace_server_segments::segments;
