//! The `millrace` program.

// These macros panic if the stream is closed or full. Use `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[cfg(feature = "jemalloc")]
mod allocator;
mod dev_cluster;
mod environment;
mod once;
mod open_files;
mod otel;
#[cfg(test)]
mod reference_pages;
mod signals;

use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser, Subcommand};
use millrace_bench::Console;
use millrace_bench::args::BenchArgs;
use millrace_server::admin;
use millrace_server::admin::args::ClusterArgs;
use millrace_server::admin::storage::args::StorageArgs;
use millrace_server::admin::token::args::TokenArgs;
use millrace_server::admin::usage::args::UsageArgs;
use millrace_server::config::{
    ConfigError, DATA_DIR_DEFAULT, HTTP_ADDR_DEFAULT, NodeConfig, Settings, TRACE_RATIO_DEFAULT, TlsConfig,
    TracesConfig, parse_addr,
};
use millrace_server::env::Env;
use millrace_server::node::{self, Ended, Node};
use millrace_server::output;
use millrace_server::telemetry;

/// The text that `--version` prints after the program name.
static VERSION: std::sync::LazyLock<String> =
    std::sync::LazyLock::new(|| version(option_env!("MILLRACE_COMMIT")));

fn version(commit: Option<&str>) -> String {
    let commit = commit.filter(|commit| !commit.is_empty());
    format!(
        "{} ({})",
        env!("CARGO_PKG_VERSION"),
        commit.unwrap_or("unknown commit")
    )
}

const SERVER_AFTER_HELP: &str =
    "These are the common settings. Run `millrace server --help` for all of them.";
const SERVER_AFTER_LONG_HELP: &str = "\
Value formats:
  SIZE      A number with a unit (512KiB, 4MiB, 1GiB), or bytes. Below 4 GiB unless noted
  DURATION  Numbers with units (2ms, 10s, '1m 30s')
  BOOL      true or false; a flag without a value means true";

/// Durable streams on object storage, compatible with S2.
#[derive(Parser)]
#[command(name = "millrace", version = VERSION.as_str(), about, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a node with default settings, for evaluation and development
    ///
    /// Streams and metadata are stored in the data directory and persist across restarts. Prints example
    /// commands for the `s2` CLI and curl. Settings are not read from MILLRACE_* variables or a config file.
    Dev(Box<DevArgs>),
    /// Start a node configured by flags, environment variables or a TOML file
    ///
    /// Flags take precedence over environment variables (MILLRACE_*), which take precedence over the config
    /// file.
    #[command(after_help = SERVER_AFTER_HELP, after_long_help = SERVER_AFTER_LONG_HELP)]
    Server(Box<ServerArgs>),
    Cluster(Box<ClusterArgs>),
    Storage(Box<StorageArgs>),
    Token(Box<TokenArgs>),
    Usage(Box<UsageArgs>),
    Bench(Box<BenchArgs>),
}

#[derive(Args)]
struct DevArgs {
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
    /// From 1 to 9. A cluster of three nodes tolerates the loss of one.
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "init_file")]
    nodes: u16,

    #[command(flatten)]
    browsers: BrowserArgs,
}

/// What pages in a browser need, which cannot do as other clients do.
#[derive(Args)]
struct BrowserArgs {
    /// Domain under which basins are also served as subdomains: {basin}.DOMAIN
    ///
    /// For clients that cannot send the s2-basin header, such as EventSource. Chrome and Firefox resolve
    /// *.localhost without any setup.
    #[arg(long, value_name = "DOMAIN")]
    basin_domain: Option<String>,

    /// Comma-separated origins that may call the API from a browser, with credentials [default: any origin,
    /// without credentials]
    ///
    /// Example: https://app.example,http://localhost:3000. The listed origins may send cookies and other
    /// credentials.
    #[arg(long, value_name = "ORIGINS")]
    cors_origins: Option<String>,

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

impl BrowserArgs {
    /// The same for `millrace server`.
    fn for_server(&self) -> Vec<String> {
        let basin_domain = self.basin_domain.iter().map(|value| ("--basin-domain", value));
        let cors_origins = self.cors_origins.iter().map(|value| ("--cors-origins", value));
        basin_domain
            .chain(cors_origins)
            .map(|(name, value)| format!("{name}={value}"))
            .collect()
    }
}

#[derive(Args)]
struct ServerArgs {
    /// TOML config file
    ///
    /// Keys are the flag names without the leading dashes. An unknown key fails startup.
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG")]
    config: Option<PathBuf>,

    /// Validate the settings and exit
    ///
    /// Also checks the files that the settings refer to. Exits with status 0 if all are valid.
    /// Starts nothing, writes nothing, and contacts no store or other node. A start can still fail because of
    /// stored state, such as a root token that was rolled back.
    #[arg(long)]
    check: bool,

    #[command(flatten)]
    settings: Settings,
}

impl From<DevArgs> for Settings {
    fn from(args: DevArgs) -> Self {
        Settings {
            data_dir: args.data_dir,
            store: args.store,
            http_addr: args.http_addr,
            init_file: args.init_file,
            basin_domain: args.browsers.basin_domain,
            cors_origins: args.browsers.cors_origins,
            tls_cert: args.browsers.tls_cert,
            tls_key: args.browsers.tls_key,
            tls_self: Some(args.browsers.tls_self),
            ..Settings::default()
        }
    }
}

impl ServerArgs {
    /// Those of all sources. A setting that lacks another one ends the program, as any wrong argument does.
    fn settings(self) -> Result<Settings, ConfigError> {
        let given = self.settings;
        let all = match self.config {
            None => given.clone(),
            Some(path) => given.clone().over(Settings::from_file(&path)?),
        };
        match given.lack(&all) {
            None => Ok(all),
            Some(why) => exit_with(&Cli::command().error(ErrorKind::MissingRequiredArgument, why)),
        }
    }
}

fn main() -> ExitCode {
    environment::tidy();
    output::report_panics();
    let code = match signals::survive_hangup().context("failed to handle SIGHUP") {
        Ok(()) => run(Cli::try_parse().unwrap_or_else(|error| exit_with(&error))),
        Err(error) => failed(&error),
    };
    output::flush();
    code
}

fn run(cli: Cli) -> ExitCode {
    open_files::raise();
    let done = match cli.command {
        Command::Dev(args) if args.nodes > 1 => run_cluster(*args),
        Command::Dev(args) => run_node((*args).into(), true),
        Command::Server(args) => run_server(*args),
        Command::Cluster(args) => match run_operator(admin::command::run(*args, Env::system())) {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Storage(args) => match run_operator(admin::storage::run(*args, Env::system())) {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Token(args) => run_operator(admin::token::run(*args, Env::system())),
        Command::Usage(args) => run_operator(admin::usage::run(*args, Env::system())),
        Command::Bench(args) => run_bench(*args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failed(&error),
    }
}

fn failed(error: &anyhow::Error) -> ExitCode {
    output::note(&format!("millrace: {}\n", once::said_once(error)));
    ExitCode::FAILURE
}

/// Prints the help, the version or a usage error, and exits. `clap` would wait forever for a blocked standard error,
/// and report success if the help cannot be written.
fn exit_with(error: &clap::Error) -> ! {
    let mut code = error.exit_code();
    if !error.use_stderr() {
        let printed = error.print().and_then(|()| std::io::stdout().flush());
        if let Err(error) = output::written(printed) {
            failed(&error);
            code = 1;
        }
    } else if std::io::stderr().is_terminal() {
        // In color.
        let _ = error.print();
    } else {
        output::note(&error.to_string());
    }
    output::flush();
    std::process::exit(code)
}

fn run_bench(args: BenchArgs) -> anyhow::Result<()> {
    let plan = args.plan(Env::system().random_u128() as u64)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let console = Console {
        print: output::print,
        note: output::note,
    };
    runtime.block_on(millrace_bench::run(plan, console))
}

fn run_operator<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(command)
}

fn run_cluster(args: DevArgs) -> anyhow::Result<()> {
    init_logging(&Settings::default(), true)?;
    let data_dir = args.data_dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into());
    let http_addr = args.http_addr.unwrap_or(HTTP_ADDR_DEFAULT);
    let further = args.browsers.for_server();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let stop = stop_signal(true)?;
        let store = args.store.as_deref();
        dev_cluster::run(args.nodes, &data_dir, store, &further, http_addr, stop).await
    })
}

fn run_server(args: ServerArgs) -> anyhow::Result<()> {
    let check = args.check;
    let settings = args.settings()?;
    if !check {
        return run_node(settings, false);
    }
    init_logging(&settings, false)?;
    let config = resolve(settings, false)?;
    node::check(&config, &surroundings())?;
    for warning in node::warnings(&config) {
        output::note(&format!("millrace: warning: {warning}\n"));
    }
    output::print("configuration is valid\n")
}

fn init_logging(settings: &Settings, dev: bool) -> anyhow::Result<()> {
    let format = settings.log_format.unwrap_or_default();
    telemetry::init_logging(&log_filter(settings, dev), format, || output::Log).map_err(anyhow::Error::msg)
}

/// Without a collector of its own, `millrace server` takes the one in OpenTelemetry's variables.
fn resolve(settings: Settings, dev: bool) -> Result<NodeConfig, ConfigError> {
    let ratio = settings.trace_ratio.unwrap_or(TRACE_RATIO_DEFAULT);
    let mut config = NodeConfig::resolve(settings)?;
    if config.traces.is_none() && !dev {
        config.traces = otel::collector().map(|collector| TracesConfig { collector, ratio });
    }
    Ok(config)
}

fn log_filter(settings: &Settings, dev: bool) -> String {
    let default = if dev { "warn" } else { "info,openraft=warn" };
    settings.log.clone().unwrap_or_else(|| default.to_owned())
}

fn run_node(settings: Settings, dev: bool) -> anyhow::Result<()> {
    init_logging(&settings, dev)?;
    let mut config = resolve(settings, dev)?;
    open_files::fit(&mut config);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(serve(config, dev))
}

async fn serve(config: NodeConfig, dev: bool) -> anyhow::Result<()> {
    let stop = stop_signal(dev)?;
    let env = surroundings();
    signals::reload_on_hangup(env.process.clone())?;
    let (tls, express) = (config.tls.clone(), config.express.is_some());
    let data_dir = config.data_dir.display().to_string();
    let basin_domain = config.basin_domain.clone();
    tokio::pin!(stop);
    let node = tokio::select! {
        node = Node::start(config, env) => node.context("failed to start the node")?,
        // Storage that is down can keep a start waiting; nothing was accepted yet.
        () = &mut stop => return Ok(()),
    };
    let scheme = if tls == TlsConfig::Off { "http" } else { "https" };
    let url = format!("{scheme}://{}", node.http_addr());
    announce(&url, express);
    if dev {
        print_examples(&url, tls == TlsConfig::SelfSigned, &data_dir);
        if let Some(domain) = basin_domain {
            print_browser_example(scheme, &domain, node.http_addr().port());
        }
        output::announce("\nPress Ctrl-C to stop the node.");
    }
    match node.run(stop).await {
        Ended::Stopped => Ok(()),
        Ended::Failed(why) => Err(anyhow::anyhow!(why)),
    }
}

/// Those of a real process, which says what it runs if its build does.
fn surroundings() -> Env {
    let mut env = Env::system();
    env.release.name = option_env!("MILLRACE_COMMIT").unwrap_or_default().to_owned();
    env.process.log_lines_dropped = output::log_lines_dropped();
    env
}

/// Resolves at SIGTERM or Ctrl-C, and for `millrace dev` when its terminal is closed.
fn stop_signal(dev: bool) -> anyhow::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let terminal_closed = signals::terminal_closed()?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => (),
            _ = interrupt.recv() => (),
            () = terminal_closed, if dev => (),
        }
    })
}

/// For people and for programs that wait for the node: it serves from now on.
fn announce(url: &str, express: bool) {
    // Whoever sees this line finds the warnings of the start in the log.
    output::flush();
    output::announce(&format!("listening {url}"));
    if !express {
        output::announce("Express is not configured; all streams are served as Standard");
    }
}

fn print_examples(url: &str, unsigned: bool, data_dir: &str) {
    let (no_verify, curl) = if unsigned {
        (" S2_SSL_NO_VERIFY=1", "curl -k")
    } else {
        ("", "curl")
    };
    output::announce(&format!(
        r#"
data in {data_dir}

With the s2 CLI:
  export S2_ACCOUNT_ENDPOINT={url} S2_BASIN_ENDPOINT={url} S2_ACCESS_TOKEN=local{no_verify}
  s2 create-basin my-basin --create-stream-on-append
  echo "hello" | s2 append s2://my-basin/my-stream
  s2 read s2://my-basin/my-stream --seq-num 0

With curl:
  {curl} -X PUT {url}/v1/basins/my-basin -H 'content-type: application/json' \
    -d '{{"config": {{"create_stream_on_append": true}}}}'
  {curl} {url}/v1/streams/my-stream/records -H 's2-basin: my-basin' \
    -H 'content-type: application/json' -d '{{"records": [{{"body": "hello"}}]}}'
  {curl} '{url}/v1/streams/my-stream/records?seq_num=0' -H 's2-basin: my-basin'"#
    ));
}

fn print_browser_example(scheme: &str, domain: &str, port: u16) {
    output::announce(&format!(
        r#"
In a browser:
  new EventSource("{scheme}://my-basin.{domain}:{port}/v1/streams/my-stream/records?seq_num=0")
    .addEventListener("batch", (event) => console.log(JSON.parse(event.data).records))"#
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &[&str]) -> Command {
        let program = ["millrace"].iter().chain(arguments);
        Cli::try_parse_from(program).expect("valid arguments").command
    }

    /// What the program prints for a help or version flag, in a terminal of 100 columns.
    fn printed(arguments: &[&str]) -> String {
        let program = ["millrace"].iter().chain(arguments);
        let parsed = Cli::command().term_width(100).try_get_matches_from(program);
        parsed.unwrap_err().to_string()
    }

    #[test]
    fn short_server_help_fits_two_screens() {
        let help = printed(&["server", "-h"]);
        assert!(help.lines().count() <= 60, "{help}");
        assert!(help.contains("--store <URL>"), "{help}");
        assert!(help.contains("millrace server --help"), "{help}");
    }

    #[test]
    fn long_server_help_lists_every_setting_under_a_heading() {
        let help = printed(&["server", "--help"]);
        assert!(help.contains("--chain-rows <N>"), "{help}");
        let settings = Settings::augment_args(clap::Command::new("server"));
        for setting in settings.get_arguments() {
            assert!(setting.get_help_heading().is_some(), "{}", setting.get_id());
        }
    }

    #[test]
    fn version_names_the_commit() {
        let number = env!("CARGO_PKG_VERSION");
        assert_eq!(version(Some("abc1234")), format!("{number} (abc1234)"));
        for unknown in [None, Some("")] {
            assert_eq!(version(unknown), format!("{number} (unknown commit)"));
        }
        assert_eq!(
            printed(&["--version"]),
            format!("millrace {}\n", VERSION.as_str())
        );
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
        }
    }
}
