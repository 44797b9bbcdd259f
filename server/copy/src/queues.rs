//! Queues move during the cut-over. Each is created before the streams open, so that it misses no new record, and gets the
//! source's positions and alarms afterwards.

use std::collections::HashSet;

use anyhow::Context;
use millrace_api::json::{QueueSpec, QueuedStream, SeekRefusal, SeekTarget, StreamConfig};
use millrace_api::limits::SEEK_STREAMS_MAX;
use millrace_api::name::{BasinName, StreamName};
use millrace_http_client::{Error, Result, StreamApi};

use crate::basins;
use crate::copier::Copier;
use crate::stream::{Step, Visited, foreign};
use crate::sweep::Job;

/// Streams that a warning names.
const EXAMPLES_MAX: usize = 10;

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
    if copier.only_source_has_alarms && (!spec.suffix.is_empty() || has_alarms(copier, &queue).await?) {
        return Err(Error::Permanent(
            "the stream is a queue with a suffix or alarms, which needs a target at cluster version 7; upgrade the \
             target and finalize its upgrade, or leave the queue out with --exclude".to_owned(),
        ));
    }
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

/// Whether a stream that is copied has an alarm at the source.
async fn has_alarms(copier: &Copier, Pending { basin, name, .. }: &Pending) -> Result<bool> {
    let (source, mut after) = (StreamApi::new(&copier.source, basin, name), Some(String::new()));
    while let Some(start) = after {
        let page = source.queued(None, "", &start, SEEK_STREAMS_MAX).await?;
        let mut alarms = page.streams.iter().filter(|it| it.alarm_at.is_some());
        if alarms.any(|it| copier.selection.has_stream(basin, &it.stream)) {
            return Ok(true);
        }
        after = page.next_start_after;
    }
    Ok(false)
}

/// Fails if another stream has the queue's name at the target.
async fn exists(copier: &Copier, Pending { basin, name, spec }: &Pending) -> Result<bool> {
    match copier
        .target
        .stream_info(basin, name)
        .await?
        .filter(|it| it.deleted_at.is_none())
    {
        Some(info)
            if info
                .queue
                .as_ref()
                .is_none_or(|it| (&it.prefix, &it.suffix) != (&spec.prefix, &spec.suffix)) =>
        {
            Err(foreign(copier, "that is not the same queue"))
        }
        found => Ok(found.is_some()),
    }
}

/// Creates the queues that the last comparison has found, and returns them.
pub async fn create_pending(copier: &Copier) -> anyhow::Result<Vec<Pending>> {
    let pending = std::mem::take(&mut *copier.queues.lock());
    *copier.opened.lock() = (!pending.is_empty()).then(HashSet::new);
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
    let is_in_use = copier.in_use.lock().contains(basin);
    if !is_in_use && is_open(copier, basin).await? {
        return Err(Error::Permanent(
            "its basin is already open at the target, so it would miss records; pass --exclude, create it there, and \
             run `millrace seek BASIN/QUEUE --from-start`".to_owned(),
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

/// Whether clients use the basin at the target, because it was in use before or an earlier run has finished.
async fn is_open(copier: &Copier, basin: &BasinName) -> Result<bool> {
    let is_in_use = copier.in_use.lock().contains(basin);
    Ok(is_in_use || !basins::hold(copier, basin).await?.importing)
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
    // Workers may have gone on with the streams that an earlier run has opened.
    let is_open = copier.retry(|| is_open(copier, basin)).await?;
    let moves = |stream: &StreamName| {
        let is_new = |opened: &HashSet<_>| opened.contains(&(basin.clone(), stream.clone()));
        !is_open || copier.opened.lock().as_ref().is_some_and(is_new)
    };
    let (mut left, mut examples) = (0, Vec::new());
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
        let mut targets = Vec::new();
        for QueuedStream {
            stream,
            next,
            tail,
            alarm_at,
            ..
        } in page.streams
        {
            if !copier.selection.has_stream(basin, &stream) {
                continue;
            }
            if moves(&stream) {
                targets.push(SeekTarget {
                    stream,
                    next: Some(next),
                    alarm_at,
                });
            } else if next < tail || alarm_at.is_some() {
                left += 1;
                if examples.len() < EXAMPLES_MAX {
                    examples.push(format!("{stream:?} from record {next}"));
                }
            }
        }
        let refused = copier.retry(|| target.seek(&targets, None, false)).await?.refused;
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
    if left > 0 {
        copier.progress.note(&format!(
            "warning: the queue {basin}/{name} has unhandled records or alarms in {left} streams that this run did not open, such as \
             {}; unless an earlier run has copied their positions, set them at the target with \
             `millrace seek`, and their alarms with the API's `seek`",
            examples.join(", ")
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn a_queue_at_the_target_must_have_the_same_prefix_and_suffix() {
        let endpoint = || {
            fixture::endpoint(|_| {
                let queue = json!({"prefix": "users/", "suffix": ".chat"});
                let jobs = json!({"name": "jobs", "created_at": "2026-01-01T00:00:00Z", "queue": queue});
                (
                    200,
                    json!({"basins": [], "streams": [jobs], "has_more": false, "imports_enabled": true}),
                )
            })
        };
        let copier = fixture::copier(&[&endpoint().await, &endpoint().await]).await;
        for (prefix, suffix, is_same) in [
            ("users/", ".chat", true),
            ("users/", "", false),
            ("", ".chat", false),
        ] {
            let queue = Pending {
                basin: "the-basin".parse().unwrap(),
                name: "jobs".parse().unwrap(),
                spec: serde_json::from_value(json!({"prefix": prefix, "suffix": suffix})).unwrap(),
            };
            assert_eq!(exists(&copier, &queue).await.ok(), is_same.then_some(true));
        }
    }
}
