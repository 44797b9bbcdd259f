//! Logs, metrics and conditions of the node.

mod busy;
pub mod conditions;
mod escaped;
mod exposition;
mod filter;
pub(crate) mod metrics;

use tracing::{Level, Metadata};
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt};

use self::escaped::Escaped;
pub use self::filter::log_filter;
use crate::config::LogFormat;

/// Where the library for consensus has an ERROR for every request that meets its stopped core, as at each ordinary stop.
/// If the core fails, the metadata group says so itself, once. These lines are shown with the level `debug`.
const SAID_AT_EVERY_STOP: [&str; 3] = [
    "openraft::raft",
    "openraft::core::heartbeat",
    "openraft::core::sm::handle",
];

/// Sets up logging to `writer` for the whole process. `filter` in the syntax of `tracing`'s environment filter, checked
/// by [`log_filter`].
pub fn init_logging<W: std::io::Write + 'static>(
    filter: &str,
    format: LogFormat,
    writer: fn() -> W,
) -> Result<(), String> {
    let filter = log_filter(filter)?;
    let all = filter
        .max_level_hint()
        .is_none_or(|level| level >= LevelFilter::DEBUG);
    let lines = fmt::layer().with_writer(writer);
    let lines: Box<dyn Layer<Registry> + Send + Sync> = match format {
        LogFormat::Text => lines.with_ansi(false).map_event_format(Escaped::text).boxed(),
        LogFormat::Json => lines.json().map_event_format(Escaped::json).boxed(),
    };
    let lines = lines.with_filter(filter_fn(move |line| all || !is_said_at_every_stop(line)));
    let result = tracing_subscriber::registry().with(lines).with(filter).try_init();
    result.map_err(|error| error.to_string())
}

fn is_said_at_every_stop(line: &Metadata<'_>) -> bool {
    let mut modules = SAID_AT_EVERY_STOP.iter();
    *line.level() == Level::ERROR && modules.any(|module| line.target().starts_with(module))
}
