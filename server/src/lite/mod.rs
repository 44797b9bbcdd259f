//! `millrace lite`: a standalone node with the command line, environment and defaults of `s2 lite` 0.43.
//!
//! [`translate`] turns them into Millrace's settings, without I/O. [`existing`] then looks for `s2 lite`'s data where
//! these options would have put it. Millrace keeps everything below `millrace/` there, so the two can run side by side
//! during a copy.

mod args;
mod aws;
mod existing;
mod location;
mod log;
#[cfg(test)]
mod tests;
mod translate;

use std::collections::BTreeMap;

use millrace_server_base::cgroup;
use millrace_server_node::config::{MemoryLimit, TlsConfig};

pub use self::args::LiteArgs;
use crate::serve::{self, Mode};
use crate::{misplaced, server};

/// With less memory, unacknowledged appends get their share of it instead of the larger default of `s2 lite`.
const ROOMY_BYTES: u64 = 2 << 30;

/// Environment variables by name, without the empty ones.
type Variables = BTreeMap<String, String>;

pub fn run(args: &LiteArgs) -> anyhow::Result<()> {
    let variables: Variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    let own = server::with_file(&args.settings, args.config.as_deref())?;
    let is_tight =
        MemoryLimit::of(own.memory, cgroup::memory_limit()).is_some_and(|limit| limit.bytes < ROOMY_BYTES);
    let is_inflight_given = args.append_inflight_bytes.is_some() || own.append_bytes_in_flight.is_some();
    let mut plan = translate::translate(args, own, &variables)?;
    if is_tight && !is_inflight_given {
        plan.settings.append_bytes_in_flight = None;
    }
    if args.bucket.is_some() {
        plan.warnings.extend(aws::unread_default_profile(&variables));
    }
    serve::init_logging(&plan.settings, Mode::Lite)?;
    for warning in &plan.warnings {
        tracing::warn!("{warning}");
    }
    let mut config = serve::resolve(plan.settings, Mode::Lite)?;
    if let (Some(_), Some(data_dir)) = (&args.local_root, &config.data_dir) {
        misplaced::check_local_root(data_dir)?;
    }
    // As in `s2 lite`.
    config.cors.with_credentials = true;
    // Test harnesses wait for this line of `s2 lite` and then send requests, so it is logged only once the node serves.
    let ready = match config.tls {
        TlsConfig::Off => "starting plain http server",
        TlsConfig::SelfSigned => "starting https server with self-signed certificate",
        TlsConfig::Files { .. } => "starting https server with provided certificate",
    };
    let precondition = existing::refuse(&plan.search, args, &variables);
    serve::run(config, Mode::Lite, precondition, |node| {
        tracing::info!(addr = %node.http_addr(), "{ready}");
    })
}
