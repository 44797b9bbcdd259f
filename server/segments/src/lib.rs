//! Segment objects of the Millrace server: reading, the page cache and compaction.

pub mod segments;

use millrace_server_base::{config, env, metrics, read_ahead, rpc, space, traces};
