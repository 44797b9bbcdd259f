//! The metrics of the machine and of the metadata group, and the response to a scrape.

use std::path::PathBuf;

use millrace_raft::group::{CommandCost, Meta, ROWS_READ, ROWS_WRITTEN, Role};
use millrace_server_base::env::Env;
use millrace_server_base::metrics::{Registry, Samples};
use millrace_server_protocols::web::Exposition;

use super::{exposition, process};
use crate::config::{NodeConfig, TlsConfig};
use crate::node::NodeContext;
use crate::node::certificates::Certificates;

pub(crate) fn register(context: &NodeContext, registry: &mut Registry) {
    process::register(&context.env, registry);
    register_group(&context.meta, registry);
    let help = "Size of the volume that holds the directory, in bytes";
    let mut space = registry.computed(context.space.clone());
    space.gauges("disk_size_bytes", help, |space| {
        let disks = space.disks().into_iter();
        disks
            .map(|(directory, disk)| (vec![("directory", directory.name)], disk.bytes))
            .collect()
    });
    register_certificates(&context.certificates, &context.config, registry);
}

/// For a dedicated cache, which has neither metadata nor disks.
pub(crate) fn register_of_cache(
    env: &Env,
    certificates: &Certificates,
    config: &NodeConfig,
    registry: &mut Registry,
) {
    process::register(env, registry);
    register_certificates(certificates, config, registry);
}

fn register_certificates(certificates: &Certificates, config: &NodeConfig, registry: &mut Registry) {
    let help =
        "Unix time at which the first certificate expires that was loaded from the file of this setting";
    let mut certificates = registry.computed((certificates.clone(), certificate_files(config)));
    certificates.gauges(
        "certificate_expiry_time_seconds",
        help,
        |(certificates, files)| expiries(certificates, files),
    );
}

fn register_group(meta: &Meta, registry: &mut Registry) {
    let mut group = registry.computed(meta.clone());
    let help = "Index of the last Raft log entry applied to this node's metadata";
    group.gauge("raft_applied_index", help, |meta| meta.metrics().applied_index);
    let help = "Index of the last entry in this node's Raft log";
    group.gauge("raft_log_index", help, |meta| meta.metrics().last_log_index);
    let help = "Raft log entries applied to this node's metadata, by command";
    group.counters("raft_apply_entries", help, |meta| {
        by_command(meta, |cost| cost.entries)
    });
    let help = "Time spent applying Raft log entries, by command, without writing the changed rows";
    group.seconds_by("raft_apply_seconds", help, |meta| {
        by_command(meta, |cost| cost.time)
    });
    let help = "Time spent writing the rows that applied Raft log entries changed";
    group.seconds("raft_apply_write_seconds", help, |meta| {
        meta.apply_costs().writing
    });
    let help = "Rows of the metadata that this process read; a lookup that finds nothing counts as one";
    group.counter("raft_rows_read", help, |_| ROWS_READ.get());
    let help = "Rows of the metadata that this process wrote or deleted";
    group.counter("raft_rows_written", help, |_| ROWS_WRITTEN.get());
    let help = "Current Raft term of the metadata group";
    group.gauge("raft_term", help, |meta| meta.metrics().term);
    let help = "1 if this node considers itself the leader of the metadata group, otherwise 0";
    group.gauge("raft_leads", help, |meta| {
        u64::from(meta.metrics().role == Role::Leader)
    });
    let help = "Cluster version in effect; it rises when an upgrade is finalized";
    group.gauge_if_known("cluster_version", help, |meta| {
        meta.version().ok().map(|version| u64::from(version.0))
    });
    let help = "Newest cluster version that this node's release supports";
    group.gauge("cluster_version_supported", help, |meta| {
        u64::from(meta.release().version_max.0)
    });
}

fn by_command<T>(meta: &Meta, value: fn(CommandCost) -> T) -> Samples<T> {
    let commands = meta.apply_costs().commands.into_iter();
    commands
        .map(|(name, cost)| (vec![("command", name.to_owned())], value(cost)))
        .collect()
}

/// Each setting that names a file of certificates, with that file.
fn certificate_files(config: &NodeConfig) -> Vec<(&'static str, PathBuf)> {
    let mut files = Vec::new();
    if let TlsConfig::Files { cert, .. } = &config.tls {
        files.push(("tls-cert", cert.clone()));
    }
    if let Some(tls) = config.cluster.as_ref().and_then(|cluster| cluster.tls.as_ref()) {
        files.push(("cluster-tls-ca", tls.authority.clone()));
        files.push(("cluster-tls-cert", tls.certificate.clone()));
    }
    files
}

fn expiries(certificates: &Certificates, files: &[(&'static str, PathBuf)]) -> Samples<u64> {
    let in_use = certificates.in_use();
    let mut samples = Vec::new();
    for (setting, path) in files {
        let loaded = in_use.iter().filter(|certificate| certificate.path == *path);
        if let Some(ends_ms) = loaded.map(|certificate| certificate.ends_ms).min() {
            samples.push((vec![("setting", (*setting).to_owned())], ends_ms / 1000));
        }
    }
    samples
}

pub fn render(registry: &Registry, exposition: Exposition) -> String {
    let text = registry.encode();
    match exposition {
        Exposition::OpenMetrics => text,
        Exposition::Prometheus => exposition::for_prometheus(&text),
    }
}
