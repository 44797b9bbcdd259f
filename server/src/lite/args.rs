//! The command line of `millrace lite`.

use std::path::PathBuf;

use bytesize::ByteSize;
use clap::builder::BoolishValueParser;
use clap::{Arg, Args};
use millrace_server_node::config::Settings;

/// The settings of `millrace server` that the help lists: those that `s2 lite` has too, and authentication.
const LISTED_SETTINGS: [&str; 7] = [
    "init-file",
    "no-cors",
    "tls-cert",
    "tls-key",
    "tls-self",
    "auth",
    "root-token-file",
];

/// Start a standalone node with the options and defaults of `s2 lite`
///
/// Listens on all IPv4 addresses without authentication, and logs to stdout, filtered by RUST_LOG. Also reads
/// S2LITE_INIT_FILE, SL8_FLUSH_INTERVAL and AWS_* variables. Without --bucket or --local-root, all data is
/// lost on exit. Refuses to start if it finds data of `s2 lite`, and prints how to copy it.
///
/// Unlike `s2 lite`, it serves only web pages on loopback origins, unless --cors-origins lists others or is `*`.
///
/// The settings of `millrace server` can be added as flags, MILLRACE_* variables or a config file, except
/// for --store and those of a cluster.
#[derive(Args)]
#[command(mut_args = hide_unlisted_setting)]
pub struct LiteArgs {
    /// S3 bucket for records and metadata; no local disk is needed
    ///
    /// The endpoint, region and credentials come from AWS_* variables or the machine's role. AWS profiles
    /// are not read.
    #[arg(long, value_name = "NAME", group = "bucket_or_directory")]
    pub(super) bucket: Option<String>,

    /// Directory for records and metadata
    #[arg(long, value_name = "DIR", group = "bucket_or_directory")]
    pub(super) local_root: Option<PathBuf>,

    /// Prefix within the bucket or directory; data is stored below PATH/millrace/
    #[arg(long, value_name = "PATH")]
    pub(super) path: Option<String>,

    /// Port for the HTTP and gRPC APIs [default: 80, or 443 with TLS]
    #[arg(long, value_name = "PORT")]
    pub(super) port: Option<u16>,

    /// Memory for unacknowledged appends [default: 128MiB; less if --memory is below 2GiB]
    #[arg(long, value_name = "SIZE")]
    pub(super) append_inflight_bytes: Option<ByteSize>,

    /// Bucket of `s2 lite`'s write-ahead log; only checked for its data, never written
    ///
    /// S2LITE_WAL_AWS_* variables override the endpoint, region and credentials for it.
    #[arg(
        long,
        value_name = "NAME",
        env = "S2LITE_WAL_BUCKET",
        requires = "bucket_or_directory",
        conflicts_with = "wal_local_root"
    )]
    pub(super) wal_bucket: Option<String>,

    /// Directory of `s2 lite`'s write-ahead log; only checked for its data, never written
    #[arg(
        long,
        value_name = "DIR",
        env = "S2LITE_WAL_LOCAL_ROOT",
        requires = "bucket_or_directory"
    )]
    pub(super) wal_local_root: Option<PathBuf>,

    /// Do not serve the web console; the same as --console=false
    #[arg(long = "no-dashboard")]
    pub(super) no_dashboard: bool,

    /// Start even if the bucket or directory holds data of `s2 lite`
    ///
    /// That data is neither served nor changed. Use this for the target of `millrace copy`, and afterwards
    /// until you remove the data.
    #[arg(long, env = "MILLRACE_IGNORE_S2_LITE_DATA", value_parser = BoolishValueParser::new())]
    pub(super) ignore_s2_lite_data: bool,

    /// TOML config file with settings of `millrace server`
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG")]
    pub(super) config: Option<PathBuf>,

    #[command(flatten)]
    pub(super) settings: Settings,
}

/// Only settings have a heading.
fn hide_unlisted_setting(arg: Arg) -> Arg {
    if arg.get_help_heading().is_none() {
        return arg;
    }
    let is_listed = arg.get_long().is_some_and(|name| LISTED_SETTINGS.contains(&name));
    arg.hide(!is_listed).hide_short_help(false)
}
