//! What an operator can set: by flag, by environment (`MILLRACE_*`), by TOML file, in this order of precedence, over
//! the defaults of the command.

#![allow(rustdoc::bare_urls, reason = "doc comments here are also the help text")]

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use clap::builder::BoolishValueParser;
use millrace_api::name::{BasinName, LocationName};
use millrace_raft::group::Thresholds;
use millrace_server_backup::Schedule;
use millrace_server_base::space::SpaceOptions;
use millrace_server_base::text_file;
use millrace_server_protocols::http::DurableOptions;
use millrace_server_service::clusters::ClusterOptions;
use millrace_wal::segment::CHAIN_ENTRIES_MAX;
use serde::Deserialize;

mod auth;
mod backup;
mod cache;
mod cluster;
mod cors;
mod durable;
mod erasure;
mod express;
mod given;
#[cfg(test)]
mod help_tests;
mod linger;
mod memory;
mod metadata;
mod secrets;
mod store;
mod tasks;
mod traces;

pub use self::auth::{AuthConfig, AuthMode, RootToken};
pub use self::cluster::NAME_DEFAULT as CLUSTER_NAME_DEFAULT;
pub use self::cluster::{parse_peers, tls_files};
pub use self::erasure::EraseWithin;
pub use self::memory::{MEMORY_MIN, MemoryConfig, MemoryLimit, parse_memory};
pub use self::metadata::MetadataMode;
pub use self::traces::{RATIO_DEFAULT as TRACE_RATIO_DEFAULT, collector as otlp_collector};
pub use millrace_server_base::config::*;
pub use millrace_server_maintenance::index::IndexPace;
pub use millrace_server_protocols::web::{Cors, Origins};

/// Declares the settings, and how one level of precedence is laid over another, from the same list.
macro_rules! settings {
    ($(#[$of_all:meta])* pub struct $Settings:ident { $($(#[$of_one:meta])* pub $field:ident: $Type:ty,)* }) => {
        $(#[$of_all])*
        pub struct $Settings {
            $($(#[$of_one])* pub $field: $Type,)*
        }

        impl std::fmt::Debug for $Settings {
            /// Only the names of those that are set: values may be secret.
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_set().entries(self.names()).finish()
            }
        }

        impl $Settings {
            /// The fields that are set.
            fn names(&self) -> Vec<&'static str> {
                let names = [$(self.$field.is_some().then_some(stringify!($field)),)*];
                names.into_iter().flatten().collect()
            }

            /// These settings, and where they are silent the `lower` ones.
            pub fn over(self, lower: $Settings) -> $Settings {
                $Settings { $($field: self.$field.or(lower.$field),)* }
            }
        }
    };
}

settings! {
/// Every setting, each of them optional: one level of precedence.
#[derive(Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Settings {
    /// Directory for this node's metadata [default: ./millrace-data]
    ///
    /// Holds the metadata in meta/ and, if this node's disk is a replica store, its data in zone/. With the
    /// default --store it also holds the records. Only one process can use the directory at a time; the lock on
    /// the file `lock` is released when the process exits. With --metadata store there is no default, and the
    /// directory holds only a disposable cache and the socket for `millrace token`.
    #[arg(long, value_name = "DIR", env = "MILLRACE_DATA_DIR", help_heading = "Storage")]
    pub data_dir: Option<PathBuf>,

    /// Object store for records, such as s3://BUCKET/PREFIX [default: file://DATA_DIR/store]
    ///
    /// One of file:///DIR, s3://BUCKET/PREFIX?endpoint=URL&region=NAME, gs://BUCKET/PREFIX,
    /// az://CONTAINER/PREFIX, memory:// (lost on exit) or `none`. Credentials come from the environment
    /// (AWS_ACCESS_KEY_ID and similar). With `none`, all streams are served as Express streams and their
    /// segments are stored in the replica stores; this is the default for a cluster node with --express. All
    /// nodes of a cluster must use the same store. A data directory is permanently tied to its store, including
    /// `none`.
    #[arg(long, value_name = "URL", env = "MILLRACE_STORE", hide_env_values = true,
          help_heading = "Storage")]
    pub store: Option<String>,

    /// Where the metadata is kept [default: disk]
    ///
    /// With `store`, a standalone node needs no persistent disk, and without --data-dir it writes no local
    /// files. The process that started last takes the store over, and an earlier one exits. Requires a --store
    /// with conditional writes; cannot be combined with --cluster-addr or --express. A store is permanently
    /// tied to the mode that first used it.
    #[arg(long, value_name = "MODE", env = "MILLRACE_METADATA", help_heading = "Storage",
          hide_short_help = true)]
    pub metadata: Option<MetadataMode>,

    /// Free space that appends must leave on each volume that holds records [default: 1/16 of the volume,
    /// from 32MiB to 1GiB]
    ///
    /// The reserve lets flushes, compaction, deletions and restarts work on a full disk. Increase it if other
    /// programs write to the volume, or if the metadata is larger than half of the reserve. May exceed 4 GiB.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_DISK_RESERVE", help_heading = "Storage",
          hide_short_help = true)]
    pub disk_reserve: Option<ByteSize>,

    /// TOML or JSON file of basins and streams to create or update at startup
    ///
    /// Applied at every start, before requests are served. Missing basins and streams are created, differing
    /// configurations are replaced, and anything not in the file is left unchanged. A mistake in the file
    /// fails startup. An entry that is refused for another reason is logged, and retried while the node serves.
    #[arg(long, value_name = "FILE", env = "MILLRACE_INIT_FILE", help_heading = "Storage")]
    pub init_file: Option<PathBuf>,

    /// Listen address for the HTTP and gRPC APIs [default: 127.0.0.1:8080]
    ///
    /// Port 0 picks a free port, which is printed in the `listening` line. A new cluster on an address other
    /// than loopback requires --auth.
    #[arg(long, value_name = "HOST:PORT", env = "MILLRACE_HTTP_ADDR", value_parser = parse_addr,
          help_heading = "Network")]
    #[serde(default, deserialize_with = "deserialize_addr")]
    pub http_addr: Option<SocketAddr>,

    /// Domain under which basins are also served as subdomains: {basin}.DOMAIN
    ///
    /// Lets clients name the basin in the host name instead of the s2-basin header.
    #[arg(long, value_name = "DOMAIN", env = "MILLRACE_BASIN_DOMAIN", help_heading = "Network",
          hide_short_help = true)]
    pub basin_domain: Option<String>,

    /// Name of this cluster's location [default: local]
    ///
    /// Shown in /v1/locations and with each basin. The location always offers the storage classes standard
    /// and express (the default). 1 to 64 characters from A-Z, a-z, 0-9, colon, period and hyphen. Must be
    /// the same on every node. A cluster that has joined others keeps the name it had then.
    #[arg(long, value_name = "NAME", env = "MILLRACE_LOCATION", help_heading = "Network",
          hide_short_help = true)]
    pub location: Option<String>,

    /// CA certificates (PEM) that verify the other clusters of the account [default: the system's]
    #[arg(long, value_name = "FILE", env = "MILLRACE_LOCATION_CA", help_heading = "Network",
          hide_short_help = true)]
    pub location_ca: Option<PathBuf>,

    /// Comma-separated origins that may call the API from a browser, or `*` for any [default: loopback
    /// origins; with tokens, any]
    ///
    /// Example: https://app.example,http://localhost:3000. Only the listed origins are allowed, and they may
    /// send cookies and other credentials. With `*` and without tokens, any web page has full access. Cannot
    /// be combined with --no-cors.
    #[arg(long, value_name = "ORIGINS", env = "MILLRACE_CORS_ORIGINS", help_heading = "Network",
          hide_short_help = true)]
    pub cors_origins: Option<String>,

    /// Disable CORS, so that browsers block cross-origin requests to the API
    #[arg(long, value_name = "BOOL", env = "MILLRACE_NO_CORS", num_args = 0..=1,
          value_parser = BoolishValueParser::new(),
          default_missing_value = "true", hide_possible_values = true, help_heading = "Network",
          hide_short_help = true)]
    pub no_cors: Option<bool>,

    /// Serve the web console at /console [default: false; true in `dev` and `lite`]
    ///
    /// The console calls the API with its user's access token, and can do no more than that token.
    #[arg(long, value_name = "BOOL", env = "MILLRACE_CONSOLE", num_args = 0..=1,
          value_parser = BoolishValueParser::new(),
          default_missing_value = "true", hide_possible_values = true, help_heading = "Network")]
    pub console: Option<bool>,

    /// Create and accept signed read links [default: true]
    ///
    /// Links are signed with the token hashes in the metadata, so anyone who can read a backup or a data directory can
    /// forge them. To rule that out, set this to false on every voter. Other nodes without the setting follow the leader.
    #[arg(long, value_name = "BOOL", env = "MILLRACE_READ_LINKS", num_args = 0..=1,
          value_parser = BoolishValueParser::new(),
          default_missing_value = "true", hide_possible_values = true, help_heading = "Network",
          hide_short_help = true)]
    pub read_links: Option<bool>,

    /// Basin for Durable Streams requests that name none
    ///
    /// Without it, their URLs need the prefix /b/BASIN or a host under --basin-domain. The first PUT creates this basin, if
    /// its token may.
    #[arg(long, value_name = "BASIN", env = "MILLRACE_DEFAULT_BASIN", help_heading = "Network",
          hide_short_help = true)]
    pub default_basin: Option<String>,

    /// How long a Durable Streams long poll waits for records [default: 20s]
    ///
    /// Keep it below the timeouts of proxies and clients; the Python client's is 30s. From 100ms to 10m.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_LONG_POLL_TIMEOUT",
          value_parser = humantime::parse_duration, help_heading = "Network", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub long_poll_timeout: Option<Duration>,


    /// Maximum number of concurrent client connections [default: 10000]
    ///
    /// Up to 256 more are accepted while the node makes room. It closes connections that never authenticated
    /// first, then those of the token and address with the most. At least 1. A low open files limit lowers it.
    #[arg(long, value_name = "N", env = "MILLRACE_CONNECTIONS_MAX", help_heading = "Network",
          hide_short_help = true)]
    pub connections_max: Option<usize>,

    /// How long a connection without requests is kept open [default: 75s]
    ///
    /// From 1s to 24h. Must be longer than the idle timeout of any proxy or load balancer in front of the
    /// node, or requests will be lost.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_HTTP_IDLE_TIMEOUT",
          value_parser = humantime::parse_duration, help_heading = "Network", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub http_idle_timeout: Option<Duration>,

    /// TLS certificate chain (PEM)
    ///
    /// Enables TLS for clients. Requires --tls-key. Reloaded when it changes, and on SIGHUP.
    #[arg(long, value_name = "FILE", env = "MILLRACE_TLS_CERT", help_heading = "TLS")]
    pub tls_cert: Option<PathBuf>,

    /// TLS private key (PEM)
    ///
    /// Requires --tls-cert. Reloaded together with it.
    #[arg(long, value_name = "FILE", env = "MILLRACE_TLS_KEY", help_heading = "TLS")]
    pub tls_key: Option<PathBuf>,

    /// Serve TLS with a self-signed certificate for localhost
    ///
    /// For testing. A new certificate is generated at every start. Cannot be combined with --tls-cert or
    /// --tls-key.
    #[arg(long, value_name = "BOOL", env = "MILLRACE_TLS_SELF", num_args = 0..=1,
          value_parser = BoolishValueParser::new(),
          default_missing_value = "true", hide_possible_values = true, help_heading = "TLS")]
    pub tls_self: Option<bool>,

    /// Client authentication mode [default: none, or tokens if ever set]
    ///
    /// Must be set to create a cluster on an --http-addr other than loopback. On a voter, `tokens` turns
    /// authentication on for the whole cluster; to turn it off, see `millrace cluster security`. A standalone
    /// node that has required tokens goes without them only while this is `none`.
    #[arg(long, value_name = "MODE", env = "MILLRACE_AUTH", help_heading = "Authentication and limits")]
    pub auth: Option<AuthMode>,

    /// File containing the root access token [default: generated in DATA_DIR/root-token]
    ///
    /// The token `root` has all permissions and must be at least 32 characters long. Without this setting,
    /// one is generated when a new deployment first starts; a node without a data directory needs this
    /// setting or MILLRACE_ROOT_TOKEN. A replaced or revoked token never becomes valid again, even if the
    /// file is rolled back. Requires --auth tokens.
    #[arg(long, value_name = "FILE", env = "MILLRACE_ROOT_TOKEN_FILE",
          help_heading = "Authentication and limits")]
    pub root_token_file: Option<PathBuf>,

    /// The root access token itself, instead of --root-token-file
    ///
    /// At least 32 characters. Prefer the environment variable: other users of the machine can see flags. A
    /// replaced or revoked token never becomes valid again, and the node starts with a warning. Requires --auth
    /// tokens.
    #[arg(long, value_name = "SECRET", env = "MILLRACE_ROOT_TOKEN", hide_env_values = true,
          help_heading = "Authentication and limits", hide_short_help = true)]
    pub root_token: Option<String>,

    /// How long a node that has lost contact with the leader keeps accepting the tokens it knows
    /// [default: 60s]
    ///
    /// These include tokens that were revoked in the meantime. At least 1s. Requires --auth tokens. With
    /// --metadata store, it counts from the end of the node's lease on the store.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_AUTH_GRACE",
          value_parser = humantime::parse_duration, help_heading = "Authentication and limits",
          hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub auth_grace: Option<Duration>,

    /// How long a member cluster keeps serving while the account's home is unreachable [default: 1d]
    ///
    /// It learns of no revoked token meanwhile. At least 10s.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_HOME_GRACE",
          value_parser = humantime::parse_duration, help_heading = "Authentication and limits",
          hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub home_grace: Option<Duration>,

    /// Require an access token for /metrics
    ///
    /// The token needs the account-metrics operation. Requires --auth tokens.
    #[arg(long, value_name = "BOOL", env = "MILLRACE_AUTH_METRICS", num_args = 0..=1,
          value_parser = BoolishValueParser::new(),
          default_missing_value = "true", hide_possible_values = true,
          help_heading = "Authentication and limits", hide_short_help = true)]
    pub auth_metrics: Option<bool>,

    /// TOML file with usage limits for access tokens, basins and streams
    ///
    /// Reloaded when it changes. Must be the same on every voter. Other nodes without it take the leader's limits.
    #[arg(long, value_name = "FILE", env = "MILLRACE_LIMITS", help_heading = "Authentication and limits",
          hide_short_help = true)]
    pub limits: Option<PathBuf>,

    /// Write an audit log of create, update and delete operations to this basin
    ///
    /// The name must not belong to an existing basin. --audit without a value uses millrace-audit. On a
    /// voter, it applies to the whole cluster.
    #[arg(long, value_name = "BASIN", env = "MILLRACE_AUDIT", num_args = 0..=1,
          default_missing_value = "millrace-audit", value_parser = |name: &str| BasinName::new(name),
          help_heading = "Authentication and limits", hide_short_help = true)]
    pub audit: Option<BasinName>,

    /// How long the audit log keeps events [default: unchanged; 400 days for a new audit log]
    ///
    /// Applies also to existing events. In a cluster, the longest value of any voter applies, and shortening it
    /// requires the setting on every voter; other nodes ignore it. The API cannot change it.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_AUDIT_RETENTION",
          value_parser = humantime::parse_duration, help_heading = "Authentication and limits",
          hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub audit_retention: Option<Duration>,

    /// Listen address for Raft traffic; enables cluster mode
    ///
    /// Other members of the metadata group connect to this address. Without it, the node is standalone.
    /// Requires --node-id (except on a frontend, worker or cache) and either the --cluster-tls-* settings or --cluster-plain.
    #[arg(long, value_name = "HOST:PORT", env = "MILLRACE_CLUSTER_ADDR", value_parser = parse_addr,
          help_heading = "Cluster")]
    #[serde(default, deserialize_with = "deserialize_addr")]
    pub cluster_addr: Option<SocketAddr>,

    /// Unique numeric node ID
    ///
    /// Required with --cluster-addr, except on a frontend, worker or cache. Never reuse the ID of a node whose data directory
    /// was lost.
    #[arg(long, value_name = "N", env = "MILLRACE_NODE_ID", help_heading = "Cluster")]
    pub node_id: Option<u64>,

    /// Initial members: 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT
    ///
    /// List 1, 3 or 5 members, identically on all of them. Only read when the data directory is new. A new
    /// node that is not listed waits to be added with `millrace cluster add`. With any other --role, lists
    /// the members to join through.
    #[arg(long, value_name = "LIST", env = "MILLRACE_PEERS", help_heading = "Cluster")]
    pub peers: Option<String>,

    /// Cluster name [default: millrace]
    ///
    /// Nodes with a different cluster name are rejected.
    #[arg(long, value_name = "NAME", env = "MILLRACE_CLUSTER", help_heading = "Cluster",
          hide_short_help = true)]
    pub cluster: Option<String>,

    /// Role of this node in the cluster [default: node]
    ///
    /// A frontend, worker or cache joins automatically through the members in --peers and leaves no
    /// membership record behind. It must not have a --node-id.
    #[arg(long, value_name = "ROLE", env = "MILLRACE_ROLE", help_heading = "Cluster", hide_short_help = true)]
    pub role: Option<Role>,

    /// Availability zone of this node
    ///
    /// Channels are spread across zones first, and nodes in the same zone share their page caches.
    #[arg(long, value_name = "NAME", env = "MILLRACE_ZONE", help_heading = "Cluster", hide_short_help = true)]
    pub zone: Option<String>,

    /// Address at which other nodes reach --cluster-addr [default: this node's entry in --peers, otherwise
    /// --cluster-addr]
    ///
    /// Required if the node has no --peers and listens on 0.0.0.0.
    #[arg(long, value_name = "HOST:PORT", env = "MILLRACE_CLUSTER_ADVERTISE", help_heading = "Cluster",
          hide_short_help = true)]
    pub cluster_advertise: Option<String>,

    /// Listen address for requests forwarded by other nodes [default: the host of --cluster-addr, with a free
    /// port]
    #[arg(long, value_name = "HOST:PORT", env = "MILLRACE_FORWARD_ADDR", value_parser = parse_addr,
          help_heading = "Cluster", hide_short_help = true)]
    #[serde(default, deserialize_with = "deserialize_addr")]
    pub forward_addr: Option<SocketAddr>,

    /// Address at which other nodes reach --forward-addr [default: the host of --cluster-advertise, with the
    /// forward port]
    #[arg(long, value_name = "HOST:PORT", env = "MILLRACE_FORWARD_ADVERTISE", help_heading = "Cluster",
          hide_short_help = true)]
    pub forward_advertise: Option<String>,

    /// CA certificate for mutual TLS between nodes (PEM)
    ///
    /// Nodes authenticate each other with certificates signed by this CA. Requires --cluster-tls-cert and
    /// --cluster-tls-key. All three are reloaded when they change, and on SIGHUP.
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_CA", help_heading = "Cluster")]
    pub cluster_tls_ca: Option<PathBuf>,

    /// This node's certificate for mutual TLS between nodes (PEM)
    ///
    /// Must name the host at which other nodes reach this node, or startup fails. Requires --cluster-tls-ca
    /// and --cluster-tls-key.
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_CERT", help_heading = "Cluster")]
    pub cluster_tls_cert: Option<PathBuf>,

    /// Private key for --cluster-tls-cert (PEM)
    #[arg(long, value_name = "FILE", env = "MILLRACE_CLUSTER_TLS_KEY", help_heading = "Cluster")]
    pub cluster_tls_key: Option<PathBuf>,

    /// Disable TLS and authentication between nodes
    ///
    /// Use only on a private network: anyone who can reach the cluster and forward ports is trusted. Must be
    /// set on all nodes. Cannot be combined with the --cluster-tls-* settings.
    #[arg(long, value_name = "BOOL", env = "MILLRACE_CLUSTER_PLAIN", num_args = 0..=1,
          value_parser = BoolishValueParser::new(),
          default_missing_value = "true", hide_possible_values = true, help_heading = "Cluster")]
    pub cluster_plain: Option<bool>,

    /// Maximum Raft election timeout [default: 3s]
    ///
    /// A node that is silent for half of this time, and at least 1.5s, is replaced. A crashed one is replaced at once.
    /// The minimum election timeout is half of this value, and the heartbeat interval a tenth. A round trip
    /// between voters must take less than that interval, or the cluster stops serving. Lower it only
    /// on machines with stable latency, and only while all nodes are stopped. Must be the same on every node.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_ELECTION_TIMEOUT",
          value_parser = humantime::parse_duration, help_heading = "Cluster", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub election_timeout: Option<Duration>,

    /// How long a node may serve requests without hearing from the leader [default: twice --election-timeout]
    ///
    /// A node that answers probes but sends no heartbeats loses its channels after slightly more than this time.
    /// At least twice --election-timeout.
    /// Must be the same on every node; lower it only while all nodes are stopped.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_LEASE_TTL", value_parser = humantime::parse_duration,
          help_heading = "Cluster", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub lease_ttl: Option<Duration>,

    /// Automatic load balancing: whether the leader moves streams between channels to even out node load
    /// [default: on]
    #[arg(long, value_name = "MODE", env = "MILLRACE_BALANCE", help_heading = "Cluster",
          hide_short_help = true)]
    pub balance: Option<Balance>,

    /// How often the leader checks node load for balancing [default: 10s]
    ///
    /// At least 100ms, and shortened to 1/15 of --scale-down-after. A stream that was moved stays for 60
    /// intervals, or for 6 if a busy node has a nearly idle one beside it.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_BALANCE_INTERVAL",
          value_parser = humantime::parse_duration, help_heading = "Cluster", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub balance_interval: Option<Duration>,

    /// Throughput per second at which a channel counts as full [default: 256MiB]
    ///
    /// Each append counts as its size plus 16 KiB. The default is about half of what one CPU core can handle.
    /// One more channel is used for each quarter of this value, and a channel is added if all channels of a
    /// storage class are full for 30 intervals of --balance-interval. A surplus channel retires if the others
    /// would stay below 60% of it. Loads below 1/64 of it are not rebalanced. At least 64 KiB.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_CHANNEL_LOAD", help_heading = "Cluster",
          hide_short_help = true)]
    pub channel_load: Option<ByteSize>,

    /// Maximum channels per node and storage class for automatic scaling [default: number of CPU cores]
    #[arg(long, value_name = "N", env = "MILLRACE_CHANNELS_MAX", help_heading = "Cluster",
          hide_short_help = true)]
    pub channels_max: Option<usize>,

    /// Minimum number of channels per storage class that streams are spread over [default: 1]
    ///
    /// Streams are placed on only as many channels as their load needs, so that the others make no store
    /// requests. A higher value spreads streams before the load arrives, and limits how many a node's failure
    /// affects. It creates no channels: a value above their number uses all of them. At least 1.
    #[arg(long, value_name = "N", env = "MILLRACE_CHANNELS_IN_USE_MIN", help_heading = "Cluster",
          hide_short_help = true)]
    pub channels_in_use_min: Option<usize>,

    /// How long load must stay low before the cluster uses fewer channels and retires surplus ones
    /// [default: 15m]
    ///
    /// millrace_workers_wanted falls by at most one per third of this time. At least 1s.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_SCALE_DOWN_AFTER",
          value_parser = humantime::parse_duration, help_heading = "Cluster", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub scale_down_after: Option<Duration>,

    /// Time after the most recent node start at which an upgrade is finalized automatically, or `never`
    /// [default: 72h]
    ///
    /// Nodes can be rolled back to the previous release until then, but not afterwards. With `never`, run
    /// `millrace cluster upgrade finalize`. A cluster uses the leader's value; a standalone node uses its
    /// own. A deployment without basins or other locations starts at the newest version immediately, unless the value is
    /// `never`. Whatever the value, a starting node raises a cluster version below 5 to 5.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_FINALIZE_AFTER", help_heading = "Cluster",
          hide_short_help = true)]
    pub finalize_after: Option<FinalizeAfter>,

    /// Three replica stores for Express streams: URL,URL,URL
    ///
    /// An append to an Express stream is written to all three replica stores and acknowledged once two have it.
    /// Each entry is a URL as for --store or, in a cluster, disk://N for the disk of node N. The replica stores
    /// must differ from each other and from --store. Their order numbers them 1 to 3 and must be the same on
    /// every node. Segments go to --store, or to these replica stores if there is no store. Without this
    /// setting, Express streams are served as Standard streams. Once Express channels exist, every node needs
    /// it; otherwise that node's Express streams stall. A URL given to `millrace cluster zones replace`
    /// overrides its replica store's entry.
    #[arg(long, value_name = "URLS", env = "MILLRACE_EXPRESS", hide_env_values = true,
          help_heading = "Express")]
    pub express: Option<String>,

    /// Replica store that this node reads from first: 1, 2 or 3 [default: this node's disk, if it is a replica
    /// store]
    #[arg(long, value_name = "N", env = "MILLRACE_EXPRESS_NEAR", help_heading = "Express",
          hide_short_help = true)]
    pub express_near: Option<usize>,

    /// Replace lost replica store N (1, 2 or 3) with the empty store that --express now lists for it
    ///
    /// Set it for a single start of a standalone node. In a cluster, run `millrace cluster zones replace N`
    /// instead.
    #[arg(long, value_name = "N", env = "MILLRACE_EXPRESS_REPLACE", help_heading = "Express",
          hide_short_help = true)]
    pub express_replace: Option<u32>,

    /// Like --linger, for Express records [default: 5ms if express lists a bucket, otherwise 1ms]
    ///
    /// Buckets bill requests: under load, a channel makes three PUT requests per interval.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_EXPRESS_LINGER",
          value_parser = humantime::parse_duration, help_heading = "Express", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub express_linger: Option<Duration>,

    /// Memory that the node sizes its caches and buffers for [default: the cgroup's limit, if any]
    ///
    /// Replaces the defaults of the other memory settings, --flush-bytes, --chunk-bytes, --connections-max and
    /// --channels-max; values that are set still win. --check prints the result. At least 80 MiB, and 256 MiB for
    /// full load. 0 ignores the cgroup's limit. May exceed 4 GiB.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_MEMORY", help_heading = "Memory",
          hide_short_help = true, value_parser = parse_memory)]
    pub memory: Option<ByteSize>,

    /// Memory for unacknowledged appends, across all clients [default: 64MiB]
    ///
    /// Further appends wait, and streams take turns. One stream or basin can use at most three quarters of
    /// it. Should be at least the store's bandwidth times its latency. At least 4 MiB. A cluster node has as much
    /// again for the appends that it forwards to other nodes.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_APPEND_BYTES_IN_FLIGHT", help_heading = "Memory",
          hide_short_help = true)]
    pub append_bytes_in_flight: Option<ByteSize>,

    /// Memory for the newest records, which serves tailing readers without store requests [default: 64MiB]
    ///
    /// Divided evenly among channels. More is kept while more data is waiting for a flush. 0 keeps no records
    /// at all. With a file: or memory: store, flushed records stay only if they are among a channel's
    /// newest 4 MiB, unless you set this.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_RECENT_BYTES", help_heading = "Memory",
          hide_short_help = true)]
    pub recent_bytes: Option<ByteSize>,

    /// Memory for read-ahead, shared by all catch-up readers [default: 64MiB]
    ///
    /// One tenant can use about three quarters of it. A reader that finds it full fetches one part at a time.
    /// Increase it if many readers catch up at the same time. At least 4 MiB.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_READ_AHEAD_BYTES", help_heading = "Memory",
          hide_short_help = true)]
    pub read_ahead_bytes: Option<ByteSize>,

    /// Size of the page cache for recently read or written segments [default: 32MiB with a file: or memory:
    /// store, otherwise 256MiB; with --role cache, half of --memory or of the machine's memory]
    ///
    /// Written objects are cached if they are at most half this size; with a file: or memory: store, only if you
    /// set this, because the operating system caches local files. Increase it if catch-up readers fetch
    /// the same pages repeatedly. Nodes in the same
    /// availability zone download each page only once, as long as the node responsible for the page keeps it
    /// cached. 0 is allowed. May exceed 4 GiB.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_CACHE_BYTES", help_heading = "Memory",
          hide_short_help = true)]
    pub cache_bytes: Option<ByteSize>,

    /// Size of the cache for recently read parts of chunks [default: 32MiB; with --role cache, an eighth of
    /// --cache-bytes, from 32MiB to 2GiB]
    ///
    /// Increase it if many readers of many streams lag behind --recent-bytes. 0 is allowed.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_CHUNK_CACHE_BYTES", help_heading = "Memory",
          hide_short_help = true)]
    pub chunk_cache_bytes: Option<ByteSize>,

    /// Size of the cache for chunk indexes [default: 32MiB]
    ///
    /// Increase it if many readers scan the same old chunks. At least 1 MiB.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_FOOTER_CACHE_BYTES", help_heading = "Memory",
          hide_short_help = true)]
    pub footer_cache_bytes: Option<ByteSize>,

    /// Number of channels (WAL writers) per node and storage class [default: 1]
    ///
    /// Each channel sequences the appends of many streams. Increase it if one channel saturates a CPU core;
    /// each channel writes its own chunks, which adds store requests. Lowering it does not remove existing
    /// channels. With 0, a node in a cluster owns channels only while no other node can, which keeps voters
    /// free for the metadata. At least 1 on a worker or standalone node.
    #[arg(long, value_name = "N", env = "MILLRACE_CHANNELS", help_heading = "Write path",
          hide_short_help = true)]
    pub channels: Option<u32>,

    /// Maximum concurrent chunk writes per channel [default: 16; on a local store 2, or 4 in a cluster]
    ///
    /// Increase it if throughput is limited by the store's latency rather than its bandwidth. Busy streams
    /// leave one of these writes free for quiet streams, if there are any. A channel runs at most four times
    /// this many chunks ahead of its slowest write. At least 1.
    #[arg(long, value_name = "N", env = "MILLRACE_INFLIGHT_CHUNKS", help_heading = "Write path",
          hide_short_help = true)]
    pub inflight_chunks: Option<usize>,

    /// Size at which a chunk is written immediately [default: 4MiB; 1MiB on a local store]
    ///
    /// Larger values create fewer objects; smaller values shorten the wait behind large chunks. A chunk can
    /// exceed this size by the batch that fills it. From 1 B to 64 MiB.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_CHUNK_BYTES", help_heading = "Write path",
          hide_short_help = true)]
    pub chunk_bytes: Option<ByteSize>,

    /// Maximum time a record waits to be batched [default: 2ms with a file: or memory: store, otherwise 72ms]
    ///
    /// On a bucket, a channel averages at most one PUT request per interval, apart from chunks of 512 KiB or
    /// more. A quiet channel saves up five seconds' worth of requests, so occasional appends are written
    /// immediately. An idle channel never waits for more than 5s. Lower it if your store does not bill
    /// requests. On a local store, a record waits only while another chunk is being written.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_LINGER", value_parser = humantime::parse_duration,
          help_heading = "Write path", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub linger: Option<Duration>,

    /// Write at most one chunk per --linger or --express-linger, without bursts [default: false]
    ///
    /// Saves requests when appends come in short bursts, and delays each by up to that time. Full chunks
    /// are still written immediately. Both times must be at most 5s, and at most half of --append-timeout.
    #[arg(long, value_name = "BOOL", env = "MILLRACE_STRICT_LINGER", num_args = 0..=1,
          value_parser = BoolishValueParser::new(), hide_possible_values = true,
          default_missing_value = "true", help_heading = "Write path", hide_short_help = true)]
    pub strict_linger: Option<bool>,

    /// Timeout for an append, applied first to admission and then to the store write [default: 30s]
    ///
    /// An admission timeout fails with `hot_server`. A store timeout fails with `other`, and the outcome of
    /// the append is unknown. On shutdown, a node waits this long for its last chunks.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_APPEND_TIMEOUT",
          value_parser = humantime::parse_duration, help_heading = "Write path", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub append_timeout: Option<Duration>,

    /// The most data that a Durable Streams fork may copy from its source [default: 256MiB]
    #[arg(long, value_name = "SIZE", env = "MILLRACE_FORK_BYTES", help_heading = "Write path",
          hide_short_help = true)]
    pub fork_bytes: Option<ByteSize>,

    /// Amount of unflushed data at which a channel flushes its records from chunks to segments
    /// [default: 32MiB]
    ///
    /// At three times this amount, writes are throttled. At eight times, appends wait and fail with
    /// `hot_server` after 15 seconds, so a crash leaves at most that much to replay. Smaller values shorten
    /// recovery; larger values create fewer, larger objects. Streams with less than 1/128 of this amount
    /// may wait for a later flush, until `flush-interval` at most. At most 512 MiB. If --memory lowers
    /// the default, appends still wait only at 256 MiB. On a local store, a channel with few active streams
    /// flushes at a quarter of this amount, or at 8 MiB if that is more.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_FLUSH_BYTES", help_heading = "Background work",
          hide_short_help = true)]
    pub flush_bytes: Option<ByteSize>,

    /// Age of the oldest unflushed record at which a channel flushes to segments [default: 20s]
    ///
    /// Increase it if many streams each receive few records.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_FLUSH_INTERVAL",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub flush_interval: Option<Duration>,

    /// Background tasks that this node takes a share of: `all`, `none` or a comma-separated list [default: all]
    ///
    /// The tasks are retention, deletion, manifests, shortening, gc, sweep and repair. Each is divided among
    /// the live nodes that run it. A worker never runs sweep, and a frontend runs none. Requires a cluster.
    #[arg(long, value_name = "LIST", env = "MILLRACE_TASKS", help_heading = "Background work",
          hide_short_help = true)]
    pub tasks: Option<String>,

    /// How often to check for retention, delete-on-empty, compaction and manifest work [default: 60s]
    ///
    /// Usage is reported at the same interval, and at least once a minute.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_HOUSEKEEPING_INTERVAL",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub housekeeping_interval: Option<Duration>,

    /// Time within which deleted, trimmed and expired records leave the stores, or `never` [default: 30d]
    ///
    /// Live records that share an object with them are copied, at most once in about three quarters of this time.
    /// So a short time costs more requests and larger backups. A cluster uses the shortest value of its voters.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_ERASE_WITHIN", help_heading = "Background work",
          hide_short_help = true)]
    pub erase_within: Option<EraseWithin>,

    /// How often the store is scanned for orphaned objects [default: 1h]
    ///
    /// Orphans are unreferenced objects left by a crash. They are deleted when a second scan finds them.
    /// Increase the interval for stores with very many objects, especially without list_ordered=true in the
    /// store URL.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_SWEEP_INTERVAL",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub sweep_interval: Option<Duration>,

    /// Number of a stream's segments that are moved from the metadata into one manifest in the store
    /// [default: 1024]
    ///
    /// A manifest is written when the metadata lists 25% more segments than this. From 4 to 4096.
    #[arg(long, value_name = "N", env = "MILLRACE_CHAIN_ROWS", help_heading = "Background work",
          hide_short_help = true)]
    pub chain_rows: Option<usize>,

    /// Idle time after which a stream is unloaded from memory [default: 60s]
    ///
    /// A stream is unloaded only once all of its records are in segments.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_IDLE_TIMEOUT",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub idle_timeout: Option<Duration>,

    /// How long records that were appended and trimmed in the same batch remain readable [default: 5s]
    ///
    /// Applies to all readers. Older trimmed records are hidden from new readers immediately.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_TRIM_GRACE",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub trim_grace: Option<Duration>,

    /// How long reads in progress can still read trimmed records [default: 60s]
    ///
    /// Unreferenced objects are kept for this long as well. A slower reader looks up its remaining records
    /// again.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_READER_GRACE",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub reader_grace: Option<Duration>,

    /// How long the name of a deleted stream remains reserved [default: 10s]
    #[arg(long, value_name = "DURATION", env = "MILLRACE_DELETION_GRACE",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub deletion_grace: Option<Duration>,

    /// How long a graceful shutdown waits for clients before closing their connections [default: 10s]
    ///
    /// Requests that still wait one second before its end get an error. The default is 3s if systemd keeps
    /// the port open, because new connections then wait for the stop. Keep it below the stop timeout of the process supervisor.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_STOP_TIMEOUT",
          value_parser = humantime::parse_duration, help_heading = "Background work", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub stop_timeout: Option<Duration>,

    /// Target of scheduled backups: s3://BUCKET/PREFIX, file:///DIR or another URL as for --store
    ///
    /// Must be separate from the store, the replica stores and the data directory. A cluster's leader makes the
    /// backups, so set the same value on every voter, and use a directory only if all of them share it. If any
    /// MILLRACE_BACKUP_AWS_* variable is set, these replace all AWS_* variables for the target; likewise for
    /// GOOGLE_* and AZURE_*. Without this setting, backups are made only by `millrace backup create`.
    #[arg(long, value_name = "URL", env = "MILLRACE_BACKUP", hide_env_values = true,
          help_heading = "Backup", hide_short_help = true)]
    pub backup: Option<String>,

    /// Time from the start of one scheduled backup to the start of the next [default: 1h]
    ///
    /// From 1s to 365d. Counted from the newest backup in the target, so restarts and elections do not
    /// change it. Requires --backup.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_BACKUP_EVERY",
          value_parser = humantime::parse_duration, help_heading = "Backup", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub backup_every: Option<Duration>,

    /// How long backups in the scheduled target are kept [default: 30d]
    ///
    /// Older ones are pruned after each scheduled backup, including those made by hand. The newest is always
    /// kept. To keep all, set 100y. In a cluster, the longest value of any voter applies. Requires --backup.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_BACKUP_KEEP",
          value_parser = humantime::parse_duration, help_heading = "Backup", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub backup_keep: Option<Duration>,

    /// Time in which the scheduled backups read and check every file in their target [default:
    /// --backup-keep, at most 30d]
    ///
    /// Each backup reads its share, and copies a damaged file again. From 1s to 365d. Requires --backup.
    #[arg(long, value_name = "DURATION", env = "MILLRACE_BACKUP_VERIFY_EVERY",
          value_parser = humantime::parse_duration, help_heading = "Backup", hide_short_help = true)]
    #[serde(default, with = "humantime_serde::option")]
    pub backup_verify_every: Option<Duration>,

    /// Bytes per second that a backup may copy and check, or 0 for no limit [default: 0]
    ///
    /// Also applies to `millrace backup create`. At least 64 KiB; set it well above the rate of appends.
    #[arg(long, value_name = "SIZE", env = "MILLRACE_BACKUP_RATE", help_heading = "Backup",
          hide_short_help = true)]
    pub backup_rate: Option<ByteSize>,

    /// Log level or filter [default: info,openraft=warn,object_store=warn]
    ///
    /// A level (error, warn, info, debug or trace) or a per-module filter. For example,
    /// info,millrace_wal=debug logs every failed store request. An unknown level fails startup. `millrace
    /// dev` logs at warn.
    #[arg(long, value_name = "FILTER", env = "MILLRACE_LOG", help_heading = "Logging and tracing")]
    pub log: Option<String>,

    /// Format of the log, which is written to stderr [default: text]
    #[arg(long, value_name = "FORMAT", env = "MILLRACE_LOG_FORMAT", help_heading = "Logging and tracing",
          hide_short_help = true)]
    pub log_format: Option<LogFormat>,

    /// Append one JSON line per request or session to this file; - for stdout
    ///
    /// The file is reopened when it is renamed or removed. Lines are dropped if it cannot keep up.
    #[arg(long, value_name = "FILE", env = "MILLRACE_ACCESS_LOG", help_heading = "Logging and tracing",
          hide_short_help = true)]
    pub access_log: Option<PathBuf>,

    /// URL of the OpenTelemetry collector that receives traces [default: OTEL_EXPORTER_OTLP_TRACES_ENDPOINT,
    /// otherwise OTEL_EXPORTER_OTLP_ENDPOINT]
    ///
    /// Example: http://localhost:4318. Background work and sampled appends and reads are exported with OTLP
    /// over HTTP (protobuf). /v1/traces is appended to this setting if missing. Without a collector, tracing is off.
    #[arg(long, value_name = "URL", env = "MILLRACE_OTLP", hide_env_values = true,
          help_heading = "Logging and tracing", hide_short_help = true)]
    pub otlp: Option<String>,

    /// Fraction of appends and reads to trace when the client makes no sampling decision, from 0 to 1
    /// [default: 0.001]
    ///
    /// At most 100 requests per second are traced, including those sampled by clients. Background work, such as
    /// flushes, is always traced unless this is 0.
    #[arg(long, value_name = "RATIO", env = "MILLRACE_TRACE_RATIO", help_heading = "Logging and tracing",
          hide_short_help = true)]
    pub trace_ratio: Option<f64>,
}
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("failed to read {path}: {cause}")]
    Unreadable { path: PathBuf, cause: std::io::Error },
    #[error("failed to parse {path}: {cause}")]
    Malformed {
        path: PathBuf,
        cause: Box<toml::de::Error>,
    },
    #[error("{0}")]
    Invalid(String),
}

impl ConfigError {
    pub fn unreadable(path: &Path, cause: std::io::Error) -> Self {
        Self::Unreadable {
            path: path.to_owned(),
            cause,
        }
    }
}

impl Settings {
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text = text_file::read(path).map_err(|cause| ConfigError::unreadable(path, cause))?;
        secrets::parse_settings(path, &text)
    }

    /// Parses the text of a config file.
    pub fn from_toml(text: &str) -> Result<Self, ConfigError> {
        secrets::parse_settings(Path::new("settings"), text)
    }
}

/// An address with a port, by number or by name.
pub fn parse_addr(text: &str) -> Result<SocketAddr, String> {
    let mut addrs = text
        .to_socket_addrs()
        .map_err(|error| format!("{error}; expected HOST:PORT"))?;
    addrs
        .next()
        .ok_or_else(|| format!("failed to resolve {text:?}: the host has no IP address"))
}

fn deserialize_addr<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    text.map(|text| parse_addr(&text).map_err(serde::de::Error::custom))
        .transpose()
}

/// The text of a TOML file in the given shape.
pub fn parse_toml<T: for<'a> Deserialize<'a>>(path: &Path, text: &str) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|cause| ConfigError::Malformed {
        path: path.to_owned(),
        cause: Box::new(cause),
    })
}

/// Settings with every default filled in and checked.
#[derive(Clone)]
pub struct NodeConfig {
    /// `None`: the node is alone.
    pub cluster: Option<ClusterConfig>,
    /// `None` only with [`MetadataMode::Store`], and on a cache.
    pub data_dir: Option<PathBuf>,
    pub metadata: MetadataMode,
    /// When a metadata log in the store is replaced by a state. It has no setting.
    pub metadata_log: Thresholds,
    /// `None`: the cell has Express streams alone, and its segments are in their zones.
    pub store: Option<String>,
    /// `None`: there are no Express channels.
    pub express: Option<ExpressConfig>,
    pub http_addr: SocketAddr,
    pub auth: AuthConfig,
    /// Set if the setting `auth` is not. It replaces `auth` on a standalone node whose data has required tokens.
    pub kept_auth: Option<AuthConfig>,
    /// Whether the node may start a new cluster. See [`Self::require_auth_choice`].
    pub may_create: bool,
    /// The given settings that only apply with `auth = tokens`, by name.
    pub token_settings: Vec<&'static str>,
    /// How long a node that does not hear the leader goes by the tokens that it knows. Also where only its cluster requires
    /// them.
    pub auth_grace: Duration,
    /// `None`: nothing is limited.
    pub limits: Option<PathBuf>,
    /// `None`: requests are not logged.
    pub access_log: Option<PathBuf>,
    /// `None`: there is no audit.
    pub audit: Option<BasinName>,
    /// `None`: it stays as it is.
    pub audit_retention: Option<Duration>,
    pub basin_domain: Option<String>,
    pub location: LocationName,
    pub locations: ClusterOptions,
    pub tls: TlsConfig,
    pub cors: Cors,
    pub console: bool,
    pub read_links: Option<bool>,
    pub durable: DurableOptions,
    pub init_file: Option<PathBuf>,
    pub connections: ConnectionLimits,
    pub channels: u32,
    pub inflight_chunks: usize,
    pub chunk_bytes: usize,
    pub linger: Duration,
    pub strict_linger: bool,
    /// Whether the standard store is a bucket.
    pub is_store_billed: bool,
    /// Bytes per second.
    pub backup_rate: Option<u64>,
    pub memory: MemoryConfig,
    pub appends: AppendLimits,
    pub recent_bytes: usize,
    /// Whether all of `recent_bytes` is also for records that are in segments.
    pub keeps_flushed: bool,
    pub read_ahead_bytes: usize,
    pub footer_cache_bytes: usize,
    pub chunk_cache_bytes: usize,
    pub flush: FlushLimits,
    /// `None`: it depends on the size of each volume.
    pub disk_reserve: Option<u64>,
    pub cache_bytes: usize,
    /// Whether new segments go into the page cache before anyone reads them.
    pub caches_written: bool,
    pub trims: TrimGrace,
    /// Of those that the role allows.
    pub tasks: Tasks,
    pub housekeeping_interval: Duration,
    /// Not a setting: the simulator changes it.
    pub index: IndexPace,
    pub chain_rows: usize,
    pub sweep_interval: Duration,
    /// As it was set: see [`Self::erasure`].
    pub erase_within: Option<Duration>,
    pub idle_timeout: Duration,
    pub deletion_grace: Duration,
    pub finalize_after: FinalizeAfter,
    pub stop_timeout: Duration,
    /// `None`: no backups are scheduled.
    pub backup: Option<Schedule>,
    /// `None`: nothing is traced.
    pub traces: Option<TracesConfig>,
}

/// What `--store` says where there is to be none.
const NO_STORE: &str = "none";
/// Where a node listens if nobody says otherwise.
pub const HTTP_ADDR_DEFAULT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 8080);
/// What the location of all basins is called if nobody says otherwise.
const LOCATION_DEFAULT: &str = "local";
/// Where a node keeps its data if nobody says otherwise.
pub const DATA_DIR_DEFAULT: &str = "./millrace-data";
pub const LOG_DEFAULT: &str = "info,openraft=warn,object_store=warn";

impl NodeConfig {
    /// Without regard to the control group of this process.
    pub fn resolve(settings: Settings) -> Result<Self, ConfigError> {
        Self::resolve_within(settings, None)
    }

    /// `cgroup` is the memory limit of the process, and the default of `memory`.
    pub fn resolve_within(settings: Settings, cgroup: Option<u64>) -> Result<Self, ConfigError> {
        const MIB: u64 = 1024 * 1024;
        let (given, limit) = (settings.names(), MemoryLimit::of(settings.memory, cgroup));
        let durable = durable::resolve(&settings)?;
        let settings = cache::narrowed(settings, limit);
        let metadata = metadata::resolve(&settings)?;
        let cluster = cluster::resolve(&settings)?;
        let express = express::resolve(&settings, cluster.as_ref())?;
        let tasks = tasks::resolve(settings.tasks.as_deref(), cluster.as_ref().map(|it| it.role))?;
        let (channels_name, channels_min) = match &cluster {
            None => ("channels", 1),
            Some(cluster) if cluster.role == Role::Worker => ("channels of a worker", 1),
            Some(_) => ("channels", 0),
        };
        let cors = cors::resolve(&settings)?;
        let traces = traces::resolve(&settings)?;
        let backup = backup::resolve(&settings)?;
        let backup_rate = backup::rate(&settings)?;
        let token_settings = auth::token_settings(&settings);
        let auth_grace = auth::grace(&settings)?;
        let locations = auth::locations(&settings)?;
        let append_timeout = locations.append_timeout;
        let (auth, kept_auth) = auth::resolve(&settings)?;
        let data_dir_default = (metadata == MetadataMode::Disk).then(|| PathBuf::from(DATA_DIR_DEFAULT));
        let data_dir = settings
            .data_dir
            .or(data_dir_default)
            .map(|path| std::path::absolute(&path).map_err(|cause| ConfigError::unreadable(&path, cause)))
            .transpose()?;
        let store = match settings.store {
            Some(none) if none == NO_STORE => None,
            Some(url) => Some(url),
            None if cluster.is_some() && express.is_some() => None,
            None => data_dir.as_deref().map(local_store_url).transpose()?,
        };
        if store.is_none() && express.is_none() {
            return Err(ConfigError::Invalid(
                "store is `none` but express is not set: set --store to a URL, or set --express so that \
                 segments are stored in the Express zones"
                    .into(),
            ));
        }
        if cluster.is_some() {
            store::check_shared(store.as_deref(), express.as_ref())?;
        }
        let is_local = |store: &String| {
            let schemes = ["file:", "memory:"];
            schemes.iter().any(|scheme| store.starts_with(scheme)) && !store.contains("shape=")
        };
        let local = store.as_ref().is_none_or(is_local);
        let flush = FlushLimits::default();
        let connections = ConnectionLimits::default();
        let linger_default = Duration::from_millis(if local { 2 } else { 72 });
        // The system keeps files in memory by itself. And a disk writes one chunk after the other: whoever comes next waits
        // for all that are on their way. A node that is alone has a log, which needs but one chunk that is ready when another
        // is written. Nodes that share a directory sync several files at a time.
        let has_local_pages = store.as_ref().is_some_and(is_local);
        let (cache_default, inflight_default, chunk_default) = if has_local_pages {
            (32 * MIB, if cluster.is_some() { 4 } else { 2 }, MIB)
        } else {
            (256 * MIB, 16, 4 * MIB)
        };
        let mut config = Self {
            cluster,
            http_addr: settings.http_addr.unwrap_or(HTTP_ADDR_DEFAULT),
            auth,
            kept_auth,
            may_create: true,
            token_settings,
            auth_grace,
            locations,
            limits: settings.limits,
            access_log: settings.access_log,
            audit: settings.audit,
            audit_retention: auth::audit_retention(settings.audit_retention)?,
            basin_domain: settings.basin_domain,
            console: settings.console.unwrap_or(false),
            read_links: settings.read_links,
            durable,
            location: LocationName::new(settings.location.as_deref().unwrap_or(LOCATION_DEFAULT))
                .map_err(|error| ConfigError::Invalid(format!("invalid location: {error}")))?,
            tls: match (settings.tls_cert, settings.tls_key, settings.tls_self) {
                (Some(cert), Some(key), _) => TlsConfig::Files { cert, key },
                (None, None, Some(true)) => TlsConfig::SelfSigned,
                (None, None, _) => TlsConfig::Off,
                _ => {
                    return Err(ConfigError::Invalid(
                        "tls-cert and tls-key must be set together".into(),
                    ));
                }
            },
            cors,
            init_file: settings.init_file,
            connections: ConnectionLimits {
                count: at_least(
                    "connections-max",
                    settings.connections_max.unwrap_or(connections.count),
                    1,
                )?,
                idle_timeout: http_idle_timeout(settings.http_idle_timeout, connections.idle_timeout)?,
                ..connections
            },
            channels: at_least(channels_name, settings.channels.unwrap_or(1), channels_min)?,
            inflight_chunks: at_least(
                "inflight-chunks",
                settings.inflight_chunks.unwrap_or(inflight_default),
                1,
            )?,
            chunk_bytes: bytes_between("chunk-bytes", settings.chunk_bytes, chunk_default, 1, 64 * MIB)?,
            linger: settings.linger.unwrap_or(linger_default),
            strict_linger: settings.strict_linger.unwrap_or(false),
            is_store_billed: !local,
            backup_rate,
            memory: MemoryConfig::default(),
            appends: AppendLimits {
                bytes_in_flight: bytes(
                    "append-bytes-in-flight",
                    settings.append_bytes_in_flight,
                    64 * MIB,
                    4 * MIB,
                )?,
                timeout: append_timeout,
            },
            recent_bytes: bytes("recent-bytes", settings.recent_bytes, 64 * MIB, 0)?,
            keeps_flushed: !has_local_pages || settings.recent_bytes.is_some(),
            caches_written: !has_local_pages || settings.cache_bytes.is_some(),
            read_ahead_bytes: bytes("read-ahead-bytes", settings.read_ahead_bytes, 64 * MIB, 4 * MIB)?,
            footer_cache_bytes: bytes("footer-cache-bytes", settings.footer_cache_bytes, 32 * MIB, MIB)?,
            chunk_cache_bytes: bytes("chunk-cache-bytes", settings.chunk_cache_bytes, 32 * MIB, 0)?,
            flush: FlushLimits::new(
                bytes_between("flush-bytes", settings.flush_bytes, flush.bytes, 1, 512 * MIB)? as u64,
                settings.flush_interval.unwrap_or(flush.interval),
            ),
            disk_reserve: settings.disk_reserve.map(|size| size.as_u64()),
            cache_bytes: usize::try_from(settings.cache_bytes.map_or(cache_default, |size| size.as_u64()))
                .unwrap_or(usize::MAX),
            trims: TrimGrace {
                readers: settings.reader_grace.unwrap_or(Duration::from_secs(60)),
                own_batch: settings.trim_grace.unwrap_or(Duration::from_secs(5)),
            },
            tasks,
            housekeeping_interval: settings.housekeeping_interval.unwrap_or(Duration::from_secs(60)),
            index: IndexPace::default(),
            chain_rows: chain_rows(settings.chain_rows)?,
            sweep_interval: settings.sweep_interval.unwrap_or(Duration::from_secs(3600)),
            erase_within: settings.erase_within.map(|it| it.0),
            idle_timeout: settings.idle_timeout.unwrap_or(Duration::from_secs(60)),
            deletion_grace: settings.deletion_grace.unwrap_or(Duration::from_secs(10)),
            finalize_after: settings.finalize_after.unwrap_or_default(),
            stop_timeout: settings.stop_timeout.unwrap_or(Duration::from_secs(10)),
            backup,
            traces,
            data_dir,
            metadata,
            metadata_log: Thresholds::default(),
            store,
            express,
        };
        backup::check(&config)?;
        erasure::check(&config)?;
        linger::check(&config)?;
        cache::finish(&mut config)?;
        if has_local_pages {
            config.flush.commit_streams = FlushLimits::LOCAL_COMMIT_STREAMS;
            config.flush.few_streams_bytes = config.flush.bytes.max(flush.bytes) / 4;
        }
        if let Some(limit) = limit {
            memory::divide(&mut config, limit, cgroup, &given, has_local_pages)?;
        }
        config.locations.limit_connections(config.connections.count);
        Ok(config)
    }

    /// Forbids a new cluster that other hosts can reach, unless `auth` is set.
    pub fn require_auth_choice(&mut self) {
        self.may_create = self.kept_auth.is_none() || self.http_addr.ip().to_canonical().is_loopback();
    }

    /// Whether the process is a dedicated cache, and no node.
    pub fn is_cache(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.role == Role::Cache)
    }

    pub fn space(&self) -> SpaceOptions {
        SpaceOptions {
            data_dir: self.data_dir.clone(),
            store: self.store.clone(),
            zones: self.express.iter().flat_map(|it| it.zones.clone()).collect(),
            node: self.cluster.as_ref().map(|cluster| cluster.node),
            reserve: self.disk_reserve,
        }
    }

    /// Whether what the node stores ends with the process.
    pub fn is_in_memory(&self) -> bool {
        let in_memory = |url: &str| url.starts_with("memory:");
        match (&self.store, &self.express) {
            (Some(store), _) => in_memory(store),
            (None, Some(express)) => express
                .zones
                .iter()
                .all(|zone| matches!(zone, ExpressZone::Url(url) if in_memory(url))),
            (None, None) => false,
        }
    }
}

fn at_least<T: PartialOrd + std::fmt::Display>(name: &str, value: T, min: T) -> Result<T, ConfigError> {
    if value < min {
        return Err(ConfigError::Invalid(format!(
            "{name} must be at least {min} (got {value})"
        )));
    }
    Ok(value)
}

fn at_most<T: PartialOrd + std::fmt::Display>(name: &str, value: T, max: T) -> Result<T, ConfigError> {
    if value > max {
        return Err(ConfigError::Invalid(format!(
            "{name} must be at most {max} (got {value})"
        )));
    }
    Ok(value)
}

fn bytes(name: &str, value: Option<ByteSize>, default: u64, min: u64) -> Result<usize, ConfigError> {
    let bytes = value.map_or(default, |size| size.as_u64());
    if bytes < min {
        return Err(size_error(name, "at least", min, bytes));
    }
    // What a semaphore can count on every platform.
    match u32::try_from(bytes) {
        Ok(bytes) => Ok(bytes as usize),
        Err(_) => Err(size_error(name, "less than", 1 << 32, bytes)),
    }
}

/// Like [`bytes()`], for a setting with its own maximum, which the error reports instead of the general one.
fn bytes_between(
    name: &str,
    value: Option<ByteSize>,
    default: u64,
    min: u64,
    max: u64,
) -> Result<usize, ConfigError> {
    match value {
        Some(size) if size.as_u64() > max => Err(size_error(name, "at most", max, size.as_u64())),
        _ => bytes(name, value, default, min),
    }
}

fn size_error(name: &str, relation: &str, limit: u64, given: u64) -> ConfigError {
    let (limit, given) = (exact_size(limit), exact_size(given));
    ConfigError::Invalid(format!("{name} must be {relation} {limit} (got {given})"))
}

/// Formats a size in the largest unit that needs no rounding, so that a value just over a limit differs from it.
fn exact_size(bytes: u64) -> String {
    for (shift, unit) in [(30_u32, "GiB"), (20, "MiB"), (10, "KiB")] {
        if bytes != 0 && bytes.trailing_zeros() >= shift {
            return format!("{} {unit}", bytes >> shift);
        }
    }
    format!("{bytes} B")
}

/// In less than a second a client may not get to its first request.
fn http_idle_timeout(value: Option<Duration>, default: Duration) -> Result<Duration, ConfigError> {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let timeout = value.unwrap_or(default);
    if (Duration::from_secs(1)..=DAY).contains(&timeout) {
        Ok(timeout)
    } else {
        Err(ConfigError::Invalid(format!(
            "http-idle-timeout must be between 1s and 24h (got {})",
            humantime::format_duration(timeout)
        )))
    }
}

fn chain_rows(value: Option<usize>) -> Result<usize, ConfigError> {
    let rows = at_least("chain-rows", value.unwrap_or(1024), 4)?;
    at_most("chain-rows", rows, CHAIN_ENTRIES_MAX)
}

fn local_store_url(data_dir: &Path) -> Result<String, ConfigError> {
    let dir = data_dir.join("store");
    url::Url::from_directory_path(&dir)
        .map(String::from)
        .map_err(|()| {
            ConfigError::Invalid(format!(
                "failed to convert {} to a store URL: set --store",
                dir.display()
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_wins_over_file_and_file_over_default() {
        let file: Settings = toml::from_str("linger = '7ms'\nchunk-bytes = '1MiB'\nchannels = 3").unwrap();
        let flags = Settings {
            channels: Some(2),
            ..Settings::default()
        };
        let config = NodeConfig::resolve(flags.over(file)).unwrap();
        assert_eq!(config.channels, 2);
        assert_eq!(config.linger, Duration::from_millis(7));
        assert_eq!(config.chunk_bytes, 1024 * 1024);
        assert_eq!(config.inflight_chunks, 2);
    }

    #[test]
    fn unknown_key_in_the_file_is_refused() {
        let error = toml::from_str::<Settings>("lingr = '7ms'")
            .unwrap_err()
            .to_string();
        assert!(error.contains("lingr"), "{error}");
    }

    #[test]
    fn nonsense_is_refused_with_the_name_of_the_setting() {
        let settings = Settings {
            channels: Some(0),
            ..Settings::default()
        };
        assert!(
            NodeConfig::resolve(settings)
                .unwrap_err()
                .to_string()
                .contains("channels")
        );
        let settings = Settings {
            location: Some("over there".into()),
            ..Settings::default()
        };
        assert!(
            NodeConfig::resolve(settings)
                .unwrap_err()
                .to_string()
                .contains("location")
        );
        let settings = Settings {
            append_bytes_in_flight: Some(ByteSize::kib(1)),
            ..Settings::default()
        };
        assert!(
            NodeConfig::resolve(settings)
                .unwrap_err()
                .to_string()
                .contains("append-bytes-in-flight")
        );
    }

    #[test]
    fn connections_rest_for_longer_than_proxies_keep_theirs_unless_told_otherwise() {
        let resolve = |text: &str| NodeConfig::resolve(toml::from_str(text).unwrap());
        assert!(resolve("").unwrap().connections.idle_timeout > Duration::from_secs(60));
        let set = resolve("http-idle-timeout = '10m'").unwrap();
        assert_eq!(set.connections.idle_timeout, Duration::from_secs(600));
        for bad in ["0s", "25h"] {
            let error = resolve(&format!("http-idle-timeout = '{bad}'")).unwrap_err();
            assert!(error.to_string().contains("http-idle-timeout"), "{error}");
        }
    }

    #[test]
    fn size_errors_state_the_limit_and_the_given_value() {
        let resolve = |text: &str| NodeConfig::resolve(toml::from_str(text).unwrap());
        for (name, value, expected) in [
            ("chunk-bytes", "5GiB", "at most 64 MiB (got 5 GiB)"),
            ("chunk-bytes", "67108865", "at most 64 MiB (got 67108865 B)"),
            ("chunk-bytes", "0", "at least 1 B (got 0 B)"),
            ("flush-bytes", "5GiB", "at most 512 MiB (got 5 GiB)"),
            ("chunk-cache-bytes", "4GiB", "less than 4 GiB (got 4 GiB)"),
            ("read-ahead-bytes", "1KiB", "at least 4 MiB (got 1 KiB)"),
        ] {
            let error = resolve(&format!("{name} = '{value}'")).unwrap_err();
            assert_eq!(error.to_string(), format!("{name} must be {expected}"));
        }
        assert_eq!(resolve("chunk-bytes = '64MiB'").unwrap().chunk_bytes, 64 << 20);
    }

    #[test]
    fn addresses_may_be_names() {
        let settings: Settings = toml::from_str("http-addr = 'localhost:0'").unwrap();
        assert!(settings.http_addr.unwrap().ip().is_loopback());
        assert!(parse_addr("localhost").is_err());
        let settings = Settings {
            chunk_bytes: Some(ByteSize::gib(1)),
            ..Settings::default()
        };
        assert!(
            NodeConfig::resolve(settings)
                .unwrap_err()
                .to_string()
                .contains("chunk-bytes")
        );
    }

    #[test]
    fn some_defaults_follow_the_kind_of_store() {
        let defaults = |store: &str| {
            let settings = Settings {
                store: Some(store.into()),
                express: Some("memory://,memory://,memory://".into()),
                ..Settings::default()
            };
            let config = NodeConfig::resolve(settings).unwrap();
            let chunks = (config.inflight_chunks, config.chunk_bytes >> 20);
            (config.linger, config.cache_bytes, chunks)
        };
        assert_eq!(
            defaults("memory://"),
            (Duration::from_millis(2), 32 << 20, (2, 1))
        );
        assert_eq!(
            defaults("s3://bucket/prefix"),
            (Duration::from_millis(72), 256 << 20, (16, 4))
        );
        assert_eq!(defaults(NO_STORE), (Duration::from_millis(2), 256 << 20, (16, 4)));
    }

    #[test]
    fn a_local_store_keeps_flushed_records_in_memory_only_if_a_size_is_set() {
        for (text, kept) in [
            ("store = 's3://bucket'", (true, true)),
            ("store = 'file:///data'", (false, false)),
            ("store = 'file:///data'\nrecent-bytes = '64MiB'", (true, false)),
            ("store = 'file:///data'\ncache-bytes = '32MiB'", (false, true)),
        ] {
            let config = NodeConfig::resolve(toml::from_str(text).unwrap()).unwrap();
            assert_eq!((config.keeps_flushed, config.caches_written), kept, "{text}");
        }
    }

    #[test]
    fn a_strict_linger_leaves_time_for_the_write() {
        for (text, is_valid) in [
            ("linger = '5s'", true),
            ("linger = '6s'", false),
            ("linger = '3s'\nappend-timeout = '5s'", false),
        ] {
            let settings = toml::from_str(&format!("strict-linger = true\n{text}")).unwrap();
            assert_eq!(NodeConfig::resolve(settings).is_ok(), is_valid, "{text}");
        }
    }
}
