//! What `--log` may say.

use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

/// Programs and libraries that log here, as their names begin. A filter that names one alone asks for all that it logs.
const SOURCES: [&str; 13] = [
    "millrace",
    "openraft",
    "hyper",
    "h2",
    "tonic",
    "tower",
    "axum",
    "rustls",
    "tokio",
    "object_store",
    "reqwest",
    "rocksdb",
    "log",
];

/// Reads the filter. A word that is no level would be the name of a source to `tracing`, and would silence all others.
///
/// # Errors
///
/// With what the filter could say.
pub fn log_filter(text: &str) -> Result<EnvFilter, String> {
    let refused = |why: String| {
        format!("invalid --log {text:?}: {why}. Levels are off, error, warn, info, debug and trace")
    };
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    if let Some(word) = words.into_iter().find(|word| !is_known(word)) {
        return Err(refused(format!("{word:?} is not a log level")));
    }
    EnvFilter::try_new(text).map_err(|error| refused(error.to_string()))
}

/// What has more than a word is judged by its own syntax.
fn is_known(word: &str) -> bool {
    word.contains(['=', '[', ']', '{', '}', '"'])
        || word.parse::<LevelFilter>().is_ok()
        || SOURCES.iter().any(|source| word.starts_with(source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_that_there_is_not_is_refused() {
        for bad in ["warning", "verbose", "info,debgu", "millrace_wal=loud"] {
            let why = log_filter(bad).unwrap_err();
            assert!(why.contains("Levels are"), "{why}");
        }
    }

    #[test]
    fn a_filter_for_the_server_applies_to_all_its_crates() {
        use tracing::Level;
        use tracing_subscriber::layer::SubscriberExt;

        let enabled = |filter| {
            let subscriber = tracing_subscriber::registry().with(log_filter(filter).unwrap());
            tracing::subscriber::with_default(subscriber, || {
                [
                    tracing::enabled!(target: "millrace_server_channel::task", Level::DEBUG),
                    tracing::enabled!(target: "millrace_server_service::operations::read", Level::DEBUG),
                ]
            })
        };
        assert_eq!(enabled("info"), [false, false]);
        assert_eq!(enabled("info,millrace_server=debug"), [true, true]);
        assert_eq!(enabled("info,millrace_server_channel=debug"), [true, false]);
    }

    #[test]
    fn levels_and_sources_are_taken() {
        for good in [
            "",
            "info",
            "WARN",
            "off",
            "info,openraft=warn",
            "millrace_wal",
            "debug,h2=info",
        ] {
            assert!(log_filter(good).is_ok(), "{good}");
        }
        assert!(log_filter("info,[append{stream=a}]=trace").is_ok());
    }
}
