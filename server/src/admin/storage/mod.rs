//! `millrace storage`: prints objects, checks everything, removes orphans, repairs a damaged log.

pub mod args;
mod check;
mod erase;
mod print;
mod repair;
mod source;

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use millrace_api::printable;
use millrace_server_base::env::Env;
use millrace_server_stores::redacted;
use millrace_wal::segment::SEGMENT_OBJECT_LEN_MAX;
use millrace_wal::{LogSettings, ReadRange, Use};
use serde_json::json;

use self::args::{Source, StorageArgs, StorageCommand};
use self::print::Printer;
use self::source::Worker;
use super::inspect::Inspection;
use crate::admin::pb;

/// Runs the command. `false` if it did what was asked, and what it found is not as it should be.
///
/// # Errors
///
/// If it did not do all that was asked. The text is for the operator.
pub async fn run(args: StorageArgs, env: Env) -> anyhow::Result<bool> {
    match args.command {
        StorageCommand::Check { url, json } => check::run(&url, json, &env).await,
        StorageCommand::Inspect {
            object,
            store,
            frames,
            json,
        } => {
            let bytes = read(&object, store.as_deref(), &env).await?;
            let seen = Inspection::of(&bytes, frames);
            Printer::new(json).print(&seen, &print::inspection(&seen))?;
            Ok(seen.fault.is_none())
        }
        StorageCommand::Verify { repair, source } => {
            // Only replica stores are repaired.
            let worker = Worker::new(&source, false, env).await?;
            let done = verify(&worker, &source, repair).await;
            worker.close().await;
            done
        }
        StorageCommand::Sweep { dry_run, source } => {
            let worker = Worker::new(&source, !dry_run, env).await?;
            let done = sweep(&worker, &source, dry_run).await;
            worker.close().await;
            done
        }
        StorageCommand::Erase(args) => erase::run(&args, env).await,
        StorageCommand::Repair(args) => repair::run(args, env).await,
    }
}

async fn read(object: &str, store: Option<&str>, env: &Env) -> anyhow::Result<Bytes> {
    let Some(url) = store else {
        let len = std::fs::metadata(object)
            .with_context(|| format!("failed to read {object}"))?
            .len();
        if len > SEGMENT_OBJECT_LEN_MAX {
            bail!("{object} is too large to be a Millrace object ({len} bytes)");
        }
        let bytes = std::fs::read(object).with_context(|| format!("failed to read {object}"))?;
        return Ok(bytes.into());
    };
    let opened = env.stores.open_for(url, Use::ReadOnly, &LogSettings::default());
    let opened = opened.with_context(|| redacted(url))?;
    let range = ReadRange::Range(0..SEGMENT_OBJECT_LEN_MAX + 1);
    let found = opened.get(object, range).await.with_context(|| redacted(url))?;
    found.with_context(|| format!("object {object} not found in {}", redacted(url)))
}

async fn verify(worker: &Worker, source: &Source, repair: bool) -> anyhow::Result<bool> {
    use pb::verify_event::Event;
    let mut printer = Printer::new(source.reach.json);
    let deadline = worker.deadline();
    let mut events = worker.verify(repair).await?;
    while let Some(event) = worker.next(&mut events, deadline).await? {
        match event.event {
            Some(Event::Progress(progress)) => printer.progress(&progress),
            Some(Event::Broken(pb::Broken {
                promise,
                subject,
                why,
            })) => {
                let json = json!({"broken": promise, "subject": subject, "why": why});
                let line = printable::line(&format!("BROKEN {promise:<8} {subject}: {why}"));
                printer.print(&json, &(line + "\n"))?;
            }
            Some(Event::Repaired(key)) => {
                printer.print(&json!({"repaired": key}), &format!("repaired {key}\n"))?;
            }
            Some(Event::Checked(checked)) => {
                let json = json!({
                    "objects": checked.objects, "object_bytes": checked.object_bytes, "runs": checked.runs,
                    "streams": checked.streams, "segments": checked.segments, "chunks": checked.chunks,
                    "chunk_bytes": checked.chunk_bytes, "promises_broken": checked.broken,
                    "repaired": checked.repaired,
                });
                printer.print(&json, &print::checked(&checked))?;
                if checked.broken > 0 && worker.node_may_run() {
                    printer.note(
                        "if the node is running, it may have deleted objects since the metadata was read; stop \
                         it and verify again",
                    );
                }
                return Ok(checked.broken == checked.repaired);
            }
            // Of a later release.
            None => {}
        }
    }
    bail!("verification ended before all data was checked; run it again")
}

async fn sweep(worker: &Worker, source: &Source, dry_run: bool) -> anyhow::Result<bool> {
    use pb::sweep_event::Event;
    let mut printer = Printer::new(source.reach.json);
    let deadline = worker.deadline();
    let mut events = worker.sweep(dry_run).await?;
    while let Some(event) = worker.next(&mut events, deadline).await? {
        match event.event {
            Some(Event::Progress(progress)) => printer.progress(&progress),
            Some(Event::Found(pb::FoundObject { key, orphan, why })) => {
                let what = if orphan { "orphan" } else { "unknown" };
                let json = json!({"found": what, "key": key, "why": why});
                let line = printable::line(&format!("{what:<8} {key}: {why}"));
                printer.print(&json, &(line + "\n"))?;
            }
            Some(Event::WaitingMs(ms)) => {
                let pause = humantime::format_duration(Duration::from_millis(ms));
                printer.note(&format!(
                    "removal starts in {pause}, after reads in progress have finished"
                ));
            }
            Some(Event::Removed(key)) => {
                printer.print(&json!({"removed": key}), &format!("removed  {key}\n"))?;
            }
            Some(Event::NotRemoved(pb::NotRemoved { key, why })) => {
                let json = json!({"not_removed": key, "why": why});
                printer.print(&json, &format!("NOT removed {key}: {why}\n"))?;
            }
            Some(Event::Swept(swept)) => {
                let json = json!({
                    "objects": swept.objects, "orphans": swept.orphans, "unknown": swept.unknown,
                    "orphans_removed": swept.removed, "orphans_failed": swept.failed,
                });
                printer.print(&json, &print::swept(&swept, dry_run))?;
                return Ok(swept.failed == 0);
            }
            // Of a later release.
            None => {}
        }
    }
    bail!("the sweep ended before all objects were scanned; run it again")
}
