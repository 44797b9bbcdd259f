//! Metrics of the process: its build, and what it uses of the machine.

use std::fs;

use millrace_server_base::env::Env;
use millrace_server_base::metrics::Registry;
use rustix::process::{Resource, getrlimit};

use super::busy::{self, Busy};

pub fn register(env: &Env, registry: &mut Registry) {
    let help = "Always 1; the labels name the release and its commit";
    let mut build = registry.computed(env.release.name.clone());
    build.gauges("build_info", help, |commit| {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let commit = if commit.is_empty() {
            "unknown"
        } else {
            commit.as_str()
        };
        vec![(vec![("version", version), ("commit", commit.to_owned())], 1)]
    });
    let help = "Unix time at which this node began to serve";
    let mut start = registry.computed(env.now_ms() / 1000);
    start.gauge("start_time_seconds", help, |seconds| *seconds);
    let help = "Recent CPU utilization of this process as a fraction of the available CPUs, from 0 to 1";
    registry
        .computed(Busy::new())
        .gauge("busy_ratio", help, Busy::share);
    let mut process = registry.computed(());
    let help = "CPU time used by this process, in user and system mode";
    process.seconds("process_cpu_seconds", help, |()| busy::used());
    let help = "Resident memory of this process, in bytes";
    process.gauge_if_known("process_resident_memory_bytes", help, |()| resident_bytes());
    let help = "File descriptors that this process has open, including sockets";
    process.gauge_if_known("process_open_fds", help, |()| open_descriptors());
    let help = "Maximum number of file descriptors that this process may open";
    process.gauge_if_known("process_max_fds", help, |()| getrlimit(Resource::Nofile).current);
}

fn resident_bytes() -> Option<u64> {
    let sizes = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

fn open_descriptors() -> Option<u64> {
    // The listing itself has one open.
    Some((fs::read_dir("/proc/self/fd").ok()?.count() as u64).saturating_sub(1))
}
