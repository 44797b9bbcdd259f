//! Notes about a retention that the user may not expect at the target.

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

/// For a basin of the target that had the configuration `before`, and now has the source's.
pub fn note_basin(copier: &Copier, basin: &Basin, before: &BasinConfig) {
    let (before, now) = (default_of(before), default_of(&basin.config));
    if before != now {
        copier.progress.note(&format!(
            "warning: the retention of new streams in basin {} is now {}, as at the source, instead of {}",
            basin.name,
            text(now),
            text(before)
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
