//! Keeps the target's retention from shrinking, and reports settings that the user may not expect there.

use std::time::Duration;

use millrace_api::json::{BasinConfig, RetentionPolicy};
use millrace_api::limits::RETENTION_AGE_DEFAULT_SECS;
use millrace_http_client::StreamApi;

use crate::basins::Basin;
use crate::copier::Copier;

/// The retention of a basin's new streams.
fn default_of(basin: &BasinConfig) -> RetentionPolicy {
    let set = basin
        .default_stream_config
        .as_ref()
        .and_then(|it| it.retention_policy);
    set.unwrap_or(RetentionPolicy::Age(RETENTION_AGE_DEFAULT_SECS))
}

fn text(policy: RetentionPolicy) -> String {
    match policy {
        RetentionPolicy::Infinite {} => "infinite".to_owned(),
        RetentionPolicy::Age(secs) => humantime::format_duration(Duration::from_secs(secs)).to_string(),
    }
}

/// Gives `config` the default retention of `existing` if that is longer.
pub fn keep_longer(config: &mut BasinConfig, existing: &BasinConfig) {
    let secs = |policy: &RetentionPolicy| match *policy {
        RetentionPolicy::Infinite {} => u64::MAX,
        RetentionPolicy::Age(secs) => secs,
    };
    let (asked, own) = (default_of(config), default_of(existing));
    // It is set even if it is S2's default, because the server keeps an omitted one.
    if asked != own {
        let defaults = config.default_stream_config.get_or_insert_default();
        defaults.retention_policy = Some(std::cmp::max_by_key(asked, own, secs));
    }
}

/// For a basin of the target whose configuration has changed from `before` to `after`.
pub fn note_basin(copier: &Copier, basin: &Basin, before: &BasinConfig, after: &BasinConfig) {
    let [source, target, now] = [&basin.config, before, after].map(default_of);
    if source != target {
        copier.progress.note(&format!(
            "warning: the retention of new streams in basin {} is {} at the source and was {} at the target; it is now {}",
            basin.name,
            text(source),
            text(target),
            text(now)
        ));
    }
    if basin.config.stream_cipher.is_none() && after.stream_cipher.is_some() {
        copier.progress.note(&format!(
            "warning: basin {} keeps its cipher at the target, so its new streams need a key, unlike at the source",
            basin.name
        ));
    }
}

/// For a stream that was just opened. `sent` is the retention in the source's configuration of it.
pub async fn note_stream(
    copier: &Copier,
    basin: &Basin,
    (name, target): (&str, &StreamApi),
    sent: Option<RetentionPolicy>,
) {
    let note = match sent {
        // The target's basin may well have another default.
        Some(policy) if copier.selection.only_stream.is_some() => {
            format!(
                "{}/{name} has the retention that it had in the backup: {}",
                basin.name,
                text(policy)
            )
        }
        Some(_) => return,
        // The source has left it out, so the target has chosen.
        None => {
            let expected = default_of(&basin.config);
            let mut target = target.clone();
            target.import = None;
            let found = match target.config().await.map(|it| it.retention_policy) {
                Ok(Some(policy)) if policy != expected => text(policy),
                Ok(_) => return,
                Err(error) => format!("unknown ({error})"),
            };
            format!(
                "warning: the retention of {}/{name} is {} at the source, but {found} at the target",
                basin.name,
                text(expected)
            )
        }
    };
    copier.progress.note(&note);
}
