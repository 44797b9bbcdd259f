//! Runs a node in this process, for `millrace dev`, `millrace server` and `millrace lite`.

use std::time::Duration;

use anyhow::Context;
use millrace_server::output;
use millrace_server_base::cgroup;
use millrace_server_base::env::Env;
use millrace_server_node::config::{
    ClusterConfig, ConfigError, LOG_DEFAULT, NodeConfig, Settings, TRACE_RATIO_DEFAULT, TlsConfig,
    TracesConfig,
};
use millrace_server_node::node::cache::Cache;
use millrace_server_node::node::{AccessError, Ended, Node, NodeError};
use millrace_server_node::telemetry;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    container, memory, misplaced, moved_data_dir, once, open_files, otel, signals, socket_activation,
};

/// The log filter of `millrace dev`.
pub const DEV_LOG: &str = "warn,openraft=error";

/// Time for a start that is interrupted to refuse the requests that it holds.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The command that runs the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Dev,
    Server,
    Lite,
}

pub fn init_logging(settings: &Settings, mode: Mode) -> anyhow::Result<()> {
    let default = match mode {
        Mode::Dev => DEV_LOG,
        Mode::Server | Mode::Lite => LOG_DEFAULT,
    };
    if mode == Mode::Lite {
        output::log_to_stdout();
    }
    let filter = settings.log.as_deref().unwrap_or(default);
    let format = settings.log_format.unwrap_or_default();
    let traces = settings.otlp.is_some() || (mode != Mode::Dev && otel::names_a_collector());
    telemetry::init_logging(filter, format, traces, || output::Log).map_err(anyhow::Error::msg)
}

/// Without a collector of its own, a node takes the one in OpenTelemetry's variables, except for `millrace dev`.
pub fn resolve(settings: Settings, mode: Mode) -> Result<NodeConfig, ConfigError> {
    let ratio = settings.trace_ratio.unwrap_or(TRACE_RATIO_DEFAULT);
    let mut config = NodeConfig::resolve_within(settings, cgroup::memory_limit())?;
    // `s2 lite` has an open port.
    if mode != Mode::Lite {
        config.require_auth_choice();
    }
    if config.traces.is_none() && mode != Mode::Dev {
        config.traces = otel::collector().map(|collector| TracesConfig { collector, ratio });
    }
    Ok(config)
}

/// Runs the node until it is stopped. It starts once `precondition` has succeeded; `serving` is called when it serves.
pub fn run(
    mut config: NodeConfig,
    mode: Mode,
    precondition: impl Future<Output = anyhow::Result<()>>,
    serving: impl FnOnce(&Node),
) -> anyhow::Result<()> {
    if let Some(data_dir) = &config.data_dir {
        misplaced::check_data_dir(data_dir)?;
    }
    open_files::fit(&mut config);
    memory::apply(&config);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop = stop_signal(mode)?;
        let mut env = surroundings();
        if mode == Mode::Server {
            env.network = socket_activation::network(&config, env.network)?;
        }
        signals::reload_on_hangup(env.process.clone())?;
        let (scheme, express) = (scheme(&config.tls), config.express.is_some());
        if config.is_cache() {
            let cache = Cache::start(config, env)
                .await
                .context("failed to start the cache")?;
            output::flush();
            output::announce(&format!("listening {scheme}://{}", cache.http_addr()));
            return outcome(cache.run(stop).await);
        }
        let has_to_leave = config.cluster.as_ref().is_some_and(ClusterConfig::is_transient);
        tokio::pin!(stop);
        tokio::select! {
            met = precondition => met?,
            () = &mut stop => return Ok(()),
        }
        // Already now, because a start can wait for other nodes for any length of time.
        let watches = moved_data_dir::watch(&config).context("failed to watch the data directory")?;
        let check_data_dir = || watches.iter().for_each(|it| it.check());
        let interrupt = CancellationToken::new();
        let mut start = Node::start_unless(config, env, interrupt.clone());
        let node = tokio::select! {
            node = &mut start => node.map_err(|error| match error {
                // With a flag, `server` would listen on loopback.
                NodeError::Access(AccessError::Unchosen(_)) if mode == Mode::Server && container::is_image() => {
                    anyhow::anyhow!("{error}. In a container, pass -e MILLRACE_AUTH=tokens or -e MILLRACE_AUTH=none")
                }
                error => start_failure(error),
            })?,
            () = &mut stop => {
                check_data_dir();
                interrupt.cancel();
                // Storage that is down can keep a start waiting, and nothing was applied yet.
                let patience = if has_to_leave { Duration::MAX } else { INTERRUPT_TIMEOUT };
                return match timeout(patience, start).await.unwrap_or(Err(NodeError::Interrupted)) {
                    Ok(node) => outcome(node.run(async {}).await),
                    Err(NodeError::Interrupted) => Ok(()),
                    Err(error) => Err(start_failure(error)),
                };
            }
        };
        check_data_dir();
        announce(&format!("{scheme}://{}", node.http_addr()));
        if !express && mode != Mode::Dev {
            output::announce("Express is not configured; all streams are served as Standard");
        }
        serving(&node);
        let stop = async {
            stop.await;
            check_data_dir();
        };
        outcome(node.run(stop).await)
    })
}

/// Adds the remedy for a file that the node cannot use. RocksDB and the stores report that only as text.
fn start_failure(error: NodeError) -> anyhow::Error {
    let error = anyhow::Error::new(error).context("failed to start the node");
    let message = once::said_once(&error);
    let remedy = if message.contains("Read-only file system") {
        "Under systemd, add ReadWritePaths=DIR under [Service] with `systemctl edit millrace`. In a container, mount a \
         volume there"
    } else if message.contains("Permission denied") && !message.contains("failed to listen") {
        "The node's user must be able to read its settings, and own its data. If a command ran as root, use `chown -R`"
    } else {
        return error;
    };
    anyhow::anyhow!("{message}. {remedy}")
}

fn outcome(ended: Ended) -> anyhow::Result<()> {
    match ended {
        Ended::Stopped => Ok(()),
        Ended::Failed(why) => Err(anyhow::anyhow!(why)),
    }
}

pub fn scheme(tls: &TlsConfig) -> &'static str {
    if *tls == TlsConfig::Off { "http" } else { "https" }
}

/// The environment of a real process. Its release is named after the build's commit, if that is known.
pub fn surroundings() -> Env {
    let mut env = Env::system();
    env.release.name = option_env!("MILLRACE_COMMIT").unwrap_or_default().to_owned();
    env.process.log_lines_dropped = output::log_lines_dropped();
    env
}

/// Resolves at SIGTERM or Ctrl-C, when the terminal of `millrace dev` or `millrace lite` is closed, and when `dev` is killed.
pub fn stop_signal(mode: Mode) -> anyhow::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let terminal_closed = signals::terminal_closed()?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => (),
            _ = interrupt.recv() => socket_activation::expect_restart(),
            () = terminal_closed, if mode != Mode::Server => (),
            () = signals::parent_ended() => (),
        }
    })
}

/// Prints that the node serves. Scripts wait for this line.
fn announce(url: &str) {
    // Whoever sees this line finds the warnings of the start in the log.
    output::flush();
    output::announce(&format!("listening {url}"));
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_failed_start_has_the_remedy_for_its_cause_and_no_other() {
        let of_file = |errno| NodeError::AccessLog(io::Error::from(errno).to_string());
        let of_port = |port, errno| NodeError::Listen {
            addr: ([0, 0, 0, 0], port).into(),
            cause: io::Error::from(errno),
        };
        for (error, expected) in [
            (of_file(Errno::ROFS), Some("ReadWritePaths")),
            (of_file(Errno::ACCESS), Some("chown")),
            (of_file(Errno::NOENT), None),
            (of_port(80, Errno::ACCESS), Some("ip_unprivileged_port_start")),
            (of_port(8080, Errno::ACCESS), None),
            (of_port(80, Errno::ADDRINUSE), None),
        ] {
            let message = format!("{:#}", start_failure(error));
            for remedy in ["ReadWritePaths", "chown", "ip_unprivileged_port_start"] {
                assert_eq!(message.contains(remedy), expected == Some(remedy), "{message}");
            }
        }
    }
}
