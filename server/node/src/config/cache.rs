//! The settings of a dedicated cache.
//!
//! It uses few of them. The others are ignored in the file, which other roles may share, and refused as flags or
//! variables.

use bytesize::ByteSize;
use millrace_server_base::cgroup;
use millrace_server_stores::EXPRESS_QUORUM;

use super::{ConfigError, ExpressZone, MemoryLimit, NodeConfig, Role, Settings};

/// Assumed where the system does not say how much memory there is.
const MEMORY_UNKNOWN: u64 = 2 << 30;
/// Bounds of the default for pieces of chunks, which are only read until their flush.
const CHUNK_CACHE_MIN: u64 = 32 << 20;
const CHUNK_CACHE_MAX: u64 = 2 << 30;

/// For a cache, only the settings that it uses, with its own defaults. Those of other roles stay as they are.
pub(super) fn narrowed(settings: Settings, limit: Option<MemoryLimit>) -> Settings {
    if settings.role != Some(Role::Cache) {
        return settings;
    }
    let mut settings = used(settings);
    let memory = || limit.map(|limit| limit.bytes).or_else(cgroup::machine_memory);
    let half = || ByteSize::b(memory().unwrap_or(MEMORY_UNKNOWN) / 2);
    let pages = settings.cache_bytes.get_or_insert_with(half).as_u64();
    let chunks = ByteSize::b((pages / 8).clamp(CHUNK_CACHE_MIN, CHUNK_CACHE_MAX));
    settings.chunk_cache_bytes.get_or_insert(chunks);
    settings
}

fn used(all: Settings) -> Settings {
    Settings {
        role: all.role,
        // Refused with the settings of the cluster.
        node_id: all.node_id,
        store: all.store,
        express: all.express,
        express_near: all.express_near,
        zone: all.zone,
        peers: all.peers,
        cluster: all.cluster,
        cluster_addr: all.cluster_addr,
        cluster_advertise: all.cluster_advertise,
        cluster_tls_ca: all.cluster_tls_ca,
        cluster_tls_cert: all.cluster_tls_cert,
        cluster_tls_key: all.cluster_tls_key,
        cluster_plain: all.cluster_plain,
        election_timeout: all.election_timeout,
        lease_ttl: all.lease_ttl,
        // Unused, but images and service files set it for every role.
        data_dir: all.data_dir,
        http_addr: all.http_addr,
        tls_cert: all.tls_cert,
        tls_key: all.tls_key,
        tls_self: all.tls_self,
        connections_max: all.connections_max,
        http_idle_timeout: all.http_idle_timeout,
        memory: all.memory,
        cache_bytes: all.cache_bytes,
        chunk_cache_bytes: all.chunk_cache_bytes,
        footer_cache_bytes: all.footer_cache_bytes,
        stop_timeout: all.stop_timeout,
        log: all.log,
        log_format: all.log_format,
        ..Settings::default()
    }
}

/// Names the first of the `given` flags and variables that a cache does not use, if `all` make one.
pub(super) fn unused(given: &Settings, all: &Settings) -> Option<String> {
    if all.role != Some(Role::Cache) {
        return None;
    }
    let used = used(given.clone()).names();
    let name = given.names().into_iter().find(|name| !used.contains(name))?;
    Some(format!(
        "--{} does not apply to a cache, which serves no clients and keeps no metadata: remove the flag or its \
         environment variable. In a config file it is ignored",
        name.replace('_', "-")
    ))
}

/// Refuses a cache that could read no segment, and drops its data directory.
pub(super) fn finish(config: &mut NodeConfig) -> Result<(), ConfigError> {
    if !config.is_cache() {
        return Ok(());
    }
    config.data_dir = None;
    let zones = config.express.iter().flat_map(|express| &express.zones);
    let urls = zones.filter(|zone| matches!(zone, ExpressZone::Url(_))).count();
    if config.store.is_none() && urls < EXPRESS_QUORUM {
        return Err(ConfigError::Invalid(
            "a cache cannot read disk:// zones: it needs store, or at least two URLs in express. The nodes of a \
             cluster on its own disks share their page caches instead; raise their cache-bytes"
                .into(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CACHE: &str = "role = 'cache'\ncluster-addr = '127.0.0.1:7004'\ncluster-plain = true\n\
                         peers = '1=a:7001,2=b:7002,3=c:7003'\n";

    fn settings(more: &str) -> Settings {
        toml::from_str(&format!("{CACHE}{more}")).unwrap()
    }

    #[test]
    fn a_file_that_nodes_share_works_and_their_flags_do_not() {
        let file = settings(
            "store = 's3://bucket'\ndata-dir = '/data'\nauth = 'tokens'\nroot-token-file = '/absent'\n\
             backup = 's3://other'\nforward-advertise = 'a:1'\ncache-bytes = '8GiB'",
        );
        assert_eq!(Settings::default().lack(&file), None);
        let why = file.lack(&file).unwrap();
        assert!(why.contains("--auth does not apply to a cache"), "{why}");
        let config = NodeConfig::resolve(file).unwrap();
        assert!(config.data_dir.is_none() && config.backup.is_none());
        assert_eq!((config.cache_bytes, config.chunk_cache_bytes), (8 << 30, 1 << 30));
        assert_eq!(config.cluster.unwrap().peers.len(), 3);
    }

    #[test]
    fn a_cluster_on_its_own_disks_takes_no_cache() {
        let with = |more: &str| NodeConfig::resolve(settings(more)).map(drop);
        let disks = "express = 'disk://1,disk://2,disk://3'";
        let why = with(disks).unwrap_err().to_string();
        assert!(why.contains("cannot read disk://"), "{why}");
        with(&format!("{disks}\nstore = 's3://bucket'")).unwrap();
        with("express = 's3://a,s3://b,disk://3'").unwrap();
    }
}
