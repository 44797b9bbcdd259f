//! The metrics of the process and of the metadata group, and the response to a scrape.

use millrace_raft::group::{Meta, Role};

use super::busy::Busy;
use super::exposition;
use crate::frontend::web::Exposition;
use crate::metrics::Registry;

pub fn register(meta: &Meta, registry: &mut Registry) {
    let help = "Recent CPU utilization of this process as a fraction of the available CPUs, from 0 to 1";
    registry
        .computed(Busy::new())
        .gauge("busy_ratio", help, Busy::share);
    let mut group = registry.computed(meta.clone());
    let help = "Index of the last Raft log entry applied to this node's metadata";
    group.gauge("raft_applied_index", help, |meta| meta.metrics().applied_index);
    let help = "Index of the last entry in this node's Raft log";
    group.gauge("raft_log_index", help, |meta| meta.metrics().last_log_index);
    let help = "Current Raft term of the metadata group";
    group.gauge("raft_term", help, |meta| meta.metrics().term);
    let help = "1 if this node considers itself the leader of the metadata group, otherwise 0";
    group.gauge("raft_leads", help, |meta| {
        u64::from(meta.metrics().role == Role::Leader)
    });
}

pub fn render(registry: &Registry, exposition: Exposition) -> String {
    let text = registry.encode();
    match exposition {
        Exposition::OpenMetrics => text,
        Exposition::Prometheus => exposition::for_prometheus(&text),
    }
}
