//! `RUST_LOG`, as it was written for `s2 lite`.

use millrace_server_node::telemetry::log_filter;
use tracing::level_filters::LevelFilter;

/// Log targets that stand for `s2 lite` as a whole.
const PROGRAM: [&str; 2] = ["s2", "s2_lite"];

/// The same filter for Millrace; `None` if it is invalid.
pub fn filter(rust_log: &str) -> Option<String> {
    let mut directives = Vec::new();
    for directive in rust_log.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let target = directive.split('=').next().unwrap_or_default();
        if PROGRAM.contains(&target) {
            directives.push(directive.replacen(target, "millrace", 1));
            continue;
        }
        // These libraries are very verbose below this level. They go first, so that the user can override them.
        if directive
            .parse::<LevelFilter>()
            .is_ok_and(|level| level > LevelFilter::WARN)
        {
            directives.insert(0, "openraft=warn,object_store=warn".to_owned());
        }
        directives.push(directive.to_owned());
    }
    let filter = directives.join(",");
    log_filter(&filter).is_ok().then_some(filter)
}
