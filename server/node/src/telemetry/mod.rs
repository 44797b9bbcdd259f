//! Logs, metrics and conditions of the node.

mod busy;
pub mod conditions;
mod escaped;
mod exposition;
mod filter;
pub(crate) mod metrics;
mod process;

use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt};

use self::escaped::Escaped;
pub use self::filter::log_filter;
use millrace_server_base::traces::{WORK, is_work, work_layer};

use crate::config::LogFormat;

/// Where the library for consensus has an ERROR for every request that meets its stopped core, as at each ordinary stop.
/// If the core fails, the metadata group says so itself, once. These lines are shown with the level `debug`.
const SAID_AT_EVERY_STOP: [&str; 3] = [
    "openraft::raft",
    "openraft::core::heartbeat",
    "openraft::core::sm::handle",
];

/// Modules of openraft that warn at every failed request to a peer. Our transport logs an outage once, so these warnings
/// are shown only with the level `debug`.
const WARN_AT_EVERY_ATTEMPT: [&str; 5] = [
    "openraft::core::heartbeat::failure_log",
    "openraft::core::heartbeat::heartbeat_send",
    "openraft::core::raft_core",
    "openraft::engine::handler::replication_handler",
    "openraft::replication",
];

/// Sets up logging to `writer` for the whole process. `filter` in the syntax of `tracing`'s environment filter, checked
/// by [`log_filter`]. With `traces`, the spans of background work are exported whatever the filter says; otherwise they
/// are disabled.
pub fn init_logging<W: std::io::Write + 'static>(
    filter: &str,
    format: LogFormat,
    traces: bool,
    writer: fn() -> W,
) -> Result<(), String> {
    let result = subscriber(filter, format, traces, writer)?.try_init();
    result.map_err(|error| error.to_string())
}

fn subscriber<W>(
    filter: &str,
    format: LogFormat,
    traces: bool,
    writer: W,
) -> Result<Box<dyn Subscriber + Send + Sync>, String>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let filter = log_filter(filter)?;
    let all = filter
        .max_level_hint()
        .is_none_or(|level| level >= LevelFilter::DEBUG);
    let lines = fmt::layer().with_writer(writer);
    let lines: Box<dyn Layer<Registry> + Send + Sync> = match format {
        LogFormat::Text => lines.with_ansi(false).map_event_format(Escaped::text).boxed(),
        LogFormat::Json => lines.json().map_event_format(Escaped::json).boxed(),
    };
    let is_logged = filter_fn(move |line| {
        !is_work(line)
            && !may_quote_url(line)
            && (all || !(is_said_at_every_stop(line) || is_failed_attempt(line)))
    });
    let mut layers: Vec<Box<dyn Layer<Registry> + Send + Sync>> =
        vec![Box::new(lines.with_filter(is_logged))];
    layers.extend(traces.then(work_layer));
    let work = format!("{WORK}={}", if traces { "info" } else { "off" });
    let filter = filter.add_directive(work.parse().expect("a valid directive"));
    Ok(Box::new(tracing_subscriber::registry().with(layers).with(filter)))
}

/// `h2` quotes a malformed URL, which may still contain a valid read link.
fn may_quote_url(line: &Metadata<'_>) -> bool {
    *line.level() == Level::DEBUG && line.target() == "h2::server"
}

fn is_said_at_every_stop(line: &Metadata<'_>) -> bool {
    let mut modules = SAID_AT_EVERY_STOP.iter();
    *line.level() == Level::ERROR && modules.any(|module| line.target().starts_with(module))
}

fn is_failed_attempt(line: &Metadata<'_>) -> bool {
    *line.level() == Level::WARN && WARN_AT_EVERY_ATTEMPT.contains(&line.target())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};
    use std::sync::Arc;

    use super::*;

    /// Whether a span of background work is enabled, and the log of a warning within it.
    fn warn_in_a_flush(filter: &str, format: LogFormat, traces: bool) -> (bool, String) {
        let mut file = Arc::new(tempfile::tempfile().unwrap());
        let subscriber = subscriber(filter, format, traces, file.clone()).unwrap();
        let enabled = tracing::subscriber::with_default(subscriber, || {
            let span = tracing::info_span!(target: WORK, parent: None, "flush", millrace.channel = 1_i64);
            span.in_scope(|| tracing::warn!("the store is slow"));
            !span.is_disabled()
        });
        let mut log = String::new();
        file.rewind().unwrap();
        file.read_to_string(&mut log).unwrap();
        (enabled, log)
    }

    #[test]
    fn spans_of_background_work_do_not_depend_on_the_log_filter_and_stay_out_of_the_log() {
        for filter in [
            "off",
            "warn",
            "trace",
            "warn,millrace=off",
            "warn,millrace::work=off",
        ] {
            for format in [LogFormat::Text, LogFormat::Json] {
                for traces in [false, true] {
                    let (enabled, log) = warn_in_a_flush(filter, format, traces);
                    assert_eq!(enabled, traces, "{filter}");
                    let is_silenced = ["off", "warn,millrace=off"].contains(&filter);
                    assert_eq!(log.contains("the store is slow"), !is_silenced, "{filter}: {log}");
                    assert!(!log.contains("flush") && !log.contains("span"), "{filter}: {log}");
                }
            }
        }
    }
}
