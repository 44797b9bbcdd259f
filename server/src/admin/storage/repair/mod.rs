//! `millrace storage repair`: lets a standalone node start again whose log or unflushed chunks are damaged or missing.
//!
//! It may be repeated after an interruption. Chunks are replaced from the last to the first,
//! and the log is set aside after that, so that a node refuses the store until the work is done.

mod durable;
mod plan;
mod report;
mod swap;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use millrace_api::id::{NodeId, Nonce, StreamId};
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_channel::claims::Claims;
use millrace_server_channel::losses::{Content, Survey};
use millrace_server_channel::wals::Wals;
use millrace_server_node::config::MetadataMode;
use millrace_server_node::data_dir::create_private;
use millrace_server_stores::{redacted, standard};
use millrace_wal::zone::PreflightError;
use millrace_wal::{ChunkBuilder, ChunkId, ChunkKind, ChunkMeta, Salvage, StoreError, Wal, WalOptions};

use self::plan::{Change, Plan, Remainder};
use self::report::{LostChunk, Report, StreamLoss};
use self::swap::Swap;
use super::args::RepairArgs;
use super::print::Printer;
use super::source::Stopped;

/// `false` if there is damage that was not repaired.
pub async fn run(args: RepairArgs, env: Env) -> anyhow::Result<bool> {
    let is_accepted = args.accept_data_loss;
    let node = Stopped::open(Some(&args.data_dir), args.store.clone(), None, is_accepted, &env).await?;
    let data_dir = node.config.data_dir.as_deref().unwrap_or(&args.data_dir);
    let done = repair(&node, data_dir, is_accepted, &env).await;
    node.meta.shutdown().await;
    let report = done?;
    Printer::new(args.json).print(&report, &report.text())?;
    Ok(report.damaged == report.repaired)
}

async fn repair(node: &Stopped, data_dir: &Path, is_accepted: bool, env: &Env) -> anyhow::Result<Report> {
    let Some(url) = &node.config.store else {
        bail!("the node has no store to repair; replace a damaged replica store with --express-replace");
    };
    let name = redacted(url);
    let salvage = Salvage::open(url).await.context(name.clone())?.map(Arc::new);
    let zone = match &salvage {
        Some(salvage) => standard::identify(url, salvage.clone(), &node.meta).await?,
        None => standard::attach(url, is_accepted, &node.meta, env).await?,
    };
    let swap = Swap::new(&*zone.store, data_dir);
    if is_accepted {
        swap.finish_interrupted().await?;
    }
    let survey = Survey {
        store: &*zone.store,
        name: &name,
        meta: &node.meta,
        // That of `inflight-chunks = 1`, so that this finds all that a start refuses.
        window: WalOptions::default().window_factor as u64,
    };
    let log_faults = salvage
        .iter()
        .flat_map(|salvage| salvage.faults().to_vec())
        .collect();
    let (mut report, changes, affected) = look(&survey, log_faults).await?;
    if !report.damaged || !is_accepted {
        return Ok(report);
    }
    // To an old copy of the metadata, or after a newer process has started, chunks that were flushed since look lost.
    match node.config.metadata {
        MetadataMode::Disk => {
            let wal = Wal::new(vec![zone.clone()], 1, WalOptions::default())?;
            let wals = Wals::new(node.meta.clone(), Some(wal));
            let claims = Claims::new(NodeId::ALONE, data_dir.to_owned(), env.clone(), wals);
            claims.renew(Duration::ZERO).await?;
        }
        MetadataMode::Store => {
            node.meta.linearize().await?;
        }
    }
    durable::forget_producers(&node.meta, &affected).await?;
    durable::restart_ttls(&node.meta, env.now_ms()).await?;
    let aside = data_dir.join(format!("damaged-chunks-{}", env.now_ms()));
    for (id, change) in changes.iter().rev() {
        keep_original(&survey, *id, &aside).await?;
        replace(&survey, &swap, *id, change).await?;
    }
    report.kept_in.extend(aside.exists().then_some(aside));
    if let Some(salvage) = salvage {
        report
            .kept_in
            .extend(salvage.set_log_aside().await.context(name)?);
    }
    report.repaired = true;
    Ok(report)
}

/// What is lost, the changes with which the node starts, and the streams that may lose records.
async fn look(
    survey: &Survey<'_>,
    log_faults: Vec<String>,
) -> anyhow::Result<(Report, Vec<(ChunkId, Change)>, Vec<(StreamId, Remainder)>)> {
    let log_is_damaged = !log_faults.is_empty();
    let mut report = Report {
        damaged: log_is_damaged,
        log_faults,
        ..Report::default()
    };
    let (mut changes, mut affected) = (Vec::new(), Vec::new());
    for (channel, open) in survey.channels().await? {
        let plan = Plan::of(survey, &channel, &open).await?;
        if !plan.is_damaged && !log_is_damaged {
            continue;
        }
        report.damaged = true;
        // After a crash nothing records where the channel's last epoch ended.
        let mut epochs = channel.epochs.iter();
        let end_is_unknown = epochs.any(|(_, state)| state.activated && state.seal.is_none());
        if end_is_unknown || !plan.changes.is_empty() {
            for (stream, remainder) in plan.streams {
                report.streams.push(stream_loss(survey.meta, stream, remainder)?);
                affected.push((stream, remainder));
            }
        }
        for (id, change) in &plan.changes {
            if let Change::Empty(why) = change {
                let (key, why) = (id.key(), why.clone());
                report.lost_chunks.push(LostChunk { key, why });
            }
        }
        changes.extend(plan.changes);
    }
    report
        .streams
        .sort_by(|a, b| (&a.basin, &a.stream).cmp(&(&b.basin, &b.stream)));
    Ok((report, changes, affected))
}

fn stream_loss(meta: &Meta, stream: StreamId, remainder: Remainder) -> anyhow::Result<StreamLoss> {
    let state = meta.state();
    let record = state.stream_by_id(stream)?;
    let record = record.with_context(|| format!("open stream {stream} is missing from the metadata"))?;
    let basin = state.basin_by_id(record.basin)?;
    let basin =
        basin.with_context(|| format!("the basin of stream {stream} is missing from the metadata"))?;
    Ok(StreamLoss {
        basin: basin.name.to_string(),
        stream: record.name.to_string(),
        next_seq_num: remainder.next,
        records_lost_at_least: remainder.seen - remainder.next,
    })
}

/// Copies what can be read of an object into a directory, durably.
async fn keep_original(survey: &Survey<'_>, id: ChunkId, directory: &Path) -> anyhow::Result<()> {
    let bytes = match survey.bytes(id).await {
        Ok(Some(bytes)) => bytes,
        Ok(None) | Err(PreflightError::Store(StoreError::Corrupt(_))) => return Ok(()),
        Err(error) => return Err(error).context(id.key()),
    };
    let path: PathBuf = directory.join(id.key().replace('/', "-"));
    let write = || {
        create_private(directory)?;
        let mut file = File::create(&path)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        let mut directories = directory.ancestors().take(2);
        directories.try_for_each(|directory| File::open(directory)?.sync_all())
    };
    write().with_context(|| format!("failed to write {}", path.display()))
}

async fn replace(survey: &Survey<'_>, swap: &Swap<'_>, id: ChunkId, change: &Change) -> anyhow::Result<()> {
    let (key, mut chunk) = (id.key(), ChunkBuilder::new());
    let mut meta = ChunkMeta {
        id,
        kind: ChunkKind::Chunk,
        nonce: Nonce(0),
    };
    if let Change::Without(dropped) = change {
        let Content::Intact(Some(original)) = survey.read(id).await? else {
            bail!("{key} changed during the repair; run the repair again");
        };
        meta = *original.meta();
        for (at, frame) in original.frames.into_iter().enumerate() {
            if dropped.binary_search(&at).is_err() {
                chunk.push(frame);
            }
        }
    }
    swap.replace(&key, &chunk.finish(meta).payload).await
}
