//! Channels of the Millrace server: sequencing, flushes, recovery and forwarding between nodes.

pub mod channel;
pub mod peer;

use millrace_server_base::{
    clock, config, deadline, env, error, memory, metrics, read_ahead, rpc, space, traces, usage,
};
use millrace_server_segments::segments;
