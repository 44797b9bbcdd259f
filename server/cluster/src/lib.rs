//! Membership, leases, replica stores and background tasks of the Millrace server.

pub mod backup;
pub mod cluster;
pub mod holds;
pub mod recover;
pub mod tasks;
pub mod zones;

use millrace_server_base::{
    clock, config, deadline, env, lifecycle, limits, memory, metrics, rpc, space, text_file, traces, usage,
};
use millrace_server_channel::{channel, peer};
use millrace_server_segments::segments;
