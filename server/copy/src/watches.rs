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
