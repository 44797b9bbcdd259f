//! `millrace server`: a node configured by flags, environment variables and a file.

use std::path::{Path, PathBuf};

use clap::Args;
use millrace_server::output;
use millrace_server_node::config::Settings;
use millrace_server_node::node;

use crate::serve::{self, Mode};
use crate::{container, socket_activation};

pub const AFTER_HELP: &str = "These are the common settings. Run `millrace server --help` for all of them.";
pub const AFTER_LONG_HELP: &str = "\
Value formats:
  SIZE      A number with a unit (512KiB, 4MiB, 1GiB), or bytes. Below 4 GiB unless noted
  DURATION  Numbers with units (2ms, 10s, '1m 30s')
  BOOL      true or false; a flag without a value means true";

#[derive(Args)]
pub struct ServerArgs {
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
    pub settings: Settings,
}

/// A setting requires another one. The program reports this as a usage error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MissingSetting(String);

/// The settings from flags and variables, over those of the file.
pub fn with_file(given: &Settings, file: Option<&Path>) -> anyhow::Result<Settings> {
    crate::environment::refuse_misspelled(&ServerArgs::augment_args(clap::Command::new("server")))?;
    let all = match file {
        None => given.clone(),
        Some(path) => given.clone().over(Settings::from_file(path)?),
    };
    match given.lack(&all) {
        None => Ok(all),
        Some(why) => Err(MissingSetting(why).into()),
    }
}

pub fn run(args: ServerArgs) -> anyhow::Result<()> {
    let mut settings = with_file(&args.settings, args.config.as_deref())?;
    serve::init_logging(&settings, Mode::Server)?;
    if let (None, Some(addr)) = (settings.http_addr, container::http_addr()) {
        // Only the image's default command. Others may rely on loopback, as a sidecar without authentication does.
        if args.config.is_none() && std::env::args_os().filter(|it| it != "--check").count() == 2 {
            settings.http_addr = Some(addr);
        } else {
            tracing::warn!(
                "the node listens on loopback, which a published port does not reach; set --http-addr {addr}"
            );
        }
    }
    let stop_timeout = settings.stop_timeout;
    let mut config = serve::resolve(settings, Mode::Server)?;
    if let Some(timeout) = stop_timeout.or_else(|| socket_activation::stop_timeout(&config)) {
        config.stop_timeout = timeout;
    }
    if !args.check {
        return serve::run(config, Mode::Server, async { Ok(()) }, |_| ());
    }
    crate::open_files::fit(&mut config);
    node::check(&config, &serve::surroundings())?;
    for warning in node::warnings(&config) {
        output::note(&format!("millrace: warning: {warning}\n"));
    }
    if config.memory.limit.is_some() {
        output::note(&format!("millrace: {}\n", config.memory_summary()));
    }
    output::print("configuration is valid\n")
}
