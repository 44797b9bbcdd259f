//! How every operator command finds a node and authenticates to it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use millrace_server_base::env::Env;

use super::client::Client;
use crate::config::{
    CLUSTER_NAME_DEFAULT, ConfigError, DATA_DIR_DEFAULT, MetadataMode, Settings, TlsFiles, tls_files,
};
use crate::data_dir::socket_in;

/// The node that is asked if the settings name a cluster but none of its addresses.
const NODE_DEFAULT: &str = "127.0.0.1:9080";

// The connection options of all operator commands. No doc comment: it could replace a command's description.
#[derive(Debug, Clone, Default, Args)]
pub struct ReachArgs {
    /// Config file of a node, which supplies defaults for the connection options
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG", global = true)]
    pub config: Option<PathBuf>,

    /// Data directory of a node on this machine, to connect through its socket [default: from this machine's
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

    /// Timeout for the command [default: 15s; 10m for check and for commands that wait for a membership change; none for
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

/// Which cluster, where, and how.
#[derive(Debug, Clone)]
pub struct Reach {
    pub cluster: String,
    /// Cluster addresses, or the absolute path of one socket. Never empty.
    pub nodes: Vec<String>,
    pub tls: Option<TlsFiles>,
}

impl Reach {
    fn at_socket(path: &Path) -> Result<Self, ConfigError> {
        let absolute = std::path::absolute(path).map_err(|cause| ConfigError::unreadable(path, cause))?;
        let address = absolute.into_os_string().into_string();
        let address =
            address.map_err(|path| ConfigError::Invalid(format!("the path {path:?} is not valid UTF-8")))?;
        Ok(Self {
            cluster: CLUSTER_NAME_DEFAULT.to_owned(),
            nodes: vec![address],
            tls: None,
        })
    }

    /// The socket in a data directory, if the node is reached there.
    pub fn socket(&self) -> Option<&Path> {
        let path = Path::new(self.nodes.first()?);
        path.is_absolute().then_some(path)
    }
}

impl ReachArgs {
    /// A client of the admin service. Its deadline is --timeout from now, or else `timeout`.
    pub fn client(&self, env: Env, timeout: Duration) -> anyhow::Result<Client> {
        Client::new(self.resolve()?, env, self.timeout.unwrap_or(timeout))
    }

    /// Where the admin service is: at --data-dir, else in the cluster that the options name, else in the data directory
    /// of the settings.
    pub fn resolve(&self) -> Result<Reach, ConfigError> {
        if let Some(dir) = &self.data_dir {
            return Reach::at_socket(&socket_in(dir));
        }
        let file = self.file()?;
        if self.names_cluster(&file) {
            return self.in_cluster(&file);
        }
        match self.own_socket(&file) {
            Some(socket) => Reach::at_socket(&socket),
            None => Err(ConfigError::Invalid(
                "a node with metadata = store accepts operator commands only at the socket in its data \
                 directory, and the settings name none: set data-dir and restart the node"
                    .into(),
            )),
        }
    }

    /// The settings in --config; none without that option.
    pub fn file(&self) -> Result<Settings, ConfigError> {
        match &self.config {
            None => Ok(Settings::default()),
            Some(path) => Settings::from_file(path),
        }
    }

    /// The socket of the node that this machine's settings describe; `None` if it has no data directory.
    pub fn own_socket(&self, file: &Settings) -> Option<PathBuf> {
        let default = (file.metadata != Some(MetadataMode::Store)).then_some(Path::new(DATA_DIR_DEFAULT));
        let dir = self.own_data_dir.as_deref().or(file.data_dir.as_deref());
        dir.or(default).map(socket_in)
    }

    /// The cluster address of the node that this machine's settings describe; `None` if they do not say.
    pub fn own_address(&self) -> Result<Option<String>, ConfigError> {
        let file = self.file()?;
        let id = self
            .own_node_id
            .as_ref()
            .and_then(|id| id.parse().ok())
            .or(file.node_id);
        let peers = self.peers.as_deref().or(file.peers.as_deref());
        let peers = peers.map(crate::config::parse_peers).transpose()?;
        let listed = peers.into_iter().flatten().find(|peer| Some(peer.node.0) == id);
        let listens = self
            .cluster_addr
            .as_ref()
            .and_then(|addr| crate::config::parse_addr(addr).ok());
        let listens = listens
            .or(file.cluster_addr)
            .filter(|addr| !addr.ip().is_unspecified());
        let advertised = self.cluster_advertise.clone().or(file.cluster_advertise);
        Ok(advertised
            .or(listed.map(|peer| peer.address))
            .or(listens.map(|addr| addr.to_string())))
    }

    /// The private key for a cluster, if the options name one.
    pub fn key<'a>(&'a self, file: &'a Settings) -> Option<&'a Path> {
        self.cluster_tls_key
            .as_deref()
            .or(file.cluster_tls_key.as_deref())
    }

    /// A cluster cannot be reached without TLS files or --cluster-plain, so these show that one is meant.
    fn names_cluster(&self, file: &Settings) -> bool {
        let has_address = !self.nodes.is_empty()
            || self.peers.is_some()
            || self.cluster_addr.is_some()
            || self.cluster_advertise.is_some()
            || file.cluster_addr.is_some();
        has_address
            || !matches!(
                (self.tls_paths(file), self.plain(file)),
                ([None, None, None], None | Some(false))
            )
    }

    fn in_cluster(&self, file: &Settings) -> Result<Reach, ConfigError> {
        let nodes = if self.nodes.is_empty() {
            self.own_nodes(file)?
        } else {
            self.nodes.clone()
        };
        let cluster = self.cluster.clone().or_else(|| file.cluster.clone());
        let [authority, certificate, key] = self.tls_paths(file);
        Ok(Reach {
            cluster: cluster.unwrap_or_else(|| CLUSTER_NAME_DEFAULT.to_owned()),
            nodes,
            tls: tls_files(authority, certificate, key, self.plain(file))?,
        })
    }

    /// What the settings of a node on this machine say.
    fn own_nodes(&self, file: &Settings) -> Result<Vec<String>, ConfigError> {
        let advertised = self
            .cluster_advertise
            .clone()
            .or_else(|| file.cluster_advertise.clone());
        let listens = self.cluster_addr.clone();
        let listens = listens.or_else(|| file.cluster_addr.map(|addr| addr.to_string()));
        let mut nodes: Vec<String> = advertised.into_iter().collect();
        if let Some(peers) = self.peers.as_ref().or(file.peers.as_ref()) {
            let peers = crate::config::parse_peers(peers)?;
            nodes.extend(peers.into_iter().map(|peer| peer.address));
        }
        // Where a node listens is the last choice: it may be every address, and no name that a certificate has.
        if nodes.is_empty() {
            nodes.extend(listens.map(|addr| reachable(&addr)));
        }
        if nodes.is_empty() {
            nodes.push(NODE_DEFAULT.to_owned());
        }
        Ok(nodes)
    }

    /// The CA, the certificate and the key.
    fn tls_paths(&self, file: &Settings) -> [Option<PathBuf>; 3] {
        let given = |own: &Option<PathBuf>, file: &Option<PathBuf>| own.clone().or_else(|| file.clone());
        [
            given(&self.cluster_tls_ca, &file.cluster_tls_ca),
            given(&self.cluster_tls_cert, &file.cluster_tls_cert),
            given(&self.cluster_tls_key, &file.cluster_tls_key),
        ]
    }

    fn plain(&self, file: &Settings) -> Option<bool> {
        self.cluster_plain.or(file.cluster_plain)
    }
}

/// An address at which to ask a node that listens on this one: every address means this machine, too.
fn reachable(listens: &str) -> String {
    match listens.parse::<SocketAddr>() {
        Ok(addr) if addr.ip().is_unspecified() => format!("127.0.0.1:{}", addr.port()),
        _ => listens.to_owned(),
    }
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

    fn plain() -> ReachArgs {
        ReachArgs {
            cluster_plain: Some(true),
            ..ReachArgs::default()
        }
    }

    #[test]
    fn without_settings_a_node_on_this_machine_is_asked() {
        let reach = plain().resolve().unwrap();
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
        assert_eq!(own.resolve().unwrap().nodes, ["a:7001", "b:7002"]);
        let named = ReachArgs {
            nodes: vec!["c:7003".into()],
            ..own
        };
        assert_eq!(named.resolve().unwrap().nodes, ["c:7003"]);
        let added = ReachArgs {
            cluster_addr: Some("0.0.0.0:7004".into()),
            ..plain()
        };
        assert_eq!(added.resolve().unwrap().nodes, ["127.0.0.1:7004"]);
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
        let reach = args.resolve().unwrap();
        assert_eq!(
            (reach.cluster.as_str(), &reach.nodes[..]),
            ("eu", &["127.0.0.1:7001".to_owned()][..])
        );
        assert_eq!(reach.tls.unwrap().certificate, PathBuf::from("node.pem"));
    }

    #[test]
    fn talking_in_clear_is_asked_for_and_never_assumed() {
        let refused = |args: ReachArgs| args.resolve().unwrap_err().to_string();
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
            args.resolve().map(|reach| reach.socket().map(Path::to_owned))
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
