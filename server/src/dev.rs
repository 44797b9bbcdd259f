//! `millrace dev`: a node or a local cluster with default settings, and examples of its use.

#![allow(rustdoc::bare_urls, reason = "doc comments here are also the help text")]

use std::io::{self, IsTerminal};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::thread;

use anyhow::{Context, anyhow};
use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use millrace_api::name::LocationName;
use millrace_server::admin::endpoint::reachable;
use millrace_server::output;
use millrace_server_base::cgroup;
use millrace_server_node::config::{
    AuthMode, DATA_DIR_DEFAULT, FinalizeAfter, HTTP_ADDR_DEFAULT, MemoryLimit, MetadataMode, Settings,
    TlsConfig, parse_addr, parse_memory,
};
use millrace_server_node::node::AccessError;

use crate::serve::{self, Mode};
use crate::{banner, container, dev_cluster, dev_locations, memory};

#[derive(Args)]
pub struct DevArgs {
    /// Directory for metadata and records [default: ./millrace-data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Listen address for the HTTP and gRPC APIs; port 0 picks a free port [default: 127.0.0.1:8080]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_addr)]
    http_addr: Option<SocketAddr>,

    /// TOML or JSON file of basins and streams to create or update at startup
    #[arg(long, value_name = "FILE")]
    init_file: Option<PathBuf>,

    /// Object store for records, as for `millrace server` [default: inside the data directory]
    ///
    /// With three or more nodes, the default is to store records on the nodes' disks as Express streams.
    #[arg(long, value_name = "URL")]
    store: Option<String>,

    /// Number of nodes to run on this machine, as separate processes on consecutive HTTP ports
    ///
    /// From 1 to 9. A cluster of three nodes tolerates the loss of one. Each node also uses its HTTP port plus 1000.
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "init_file",
          value_parser = clap::value_parser!(u16).range(1..=dev_cluster::NODES_MAX))]
    nodes: u16,

    /// Comma-separated names of locations to run as joined one-node clusters, such as us,eu
    ///
    /// From 2 to 9, as separate processes on consecutive HTTP ports. The first is the home.
    #[arg(long, value_name = "NAMES", value_delimiter = ',',
          conflicts_with_all = ["nodes", "ephemeral", "store", "init_file", "finalize_after", "tls_cert", "tls_key", "tls_self"])]
    locations: Vec<LocationName>,

    /// For tests: keep everything in memory, pick a free port, and exit when standard input is closed
    ///
    /// Start it with a pipe as standard input. It then ends with its parent, even if that is killed. Cannot
    /// be combined with --data-dir, --store or --nodes.
    #[arg(long, conflicts_with_all = ["data_dir", "store", "nodes"])]
    ephemeral: bool,

    /// Client authentication mode [default: none, or tokens if ever set]
    ///
    /// Must be set to create a cluster on an --http-addr other than loopback.
    #[arg(long, value_name = "MODE")]
    auth: Option<AuthMode>,

    /// File containing the root access token [default: generated in DATA_DIR/root-token]
    ///
    /// Required for --auth tokens with --ephemeral, --nodes or --locations.
    #[arg(long, value_name = "FILE", requires = "auth", required_if_eq_all = [("ephemeral", "true"), ("auth", "tokens")])]
    root_token_file: Option<PathBuf>,

    /// Memory for all nodes together; 0 for no limit [default: the cgroup's limit, if any]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<ByteSize>,

    /// Time after the start at which an upgrade of the data is finalized, or `never` [default: 72h]
    #[arg(long, value_name = "DURATION", conflicts_with = "nodes")]
    finalize_after: Option<FinalizeAfter>,

    #[command(flatten)]
    browsers: BrowserArgs,
}

/// What pages in a browser need, which cannot do as other clients do.
#[derive(Args)]
struct BrowserArgs {
    /// Do not serve the web console at /console
    #[arg(long)]
    no_console: bool,

    /// Domain under which basins are also served as subdomains: {basin}.DOMAIN
    ///
    /// For clients that cannot send the s2-basin header, such as EventSource. Chrome and Firefox resolve
    /// *.localhost without any setup.
    #[arg(long, value_name = "DOMAIN")]
    basin_domain: Option<String>,

    /// Comma-separated origins that may call the API from a browser, or `*` for any [default: loopback
    /// origins; with tokens, any]
    ///
    /// Example: https://app.example,http://localhost:3000. The listed origins may send cookies and other
    /// credentials.
    #[arg(long, value_name = "ORIGINS")]
    cors_origins: Option<String>,

    /// Disable CORS, so that browsers block cross-origin requests to the API
    #[arg(long, conflicts_with = "cors_origins")]
    no_cors: bool,

    /// TLS certificate chain (PEM)
    ///
    /// Browsers use HTTP/2 only over TLS, and are limited to six connections without it.
    #[arg(long, value_name = "FILE", requires = "tls_key", conflicts_with = "nodes")]
    tls_cert: Option<PathBuf>,

    /// TLS private key (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert", conflicts_with = "nodes")]
    tls_key: Option<PathBuf>,

    /// Serve TLS with a self-signed certificate for localhost, generated at startup
    #[arg(long, conflicts_with_all = ["tls_cert", "tls_key", "nodes"])]
    tls_self: bool,
}

/// With it, the examples of the Durable Streams protocol work unchanged.
const DEFAULT_BASIN: &str = "durable-streams";

impl BrowserArgs {
    /// The same for `millrace server`.
    fn for_server(&self) -> Vec<String> {
        let basin_domain = self.basin_domain.iter().map(|value| ("--basin-domain", value));
        let cors_origins = self.cors_origins.iter().map(|value| ("--cors-origins", value));
        basin_domain
            .chain(cors_origins)
            .map(|(name, value)| format!("{name}={value}"))
            .chain([format!("--console={}", !self.no_console)])
            .chain(self.no_cors.then(|| "--no-cors".to_owned()))
            .collect()
    }
}

impl From<DevArgs> for Settings {
    fn from(args: DevArgs) -> Self {
        let defaults = if args.ephemeral {
            Settings {
                store: Some("memory://".into()),
                metadata: Some(MetadataMode::Store),
                http_addr: Some((Ipv4Addr::LOCALHOST, 0).into()),
                ..Settings::default()
            }
        } else {
            Settings::default()
        };
        let given = Settings {
            data_dir: args.data_dir,
            auth: args.auth,
            root_token_file: args.root_token_file,
            no_cors: args.browsers.no_cors.then_some(true),
            store: args.store,
            memory: args.memory,
            http_addr: args.http_addr,
            finalize_after: args.finalize_after,
            init_file: args.init_file,
            default_basin: Some(DEFAULT_BASIN.into()),
            basin_domain: args.browsers.basin_domain,
            cors_origins: args.browsers.cors_origins,
            console: Some(!args.browsers.no_console),
            tls_cert: args.browsers.tls_cert,
            tls_key: args.browsers.tls_key,
            tls_self: Some(args.browsers.tls_self),
            ..Settings::default()
        };
        given.over(defaults)
    }
}

pub fn run(mut args: DevArgs) -> anyhow::Result<()> {
    if !args.ephemeral {
        args.http_addr = args.http_addr.or_else(container::http_addr);
    }
    if args.ephemeral && !io::stdin().is_terminal() {
        thread::spawn(exit_at_end_of_input);
    }
    if !args.locations.is_empty() {
        return run_cluster(args);
    }
    let data_dir = args.data_dir.as_deref().unwrap_or(DATA_DIR_DEFAULT.as_ref());
    let (other, how) = if args.nodes > 1 {
        ("meta", "without")
    } else {
        ("node-1", "with")
    };
    if !args.ephemeral && data_dir.join(other).is_dir() {
        output::note(&format!(
            "millrace: warning: {data_dir:?} has streams that are served only {how} --nodes\n"
        ));
    }
    if args.nodes > 1 {
        run_cluster(args)
    } else {
        if !args.ephemeral && args.auth.is_none() {
            args.auth = auth_from_environment()?;
        }
        run_node(args.into())
    }
}

/// The one variable that a single node reads, because ignoring it would leave the node open.
fn auth_from_environment() -> anyhow::Result<Option<AuthMode>> {
    let mode = std::env::var_os("MILLRACE_AUTH").map(|value| {
        AuthMode::from_str(&value.to_string_lossy(), false)
            .map_err(|_| anyhow!("MILLRACE_AUTH must be `tokens` or `none` (got {value:?})"))
    });
    mode.transpose()
}

/// There is no data to save, so nothing is gained by waiting for clients.
fn exit_at_end_of_input() {
    let _ = io::copy(&mut output::Blocking(io::stdin()), &mut io::sink());
    output::note("millrace: standard input is closed, so the ephemeral node exits\n");
    output::exit_at_once(0);
}

fn run_node(settings: Settings) -> anyhow::Result<()> {
    serve::init_logging(&settings, Mode::Dev)?;
    let token_file = settings.root_token_file.clone();
    let config = serve::resolve(settings, Mode::Dev)?;
    let (scheme, has_tls) = (serve::scheme(&config.tls), config.tls != TlsConfig::Off);
    let on_disk = config.data_dir.clone();
    let data_dir = on_disk.clone().unwrap_or_else(|| "memory".into());
    let token_file = token_file.unwrap_or_else(|| data_dir.join("root-token"));
    let basin_domain = config.basin_domain.clone();
    let console = config.console;
    serve::run(config, Mode::Dev, async { Ok(()) }, |node| {
        output::announce(&format!("data in {}", data_dir.display()));
        let addr = reachable(node.http_addr());
        banner::print_examples(
            &format!("{scheme}://{addr}"),
            has_tls,
            node.requires_tokens().then_some(token_file.as_path()),
            on_disk.as_deref(),
        );
        if let Some(domain) = basin_domain {
            banner::print_browser_example(scheme, &domain, addr.port());
        }
        if console {
            output::announce(&format!("\nConsole: {scheme}://{addr}/console"));
        }
        output::announce("\nPress Ctrl-C to stop the node.");
    })
}

fn run_cluster(args: DevArgs) -> anyhow::Result<()> {
    serve::init_logging(&Settings::default(), Mode::Dev)?;
    let data_dir = args.data_dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into());
    let http_addr = args.http_addr.unwrap_or(HTTP_ADDR_DEFAULT);
    let mut further = args.browsers.for_server();
    further.push(format!("--default-basin={DEFAULT_BASIN}"));
    // The nodes refuse this too, but some would then wait for the others.
    let is_unchosen = args.auth.is_none() && std::env::var_os("MILLRACE_AUTH").is_none_or(|it| it.is_empty());
    let is_new = |name: String| !data_dir.join(name).join("meta").is_dir();
    let creates = match &args.locations[..] {
        [] => is_new("node-1".into()),
        names => names.iter().any(|name| is_new(format!("location-{name}"))),
    };
    if is_unchosen && creates && !http_addr.ip().to_canonical().is_loopback() {
        return Err(AccessError::Unchosen(http_addr).into());
    }
    if args.auth == Some(AuthMode::None) {
        further.push("--auth=none".to_owned());
    }
    if args.auth == Some(AuthMode::Tokens) {
        let file = args.root_token_file.as_ref().context(
            "--auth tokens with --nodes or --locations needs --root-token-file: a file with at least 32 random characters",
        )?;
        further.extend([
            "--auth=tokens".to_owned(),
            format!("--root-token-file={}", file.display()),
        ]);
    }
    let limit = MemoryLimit::of(args.memory, cgroup::memory_limit());
    further.push(memory::argument_for_each(
        limit,
        args.nodes.max(args.locations.len() as u16),
    )?);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let stop = serve::stop_signal(Mode::Dev)?;
        if !args.locations.is_empty() {
            return dev_locations::run(&args.locations, &data_dir, &further, http_addr, stop).await;
        }
        let store = args.store.as_deref();
        dev_cluster::run(args.nodes, &data_dir, store, &further, http_addr, stop).await
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::{Cli, Command};

    fn parse(arguments: &[&str]) -> Command {
        let program = ["millrace"].iter().chain(arguments);
        Cli::try_parse_from(program).expect("valid arguments").command
    }

    #[test]
    fn dev_has_what_browsers_need_on_one_node_and_on_several() {
        let (domain, origins) = ("localhost", "https://a.example,https://b.example");
        let asked = ["dev", "--basin-domain", domain, "--cors-origins", origins];
        let Command::Dev(args) = parse(&asked) else {
            panic!("not dev")
        };
        let passed_on = args.browsers.for_server();
        let mut server = vec!["server"];
        server.extend(passed_on.iter().map(String::as_str));
        let Command::Server(node) = parse(&server) else {
            panic!("not server")
        };
        for settings in [(*args).into(), node.settings] {
            assert_eq!(settings.basin_domain.as_deref(), Some(domain));
            assert_eq!(settings.cors_origins.as_deref(), Some(origins));
            assert_eq!(settings.console, Some(true));
        }
    }

    #[test]
    fn dev_refuses_what_its_help_excludes() {
        for excluded in [
            "--nodes 0",
            "--nodes 10",
            "--ephemeral --data-dir d",
            "--ephemeral --auth tokens",
        ] {
            assert!(
                Cli::try_parse_from(format!("millrace dev {excluded}").split(' ')).is_err(),
                "{excluded}"
            );
        }
    }
}
