//! Watches are created anew at the target during the cut-over. Their events are not copied: the new epoch tells
//! consumers to list their streams again.

use anyhow::Context;
use millrace_api::json::{StreamConfig, WatchSpec};
use millrace_api::name::{BasinName, StreamName};
use millrace_http_client::{Error, Result, StreamApi};

use crate::copier::Copier;
use crate::stream::{Step, Visited, foreign};
use crate::sweep::Job;

/// A watch that waits until all streams are open, because an opening could change its epoch.
pub struct Pending {
    basin: BasinName,
    name: StreamName,
    spec: WatchSpec,
    config: StreamConfig,
}

pub async fn visit(copier: &Copier, job: &Job, spec: &WatchSpec, step: Step) -> Result<Visited> {
    let (basin, name) = (job.basin.name.clone(), job.pair.name.clone());
    if !copier.target_has_watches {
        return Err(Error::Permanent(
            "the stream is a watch, which needs a Millrace target at cluster version 5; finalize its upgrade, or \
             leave the watch out with --exclude".to_owned(),
        ));
    }
    if exists(copier, &basin, &name, spec).await? {
        return Ok(Visited::Open);
    }
    if step == Step::Open {
        let config = StreamApi::new(&copier.source, &basin, &name).config().await?;
        copier.watches.lock().push(Pending {
            basin,
            name,
            spec: spec.clone(),
            config,
        });
    }
    Ok(Visited::Pending { behind: 0 })
}

/// Fails if another stream has the watch's name at the target.
async fn exists(copier: &Copier, basin: &BasinName, name: &StreamName, spec: &WatchSpec) -> Result<bool> {
    match copier
        .target
        .stream_info(basin, name)
        .await?
        .filter(|it| it.deleted_at.is_none())
    {
        Some(info) if info.watch.as_ref() != Some(spec) => Err(foreign(copier, "that is not the same watch")),
        found => Ok(found.is_some()),
    }
}

/// Fails with the first watch that could not be created. After a refusal it still tries the others, but not after the
/// retries have run out, because each would wait as long again.
pub async fn create_pending(copier: &Copier) -> anyhow::Result<()> {
    let pending = std::mem::take(&mut *copier.watches.lock());
    let mut result = Ok(());
    for watch in &pending {
        let Pending { basin, name, .. } = watch;
        let created = copier.retry(|| create(copier, watch)).await;
        let has_timed_out = matches!(created, Err(Error::Temporary(_)));
        result = result.and(created.with_context(|| {
            format!(
                "the cut-over is incomplete: failed to create the watch {basin}/{name}; run the command again, and if \
                 too many watches cover a name, with an operator's token or with --exclude"
            )
        }));
        if has_timed_out {
            break;
        }
    }
    result
}

async fn create(
    copier: &Copier,
    Pending {
        basin,
        name,
        spec,
        config,
    }: &Pending,
) -> Result<()> {
    let target = StreamApi::new(&copier.target, basin, name);
    match target.create(config.clone(), Some(spec.clone()), None).await {
        Err(error) if error.is_being_deleted() => Err(Error::Temporary(error.to_string())),
        Err(_) if exists(copier, basin, name, spec).await? => Ok(()),
        created => created,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use reqwest::Method;
    use serde_json::json;

    use super::*;
    use crate::fixture;

    /// Fails every request in a basin with `status`. Returns its URL, and the count of attempts to create a stream.
    async fn failing(status: u16) -> (String, Arc<AtomicUsize>) {
        let attempts = Arc::new(AtomicUsize::new(0));
        let counted = attempts.clone();
        let url = fixture::endpoint(move |request| {
            counted.fetch_add(usize::from(request.method() == Method::POST), Ordering::Relaxed);
            if request.headers().contains_key("s2-basin") {
                (status, json!({}))
            } else {
                (
                    200,
                    json!({"basins": [], "has_more": false, "imports_enabled": true}),
                )
            }
        })
        .await;
        (url, attempts)
    }

    #[tokio::test]
    async fn the_other_watches_are_tried_after_a_refusal_but_not_after_an_outage() {
        for (status, expected) in [(403, 2), (503, 1)] {
            let ((from, _), (to, attempts)) = (failing(status).await, failing(status).await);
            let copier = fixture::copier(&["--retry-for=0s", &from, &to]).await;
            *copier.watches.lock() = Vec::from(["first", "second"].map(|name| Pending {
                basin: "the-basin".parse().unwrap(),
                name: name.parse().unwrap(),
                spec: WatchSpec::new("s"),
                config: StreamConfig::default(),
            }));
            let error = create_pending(&copier).await.unwrap_err();
            assert!(error.to_string().contains("the-basin/first"), "{error}");
            assert_eq!(attempts.load(Ordering::Relaxed), expected, "{status}");
        }
    }
}
