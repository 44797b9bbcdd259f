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

const SERVER_CRATES: [&str; 7] = [
    "base",
    "segments",
    "channel",
    "service",
    "protocols",
    "cluster",
    "node",
];

/// Module paths of earlier releases, and where those modules are now. The first match applies.
const MOVED_MODULES: [(&str, &str); 7] = [
    (
        "millrace_server_node::admin::retire",
        "millrace_server_node::admin::service::retire",
    ),
    ("millrace_server_channel::channel", "millrace_server_channel"),
    ("millrace_server_cluster::cluster", "millrace_server_cluster"),
    ("millrace_server_protocols::frontend", "millrace_server_protocols"),
    ("millrace_server_segments::segments", "millrace_server_segments"),
    (
        "millrace_server_service::frontend::service",
        "millrace_server_service::operations",
    ),
    ("millrace_server_service::frontend", "millrace_server_service"),
];

/// Modules of earlier releases that are now in other crates. A filter for their former crate still includes them.
const SPLIT_MODULES: [(&str, &str); 4] = [
    ("millrace_server_cluster::backup", "millrace_server_backup"),
    (
        "millrace_server_cluster::recover",
        "millrace_server_backup::recover",
    ),
    ("millrace_server_cluster::tasks", "millrace_server_maintenance"),
    ("millrace_server_cluster::zones", "millrace_server_stores"),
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
    let directives: Vec<_> = text.split(',').map(in_every_server_crate).collect();
    EnvFilter::try_new(directives.join(",")).map_err(|error| refused(error.to_string()))
}

/// Makes `millrace_server::channel=debug` apply to that module in whichever crate of the server it is.
fn in_every_server_crate(directive: &str) -> String {
    let mut directives = with_current_path(directive);
    let module = directive.trim().strip_prefix("millrace_server::");
    // A span's fields may contain commas, so this may be only a part of a directive.
    if let Some(module) = module.filter(|module| module.contains('[') == module.contains(']')) {
        for name in SERVER_CRATES {
            directives.push(',');
            directives += &with_current_path(&format!("millrace_server_{name}::{module}"));
        }
    }
    directives
}

/// Rewrites a directive that names a module by its path in an earlier release.
fn with_current_path(directive: &str) -> String {
    let moved = MOVED_MODULES.iter().find_map(|(earlier, current)| {
        let rest = directive.trim().strip_prefix(earlier)?;
        let whole_name = rest.is_empty() || rest.starts_with([':', '=', '[']);
        whole_name.then(|| format!("{current}{rest}"))
    });
    let directive = moved.as_deref().unwrap_or(directive);
    let mut directives = directive.to_owned();
    let (target, rest) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
    if rest.contains('[') != rest.contains(']') {
        return directives;
    }
    for (earlier, current) in SPLIT_MODULES {
        if let Some(module) = target.trim().strip_prefix(earlier) {
            directives += &format!(",{current}{module}{rest}");
        } else if earlier.split("::").next() == Some(target.trim()) {
            directives += &format!(",{current}{rest}");
        }
    }
    directives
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
    fn filters_for_the_server_and_its_modules_apply_to_all_its_crates() {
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
        assert_eq!(enabled("info,millrace_server::channel=debug"), [true, false]);
        assert_eq!(
            enabled("info,millrace_server_channel::channel::task=debug"),
            [true, false]
        );
        assert_eq!(enabled("info,millrace_server::frontend=debug"), [false, true]);
        assert_eq!(
            enabled("info,millrace_server::frontend::service::read=debug"),
            [false, true]
        );
        assert_eq!(
            enabled("info,millrace_server::frontend::http=debug"),
            [false, false]
        );
    }

    #[test]
    fn filters_for_a_crate_that_was_split_apply_to_its_former_modules() {
        use tracing_subscriber::layer::SubscriberExt;

        for (filter, expected) in [
            ("millrace_server_cluster=debug", true),
            ("millrace_server_cluster::tasks::sweeps=debug", true),
            ("millrace_server::tasks=debug", true),
            ("millrace_server_cluster::zones=debug", false),
            (
                "millrace_server_cluster=debug,millrace_server_cluster::tasks=info",
                false,
            ),
        ] {
            let subscriber = tracing_subscriber::registry().with(log_filter(filter).unwrap());
            let enabled =
                || tracing::enabled!(target: "millrace_server_maintenance::sweeps", tracing::Level::DEBUG);
            assert_eq!(
                tracing::subscriber::with_default(subscriber, enabled),
                expected,
                "{filter}"
            );
        }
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
