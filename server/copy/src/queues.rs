//! Queues move during the cut-over. Each is created before the streams open, so that it misses no new record, and gets the
//! source's positions afterwards.

use anyhow::Context;
use millrace_api::json::{QueueSpec, SeekRefusal, SeekTarget, StreamConfig};
use millrace_api::limits::SEEK_STREAMS_MAX;
use millrace_api::name::{BasinName, StreamName};
use millrace_http_client::{Error, Result, StreamApi};

use crate::basins;
use crate::copier::Copier;
use crate::stream::{Step, Visited, foreign};
use crate::sweep::Job;

#[derive(PartialEq)]
pub struct Pending {
    basin: BasinName,
    name: StreamName,
    spec: QueueSpec,
}

pub async fn visit(copier: &Copier, job: &Job, spec: &QueueSpec, step: Step) -> Result<Visited> {
    if !(copier.imports && copier.target_has_queues) {
        return Err(Error::Permanent(
            "the stream is a queue, which needs a Millrace target at cluster version 6 and a copy without --renumber; \
             finalize the target's upgrade, or leave the queue out with --exclude".to_owned(),
        ));
    }
    let queue = Pending {
        basin: job.basin.name.clone(),
        name: job.pair.name.clone(),
        spec: spec.clone(),
    };
    let exists = exists(copier, &queue).await?;
    if step == Step::Check {
        // Fails early if the token may not read the positions.
        StreamApi::new(&copier.source, &queue.basin, &queue.name)
            .queued(None, "", "", 1)
            .await?;
    }
    let mut pending = copier.queues.lock();
    if step == Step::Confirm && !pending.contains(&queue) {
        pending.push(queue);
    }
    Ok(if exists {
        Visited::Open
    } else {
        Visited::Pending { behind: 0 }
    })
}

/// Fails if another stream has the queue's name at the target.
async fn exists(copier: &Copier, Pending { basin, name, spec }: &Pending) -> Result<bool> {
    match copier
        .target
        .stream_info(basin, name)
        .await?
        .filter(|it| it.deleted_at.is_none())
    {
        Some(info) if info.queue.as_ref().is_none_or(|it| it.prefix != spec.prefix) => {
            Err(foreign(copier, "that is not the same queue"))
        }
        found => Ok(found.is_some()),
    }
}

/// Creates the queues that the last comparison has found, and returns them.
pub async fn create_pending(copier: &Copier) -> anyhow::Result<Vec<Pending>> {
    let pending = std::mem::take(&mut *copier.queues.lock());
    for queue in &pending {
        let created = copier.retry(|| create(copier, queue)).await;
        created.with_context(|| format!("failed to create the queue {}/{}", queue.basin, queue.name))?;
    }
    Ok(pending)
}

async fn create(copier: &Copier, queue: &Pending) -> Result<()> {
    if exists(copier, queue).await? {
        return Ok(());
    }
    let Pending { basin, name, spec } = queue;
    if is_cut_over(copier, basin).await? {
        return Err(Error::Permanent(
            "its basin is already open at the target, so it would miss records; pass --exclude, create it there, and \
             run `millrace seek --from-start`".to_owned(),
        ));
    }
    match StreamApi::new(&copier.target, basin, name)
        .create(StreamConfig::default(), None, Some(spec.clone()))
        .await
    {
        Err(_) if exists(copier, queue).await? => Ok(()),
        created => created,
    }
}

/// Whether an earlier run has finished, so that workers may have gone on at the target.
async fn is_cut_over(copier: &Copier, basin: &BasinName) -> Result<bool> {
    let is_in_use = copier.in_use.lock().contains(basin);
    Ok(!is_in_use && !basins::hold(copier, basin).await?.importing)
}

/// Call it when the streams are open, and before their basins are released.
pub async fn transfer(copier: &Copier, queues: &[Pending]) -> anyhow::Result<()> {
    for queue in queues {
        transfer_positions(copier, queue).await.with_context(|| {
            format!(
                "the cut-over is incomplete: failed to copy the positions of the queue {}/{}; run --finish again",
                queue.basin, queue.name
            )
        })?;
    }
    Ok(())
}

async fn transfer_positions(copier: &Copier, Pending { basin, name, .. }: &Pending) -> Result<()> {
    if copier.retry(|| is_cut_over(copier, basin)).await? {
        return Ok(());
    }
    let [source, target] = [&copier.source, &copier.target].map(|side| StreamApi::new(side, basin, name));
    let mut after = Some(String::new());
    while let Some(start) = after {
        let page = copier
            .retry(|| source.queued(None, "", &start, SEEK_STREAMS_MAX))
            .await?;
        if start.is_empty() && page.counts.leased + page.counts.parked > 0 {
            copier.progress.note(&format!(
                "warning: the queue {basin}/{name} has {} leased and {} parked streams, which the target delivers again",
                page.counts.leased, page.counts.parked
            ));
        }
        // A listed tail may be too low if its owner is slow, so streams that look idle get their positions too.
        let copied = page
            .streams
            .into_iter()
            .filter(|it| copier.selection.has_stream(basin, &it.stream));
        let targets: Vec<_> = copied
            .map(|it| SeekTarget {
                stream: it.stream,
                next: Some(it.next),
            })
            .collect();
        let refused = copier.retry(|| target.seek(&targets)).await?.refused;
        if let Some(refused) = refused.iter().find(|it| it.reason != SeekRefusal::NotFound) {
            let (stream, reason) = (&refused.stream, refused.reason.as_str());
            return Err(Error::Permanent(format!(
                "stream {stream:?} was refused ({reason}); stop all workers and writers"
            )));
        }
        copier
            .progress
            .rename(&format!("copying the positions of {basin}/{name}"));
        after = page.next_start_after;
    }
    Ok(())
}
