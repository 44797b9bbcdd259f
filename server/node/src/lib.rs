//! A Millrace node: its settings, wiring, telemetry and admin service.

pub mod admin;
pub mod config;
pub mod data_dir;
pub mod node;
mod overview;
pub mod restore;
pub mod security;
pub mod telemetry;

use millrace_server_base::{
    cgroup, clock, env, error, lifecycle, limits, memory, metrics, patience, process, socket, space,
    text_file, tls, top, traces, usage,
};
use millrace_server_channel::{channel, peer};
use millrace_server_cluster::{backup, cluster, holds, tasks, zones};
use millrace_server_protocols::frontend;
use millrace_server_segments::segments;
use millrace_server_service::auth;
