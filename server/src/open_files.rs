//! The limit of open files: raises it, and divides it so that connections cannot take the descriptors that storage needs.

use millrace_server_node::config::NodeConfig;
use rustix::process::{Resource, getrlimit};

/// Storage, metadata and outgoing connections get a quarter of the limit, up to this many. The metadata
/// databases bound their own open files to half of that.
const RESERVE_MAX: usize = 4096;

/// Raises the soft limit to the hard limit, or on macOS to `kern.maxfilesperproc`. If that fails, [`fit`] goes by the
/// limit that stays.
pub fn raise() {
    let _ = rlimit::increase_nofile_limit(u64::MAX);
}

/// Lowers the node's limits on connections to what the process can open.
pub fn fit(config: &mut NodeConfig) {
    let limit = getrlimit(Resource::Nofile).current;
    let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
        return;
    };
    let wanted = config.connections.count;
    divide(limit, config);
    let count = config.connections.count;
    if count < wanted {
        tracing::warn!(
            "the open files limit of {limit} allows {count} client connections, fewer than connections-max \
             ({wanted}); raise the hard limit (ulimit -Hn, or LimitNOFILE for systemd) or lower connections-max"
        );
    }
}

fn divide(limit: usize, config: &mut NodeConfig) {
    let eighth = (limit / 8).max(1);
    let clients = &mut config.connections;
    clients.newcomers = clients.newcomers.min(eighth);
    let mut taken = (limit / 4).min(RESERVE_MAX) + clients.newcomers;
    if let Some(cluster) = &mut config.cluster {
        cluster.connections_max = cluster.connections_max.min(eighth);
        // The cluster port and the forward port.
        taken += 2 * cluster.connections_max;
    }
    clients.count = clients.count.min(limit.saturating_sub(taken)).max(1);
    config
        .locations
        .limit_connections(limit.saturating_sub(taken + clients.count));
}

#[cfg(test)]
mod tests {
    use millrace_server_node::config::Settings;

    use super::*;

    /// Clients, newcomers, and connections on each port for peers.
    fn shares(limit: usize, settings: Settings) -> (usize, usize, Option<usize>) {
        let mut config = NodeConfig::resolve(settings).unwrap();
        divide(limit, &mut config);
        let peers = config.cluster.map(|cluster| cluster.connections_max);
        (config.connections.count, config.connections.newcomers, peers)
    }

    fn member() -> Settings {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "node-id = 1\npeers = '1=127.0.0.1:7000'\ncluster-addr = '127.0.0.1:7000'\n\
                    cluster-plain = true\nstore = 'file:///store'\n";
        std::fs::write(file.path(), text).unwrap();
        Settings::from_file(file.path()).unwrap()
    }

    #[test]
    fn connections_leave_a_quarter_of_a_low_limit_to_storage() {
        assert_eq!(shares(1024, Settings::default()), (640, 128, None));
        assert_eq!(shares(1024, member()), (384, 128, Some(128)));
    }

    #[test]
    fn forwarding_gets_the_descriptors_that_are_left() {
        for (limit, forwarding) in [(1024, 128), (16_384, 2032), (65_536, 10_000)] {
            let mut config = NodeConfig::resolve(Settings::default()).unwrap();
            divide(limit, &mut config);
            assert_eq!(config.locations.connections_max, forwarding);
        }
    }

    #[test]
    fn a_high_limit_changes_nothing() {
        assert_eq!(shares(65_536, member()), (10_000, 256, Some(1024)));
    }
}
