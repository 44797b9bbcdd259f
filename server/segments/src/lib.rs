//! Segment objects of the Millrace server: reading, the page cache and compaction.

pub mod segments;

use millrace_server_base::{config, env, read_ahead, rpc, space, traces};
