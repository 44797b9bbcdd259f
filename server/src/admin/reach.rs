//! How every operator command finds a node and authenticates to it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use millrace_api::printable;
use millrace_server_base::env::Env;
use millrace_server_base::socket;
use millrace_server_node::config::{
    CLUSTER_NAME_DEFAULT, ConfigError, DATA_DIR_DEFAULT, MetadataMode, Settings, parse_addr, parse_peers,
    tls_files,
};
use millrace_server_node::data_dir::socket_in;

use super::client::{Client, Reach};
use super::dev_nodes;
use crate::output;

/// The node that is asked if the settings name a cluster but none of its addresses.
const NODE_DEFAULT: &str = "127.0.0.1:9080";

// The connection options of all operator commands. No doc comment: it could replace a command's description.
#[derive(Debug, Clone, Default, Args)]
pub struct ReachArgs {
    /// Config file of a node, which supplies defaults for the connection options
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG", global = true)]
    pub config: Option<PathBuf>,

    /// Data directory of a node or of `millrace dev` on this machine, to connect through its socket [default: from this machine's
    /// settings, or ./millrace-data]
    #[arg(long, value_name = "DIR", global = true, conflicts_with = "nodes")]
    pub data_dir: Option<PathBuf>,

    /// Cluster address of any node; repeatable or comma-separated [default: the nodes in this machine's
    /// settings, or 127.0.0.1:9080]
    #[arg(long = "node", value_name = "HOST:PORT", global = true, value_delimiter = ',', value_parser = host_and_port)]
    pub nodes: Vec<String>,

    /// Cluster name [default: millrace]
    #[arg(long, value_name = "NAME", env = "MILLRACE_CLUSTER", global = true)]
    pub cluster: Option<String>,

    /// CA certificate of the cluster (PEM)
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_CA", global = true)]
    pub cluster_tls_ca: Option<PathBuf>,

    /// Client certificate signed by the cluster's CA (PEM)
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_CERT", global = true)]
    pub cluster_tls_cert: Option<PathBuf>,

    /// Private key for --cluster-tls-cert (PEM)
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_KEY", global = true)]
    pub cluster_tls_key: Option<PathBuf>,

    /// Connect without TLS, to nodes that run with --cluster-plain
    #[arg(long, value_name = "BOOL", env = "MILLRACE_CLUSTER_PLAIN", num_args = 0..=1, require_equals = true,
          value_parser = clap::builder::BoolishValueParser::new(), default_missing_value = "true", global = true)]
    pub cluster_plain: Option<bool>,

    /// Print JSON output
    #[arg(long, global = true)]
    pub json: bool,

    /// Timeout for the command [default: 15s; 10m for check, status --wait and commands that wait for a membership change; none for
    /// those that read or copy all stored data; 30s per request for token and usage]
    #[arg(long, value_name = "DURATION", global = true, value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,

    /// The settings of a node on this machine.
    #[arg(long, hide = true, env = "MILLRACE_PEERS", global = true)]
    pub peers: Option<String>,
    #[arg(long, hide = true, env = "MILLRACE_CLUSTER_ADDR", global = true)]
    pub cluster_addr: Option<String>,
    #[arg(long, hide = true, env = "MILLRACE_CLUSTER_ADVERTISE", global = true)]
    pub cluster_advertise: Option<String>,
    #[arg(long, hide = true, env = "MILLRACE_NODE_ID", global = true)]
    pub own_node_id: Option<String>,
    /// Apart from --data-dir, because the variable is also set for cluster nodes and selects no socket there.
    #[arg(long, hide = true, env = "MILLRACE_DATA_DIR", global = true)]
    pub own_data_dir: Option<PathBuf>,
}

/// Which of the nodes in this machine's settings a command may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    AnyNode,
    /// Only the node on this machine, if the settings identify it.
    OwnNode,
}

impl ReachArgs {
    /// Reads the settings and makes a client for any node.
    pub(super) fn client(&self, env: Env, timeout: Duration) -> anyhow::Result<Client> {
        self.client_for(self.resolve(self.settings()?, Scope::AnyNode)?, env, timeout)
    }

    /// The client's deadline is --timeout from now, or else `timeout`.
    pub(super) fn client_for(&self, reach: Reach, env: Env, timeout: Duration) -> anyhow::Result<Client> {
        Client::new(reach, env, self.timeout.unwrap_or(timeout))
    }

    /// The settings in --config, overridden by flags and variables. Call it only once, because the file may be a pipe.
    pub(super) fn settings(&self) -> Result<Settings, ConfigError> {
        let path = self.config.as_deref().filter(|_| self.data_dir.is_none());
        Ok(self.overriding(path.map(Settings::from_file).transpose()?.unwrap_or_default()))
    }

    pub(super) fn overriding(&self, file: Settings) -> Settings {
        let args = self.clone();
        Settings {
            data_dir: args.own_data_dir.or(file.data_dir),
            node_id: args.own_node_id.and_then(|id| id.parse().ok()).or(file.node_id),
            peers: args.peers.or(file.peers),
            cluster: args.cluster.or(file.cluster),
            cluster_advertise: args.cluster_advertise.or(file.cluster_advertise),
            cluster_tls_ca: args.cluster_tls_ca.or(file.cluster_tls_ca),
            cluster_tls_cert: args.cluster_tls_cert.or(file.cluster_tls_cert),
            cluster_tls_key: args.cluster_tls_key.or(file.cluster_tls_key),
            cluster_plain: args.cluster_plain.or(file.cluster_plain),
            ..file
        }
    }

    /// Where the admin service is: at --data-dir, else in the cluster that the options name, else in the data directory
    /// of the settings.
    pub(super) fn resolve(&self, settings: Settings, scope: Scope) -> Result<Reach, ConfigError> {
        if let Some(dir) = &self.data_dir {
            return at_data_dir(dir, scope);
        }
        if self.names_cluster(&settings) {
            return Ok(Reach {
                nodes: self.addresses(&settings, scope)?,
                cluster: settings.cluster.unwrap_or_else(|| CLUSTER_NAME_DEFAULT.into()),
                tls: tls_files(
                    settings.cluster_tls_ca,
                    settings.cluster_tls_cert,
                    settings.cluster_tls_key,
                    settings.cluster_plain,
                )?,
            });
        }
        match own_data_dir(&settings) {
            Some(dir) => at_data_dir(dir, scope),
            None => Err(ConfigError::Invalid(
                "a node with metadata = store accepts operator commands only at the socket in its data \
                 directory, and the settings name none: set data-dir and restart the node"
                    .into(),
            )),
        }
    }

    /// A cluster cannot be reached without TLS files or --cluster-plain, so these also show that one is meant.
    fn names_cluster(&self, settings: &Settings) -> bool {
        !self.nodes.is_empty()
            || self.peers.is_some()
            || self.cluster_addr.is_some()
            || self.cluster_advertise.is_some()
            || settings.cluster_addr.is_some()
            || settings.cluster_tls_ca.is_some()
            || settings.cluster_tls_cert.is_some()
            || settings.cluster_tls_key.is_some()
            || settings.cluster_plain == Some(true)
    }

    /// The cluster addresses to try, in order.
    fn addresses(&self, settings: &Settings, scope: Scope) -> Result<Vec<String>, ConfigError> {
        if !self.nodes.is_empty() {
            return Ok(self.nodes.clone());
        }
        let peers = settings.peers.as_deref().map_or(Ok(Vec::new()), parse_peers)?;
        let mut nodes = Vec::from_iter(settings.cluster_advertise.clone());
        // The listen address is the last choice, because a certificate may not name it.
        let in_file = settings.cluster_addr.map(|addr| addr.to_string());
        let listen = self.cluster_addr.clone().or(in_file);
        if scope == Scope::OwnNode {
            let listed = peers.iter().find(|peer| Some(peer.node.0) == settings.node_id);
            nodes.extend(listed.map(|peer| peer.address.clone()));
            let bound = listen.as_deref().and_then(|addr| parse_addr(addr).ok());
            let bound = bound
                .or(settings.cluster_addr)
                .filter(|addr| !addr.ip().is_unspecified());
            nodes.extend(bound.map(|addr| addr.to_string()));
            if let Some(own) = nodes.first() {
                return Ok(vec![own.clone()]);
            }
        }
        nodes.extend(peers.into_iter().map(|peer| peer.address));
        if nodes.is_empty() {
            let listen = listen.unwrap_or_else(|| NODE_DEFAULT.into());
            nodes.push(match listen.parse::<SocketAddr>() {
                // Also for `[::]`, because existing certificates may name only this loopback address.
                Ok(addr) if addr.ip().is_unspecified() => format!("127.0.0.1:{}", addr.port()),
                _ => listen,
            });
        }
        Ok(nodes)
    }
}

/// Prints a [`Client::location_note`].
pub(super) fn note_location(note: Option<String>) {
    if let Some(note) = note {
        output::note(&format!("millrace: {}\n", printable::line(&note)));
    }
}

/// The data directory of the node that has these settings, if it has one.
fn own_data_dir(settings: &Settings) -> Option<&Path> {
    let default = (settings.metadata != Some(MetadataMode::Store)).then_some(Path::new(DATA_DIR_DEFAULT));
    settings.data_dir.as_deref().or(default)
}

pub(super) fn own_socket(settings: &Settings) -> Option<PathBuf> {
    own_data_dir(settings).map(socket_in)
}

/// The members of a cluster take operator commands only at their cluster addresses.
fn at_data_dir(dir: &Path, scope: Scope) -> Result<Reach, ConfigError> {
    let below = dev_nodes::below(dir);
    let mut nodes = Vec::from_iter(dev_nodes::cluster_addr_of(dir));
    nodes.extend(below.iter().filter_map(|node| node.cluster_addr.clone()));
    if scope == Scope::OwnNode {
        nodes.truncate(1);
    }
    if nodes.is_empty() {
        let location = below.first().inspect(|node| node.note_if_location());
        let path = socket_in(location.map_or(dir, |node| node.data_dir.as_path()));
        if dev_nodes::exported_url().is_some() && !socket::is_served(&path) {
            output::note(
                "millrace: this command cannot reach `dev --ephemeral`, which has no data directory; \
                 run `dev` without that flag\n",
            );
        }
        return at_socket(&path);
    }
    Ok(Reach {
        cluster: dev_nodes::CLUSTER.to_owned(),
        nodes,
        tls: None,
    })
}

fn at_socket(path: &Path) -> Result<Reach, ConfigError> {
    let absolute = std::path::absolute(path).map_err(|cause| ConfigError::unreadable(path, cause))?;
    let address = absolute.into_os_string().into_string();
    let address =
        address.map_err(|path| ConfigError::Invalid(format!("the path {path:?} is not valid UTF-8")))?;
    Ok(Reach {
        cluster: CLUSTER_NAME_DEFAULT.to_owned(),
        nodes: vec![address],
        tls: None,
    })
}

pub(super) fn host_and_port(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok_and(|port| port != 0) =>
        {
            Ok(text.to_owned())
        }
        _ => Err("expected HOST:PORT".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(args: &ReachArgs) -> Result<Reach, ConfigError> {
        args.resolve(args.settings()?, Scope::AnyNode)
    }

    fn plain() -> ReachArgs {
        ReachArgs {
            cluster_plain: Some(true),
            ..ReachArgs::default()
        }
    }

    #[test]
    fn without_settings_a_node_on_this_machine_is_asked() {
        let reach = resolve(&plain()).unwrap();
        assert_eq!(
            (reach.cluster.as_str(), &reach.nodes[..]),
            ("millrace", &["127.0.0.1:9080".to_owned()][..])
        );
        assert!(reach.tls.is_none());
    }

    #[test]
    fn the_settings_of_a_node_say_whom_to_ask_and_flags_win() {
        let own = ReachArgs {
            peers: Some("1=a:7001,2=b:7002".into()),
            cluster_addr: Some("0.0.0.0:7001".into()),
            ..plain()
        };
        assert_eq!(resolve(&own).unwrap().nodes, ["a:7001", "b:7002"]);
        let named = ReachArgs {
            nodes: vec!["c:7003".into()],
            ..own
        };
        assert_eq!(resolve(&named).unwrap().nodes, ["c:7003"]);
        let added = ReachArgs {
            cluster_addr: Some("0.0.0.0:7004".into()),
            ..plain()
        };
        assert_eq!(resolve(&added).unwrap().nodes, ["127.0.0.1:7004"]);
    }

    #[test]
    fn only_the_own_node_is_used_if_the_settings_identify_it() {
        for (line, expected) in [
            ("cluster-advertise = 'c:3'", "c:3"),
            ("node-id = 2", "b:2"),
            ("cluster-addr = '127.0.0.1:4'", "127.0.0.1:4"),
            ("cluster-addr = '0.0.0.0:4'", "a:1,b:2"),
        ] {
            let settings = Settings::from_toml(&format!("peers = '1=a:1,2=b:2'\n{line}")).unwrap();
            let nodes = plain().addresses(&settings, Scope::OwnNode).unwrap();
            assert_eq!(nodes.join(","), expected);
        }
    }

    #[test]
    fn a_file_of_settings_is_read_as_the_node_reads_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "cluster = 'eu'\nnode-id = 1\ncluster-addr = '127.0.0.1:7001'\ncluster-tls-ca = 'ca.pem'\n\
                    cluster-tls-cert = 'node.pem'\ncluster-tls-key = 'node.key'";
        std::fs::write(file.path(), text).unwrap();
        let args = ReachArgs {
            config: Some(file.path().to_owned()),
            ..ReachArgs::default()
        };
        let reach = resolve(&args).unwrap();
        assert_eq!(
            (reach.cluster.as_str(), &reach.nodes[..]),
            ("eu", &["127.0.0.1:7001".to_owned()][..])
        );
        assert_eq!(reach.tls.unwrap().certificate, PathBuf::from("node.pem"));
    }

    #[test]
    fn talking_in_clear_is_asked_for_and_never_assumed() {
        let refused = |args: ReachArgs| resolve(&args).unwrap_err().to_string();
        let unsaid = ReachArgs {
            nodes: vec!["a:7001".into()],
            ..ReachArgs::default()
        };
        assert!(refused(unsaid).contains("--cluster-tls-ca"));
        let both = ReachArgs {
            cluster_tls_ca: Some("ca.pem".into()),
            ..plain()
        };
        assert!(refused(both.clone()).contains("cannot be combined"));
        let half = ReachArgs {
            cluster_plain: None,
            ..both
        };
        assert!(refused(half).contains("must be set together"));
    }

    #[test]
    fn the_socket_is_used_unless_a_cluster_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let socket = |settings: &str, args: ReachArgs| {
            std::fs::write(file.path(), settings).unwrap();
            let args = ReachArgs {
                config: Some(file.path().to_owned()),
                ..args
            };
            resolve(&args).map(|reach| reach.socket().map(Path::to_owned))
        };
        let none = ReachArgs::default;
        let default = socket("", none()).unwrap().unwrap();
        assert!(default.ends_with("millrace-data/api.sock"));
        assert_eq!(
            socket("data-dir = '/f'", none()).unwrap(),
            Some("/f/api.sock".into())
        );

        let variable = || ReachArgs {
            own_data_dir: Some("/v".into()),
            ..none()
        };
        assert_eq!(
            socket("data-dir = '/f'", variable()).unwrap(),
            Some("/v/api.sock".into())
        );
        assert_eq!(socket("cluster-plain = true", variable()).unwrap(), None);
        let flag = ReachArgs {
            data_dir: Some("/d".into()),
            ..variable()
        };
        assert_eq!(
            socket("cluster-plain = true", flag).unwrap(),
            Some("/d/api.sock".into())
        );

        let without = socket("metadata = 'store'", none()).unwrap_err().to_string();
        assert!(without.contains("set data-dir"), "{without}");
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        assert!(host_and_port("[::1]:9080").is_ok());
        for bad in ["9080", ":9080", "a", "a:", "a:0", "a:70000", "/a:1"] {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
    }
}
