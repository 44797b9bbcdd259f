//! The settings that make a node one of several.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::id::NodeId;
use millrace_metadata::query::FRONTENDS_FROM;
use millrace_raft::group::Timing;
use millrace_raft::identity::PeerAddress;

use super::{BalanceConfig, ClusterConfig, ConfigError, LeaseTiming, Role, Settings, TlsFiles};

const BALANCE_INTERVAL_MIN: Duration = Duration::from_millis(100);
const CHANNEL_LOAD_MIN: u64 = 64 << 10;
const SCALE_DOWN_AFTER_MIN: Duration = Duration::from_secs(1);

/// The cluster of nodes that name none.
pub const NAME_DEFAULT: &str = "millrace";
/// Of an election's longest wait: its shortest one, and a heartbeat.
const ELECTION_MIN_PART: u32 = 2;
const HEARTBEAT_PART: u32 = 10;

/// `None` where nothing asks for other nodes.
pub(super) fn resolve(settings: &Settings) -> Result<Option<ClusterConfig>, ConfigError> {
    let role = settings.role.unwrap_or_default();
    let is_transient = role.is_transient();
    let (node, cluster_addr) = match (settings.node_id, settings.cluster_addr) {
        (None, None) if settings.peers.is_none() && !is_transient => return Ok(None),
        (None, Some(addr)) if is_transient => (fresh_number(), addr),
        (Some(_), _) if is_transient => {
            return Err(invalid(format!(
                "a {role} must not set node-id: its ID is generated at startup"
            )));
        }
        (None, None) if is_transient => return Err(invalid(format!("a {role} requires cluster-addr"))),
        (Some(node), Some(addr)) => (NodeId(node), addr),
        _ => {
            return Err(invalid(
                "node-id and cluster-addr must be set together to run in a cluster",
            ));
        }
    };
    let peers = settings.peers.as_deref().map_or(Ok(Vec::new()), parse_peers)?;
    let own = peers.iter().find(|peer| peer.node == node).cloned();
    let (peers, joins) = match is_transient {
        true if peers.is_empty() => {
            return Err(invalid(format!(
                "a {role} requires peers: list the cluster members to join through"
            )));
        }
        // It announces itself to them, and joins no group.
        true if role == Role::Cache => (peers, None),
        true => (
            Vec::new(),
            Some(peers.into_iter().map(|peer| peer.address).collect()),
        ),
        // It is no initial member, so it waits to be added.
        false if own.is_none() => (Vec::new(), None),
        false => (peers, None),
    };
    let cluster_advertise = settings
        .cluster_advertise
        .clone()
        .or_else(|| own.map(|peer| peer.address))
        .unwrap_or_else(|| cluster_addr.to_string());
    must_be_reachable("cluster-advertise", &cluster_advertise)?;
    if let Some(address) = &settings.forward_advertise {
        must_be_reachable("forward-advertise", address)?;
    }
    let timing = timing(settings.election_timeout);
    let lease = LeaseTiming {
        ttl: settings.lease_ttl.unwrap_or(timing.election_timeout_max * 2),
        ..LeaseTiming::default()
    };
    if lease.ttl < timing.election_timeout_max * 2 {
        return Err(invalid(format!(
            "lease-ttl must be at least twice the election-timeout of {} (got {})",
            humantime::format_duration(timing.election_timeout_max),
            humantime::format_duration(lease.ttl)
        )));
    }
    if is_transient && settings.store.is_none() && settings.express.is_none() {
        return Err(invalid(format!(
            "a {role} requires store or express: use the same values as the cluster's nodes"
        )));
    }
    let defaults = BalanceConfig::default();
    let balance = BalanceConfig {
        mode: settings.balance.unwrap_or(defaults.mode),
        interval: settings.balance_interval.unwrap_or(defaults.interval),
        channel_load: settings
            .channel_load
            .map_or(defaults.channel_load, |it| it.as_u64()),
        channels_max: settings.channels_max.unwrap_or(defaults.channels_max),
        channels_in_use_min: settings
            .channels_in_use_min
            .unwrap_or(defaults.channels_in_use_min),
        scale_down_after: settings.scale_down_after.unwrap_or(defaults.scale_down_after),
    };
    if balance.channels_in_use_min == 0 {
        return Err(invalid("channels-in-use-min must be at least 1 (got 0)"));
    }
    if balance.scale_down_after < SCALE_DOWN_AFTER_MIN {
        return Err(invalid(format!(
            "scale-down-after must be at least {SCALE_DOWN_AFTER_MIN:?} (got {})",
            humantime::format_duration(balance.scale_down_after)
        )));
    }
    if balance.interval < BALANCE_INTERVAL_MIN {
        return Err(invalid(format!(
            "balance-interval must be at least {BALANCE_INTERVAL_MIN:?} (got {})",
            humantime::format_duration(balance.interval)
        )));
    }
    if balance.channel_load < CHANNEL_LOAD_MIN {
        return Err(invalid(format!(
            "channel-load must be at least {:.0} (got {})",
            ByteSize::b(CHANNEL_LOAD_MIN),
            super::exact_size(balance.channel_load)
        )));
    }
    Ok(Some(ClusterConfig {
        name: settings
            .cluster
            .clone()
            .unwrap_or_else(|| NAME_DEFAULT.to_owned()),
        node,
        role,
        zone: settings.zone.clone().unwrap_or_default(),
        peers,
        joins,
        cluster_addr,
        cluster_advertise,
        forward_addr: settings
            .forward_addr
            .unwrap_or_else(|| SocketAddr::new(cluster_addr.ip(), 0)),
        forward_advertise: settings.forward_advertise.clone(),
        connections_max: millrace_raft::grpc::CONNECTIONS_MAX,
        tls: tls_files(
            settings.cluster_tls_ca.clone(),
            settings.cluster_tls_cert.clone(),
            settings.cluster_tls_key.clone(),
            settings.cluster_plain,
        )?,
        lease,
        timing,
        balance,
    }))
}

/// The number of a transient node for one run. It is above all that people give, and below what JSON's readers take for whole.
fn fresh_number() -> NodeId {
    NodeId(FRONTENDS_FROM + rand::random_range(0..FRONTENDS_FROM))
}

/// Every address of a machine is none to another one: who follows it comes back to itself.
fn must_be_reachable(setting: &str, address: &str) -> Result<(), ConfigError> {
    match address.parse::<SocketAddr>() {
        Ok(addr) if addr.ip().is_unspecified() => Err(invalid(format!(
            "other nodes cannot connect to the wildcard address {address}: set --{setting} HOST:PORT"
        ))),
        _ => Ok(()),
    }
}

fn timing(election_timeout: Option<Duration>) -> Timing {
    match election_timeout {
        None => Timing::default(),
        Some(max) => Timing {
            heartbeat_interval: max / HEARTBEAT_PART,
            election_timeout_min: max / ELECTION_MIN_PART,
            election_timeout_max: max,
            ..Timing::default()
        },
    }
}

/// What those who talk to nodes of the cluster prove themselves with: all three files. `None` is talking in clear, and
/// only when `plain` asks for it.
pub fn tls_files(
    authority: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    plain: Option<bool>,
) -> Result<Option<TlsFiles>, ConfigError> {
    let plain = plain.unwrap_or(false);
    match (authority, certificate, key) {
        (None, None, None) if plain => Ok(None),
        _ if plain => Err(invalid("--cluster-plain cannot be combined with --cluster-tls-*")),
        (Some(authority), Some(certificate), Some(key)) => Ok(Some(TlsFiles {
            authority,
            certificate,
            key,
        })),
        (None, None, None) => Err(invalid(
            "cluster connections require mutual TLS: set --cluster-tls-ca, --cluster-tls-cert and \
             --cluster-tls-key, or use --cluster-plain if the network is private and all nodes run with it",
        )),
        _ => Err(invalid(
            "--cluster-tls-ca, --cluster-tls-cert and --cluster-tls-key must be set together",
        )),
    }
}

/// `1=HOST:PORT,2=HOST:PORT`, each node once.
pub fn parse_peers(list: &str) -> Result<Vec<PeerAddress>, ConfigError> {
    let mut seen = BTreeSet::new();
    list.split(',')
        .map(|item| {
            let bad = || invalid(format!("invalid peers entry {item:?}: expected N=HOST:PORT"));
            let (node, address) = item.trim().split_once('=').ok_or_else(bad)?;
            let node = NodeId(node.parse().map_err(|_| bad())?);
            let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
            if host.is_empty() || port.parse::<u16>().is_err() {
                return Err(bad());
            }
            if !seen.insert(node) {
                return Err(invalid(format!(
                    "peers lists node {node} twice: IDs must be unique"
                )));
            }
            Ok(PeerAddress {
                node,
                address: address.to_owned(),
            })
        })
        .collect()
}

fn invalid(why: impl Into<String>) -> ConfigError {
    ConfigError::Invalid(why.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;

    fn three() -> Settings {
        Settings {
            node_id: Some(2),
            cluster_addr: Some(([127, 0, 0, 1], 7002).into()),
            peers: Some("1=a:7001,2=b:7002,3=[::1]:7003".into()),
            cluster_plain: Some(true),
            ..Settings::default()
        }
    }

    #[test]
    fn a_node_that_names_no_others_is_alone() {
        assert!(resolve(&Settings::default()).unwrap().is_none());
    }

    #[test]
    fn what_is_left_out_follows_from_the_list() {
        let config = resolve(&three()).unwrap().unwrap();
        assert_eq!(config.cluster_advertise, "b:7002");
        assert_eq!(config.peers[2].address, "[::1]:7003");
        assert_eq!(config.lease.ttl, config.timing.election_timeout_max * 2);
        assert_eq!(config.forward_addr.port(), 0);
    }

    #[test]
    fn nodes_that_share_a_directory_have_no_log_and_write_more_chunks_at_a_time() {
        let settings = Settings {
            store: Some("file:///shared".into()),
            ..three()
        };
        assert_eq!(NodeConfig::resolve(settings).unwrap().inflight_chunks, 4);
    }

    #[test]
    fn a_node_that_peers_does_not_list_forms_no_cluster() {
        let later = Settings {
            node_id: Some(4),
            cluster_advertise: Some("d:7004".into()),
            ..three()
        };
        let config = resolve(&later).unwrap().unwrap();
        assert!(config.peers.is_empty() && !config.is_transient());
    }

    #[test]
    fn what_cannot_work_is_refused_with_a_reason() {
        let refused = |change: fn(&mut Settings)| {
            let mut settings = three();
            change(&mut settings);
            resolve(&settings).unwrap_err().to_string()
        };
        assert!(refused(|s| s.node_id = None).contains("must be set together"));
        assert!(refused(|s| s.peers = Some("2=b".into())).contains("HOST:PORT"));
        assert!(refused(|s| s.peers = Some("2=b:1,2=c:1".into())).contains("twice"));
        assert!(refused(|s| s.cluster_plain = None).contains("cluster-tls-ca"));
        assert!(refused(|s| s.cluster_tls_ca = Some("ca.pem".into())).contains("cannot be combined"));
        let half = |s: &mut Settings| {
            s.cluster_plain = None;
            s.cluster_tls_key = Some("node.key".into());
        };
        assert!(refused(half).contains("must be set together"));
        let everywhere = |s: &mut Settings| {
            s.peers = None;
            s.cluster_addr = Some(([0, 0, 0, 0], 7002).into());
        };
        assert!(refused(everywhere).contains("--cluster-advertise HOST:PORT"));
        assert!(refused(|s| s.forward_advertise = Some("[::]:7003".into())).contains("--forward-advertise"));
        assert!(refused(|s| s.lease_ttl = Some(Duration::from_secs(1))).contains("at least twice"));
    }
}
