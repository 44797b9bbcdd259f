//! `millrace backup create`: has a node take a backup, and shows its progress.

use std::time::Duration;

use anyhow::{anyhow, bail};
use millrace_api::json::Rfc3339;
use millrace_server_backup::format::BackupId;
use millrace_server_base::env::Env;
use millrace_server_stores::redacted;
use serde_json::json;
use tokio::time::timeout_at;
use tonic::Code;

use super::console::{Console, count, size};
use crate::admin::client::{CallError, NO_TIMEOUT};
use crate::admin::pb;
use crate::admin::pb::backup_event::Event;
use crate::admin::reach::{ReachArgs, Scope};

pub async fn run(url: &str, args: &ReachArgs, env: Env) -> anyhow::Result<()> {
    if url.starts_with('/') {
        bail!("--to must be a URL; for this directory, use file://{url}");
    }
    if !url.contains(':') {
        bail!("--to must be a URL such as file:///DIR or s3://BUCKET/PREFIX (got {url:?})");
    }
    let console = Console::new(args.json);
    let is_directory = url.starts_with("file:");
    // A directory means this machine's. Another node must not step in, even if this one is down.
    let scope = if is_directory {
        Scope::OwnNode
    } else {
        Scope::AnyNode
    };
    let reach = args.resolve(args.settings()?, scope)?;
    let client = args.client_for(reach.clone(), env, NO_TIMEOUT)?;
    let first = client.first().await?;
    crate::admin::reach::note_location(client.location_note());
    if is_directory && reach.nodes.len() > 1 {
        console.note(&format!(
            "warning: the directory is on {first}, the first node that answered; choose one with --node"
        ));
    }
    let mut address = first.clone();
    // On the leader it waits for a scheduled backup, whose prune could otherwise give it up. A directory is on the node
    // that the operator named.
    if !is_directory {
        let status = client.status().await?;
        if status.has_leader() {
            address = status.address().to_owned();
        }
    }
    let request = pb::CreateBackupRequest { url: url.to_owned() };
    let started = client.ask(&address, request).await;
    let failed = |error: CallError| {
        if client.is_standalone() {
            error.into()
        } else {
            anyhow!("{address}: {error}")
        }
    };
    let mut events = started.map_err(failed)?;
    let mut waits = 0;
    loop {
        let Ok(event) = timeout_at(client.deadline, events.message()).await else {
            bail!("timed out, which cancels the backup; increase --timeout");
        };
        // A node reports the failures of a backup with other codes.
        if let Err(status) = &event
            && matches!(status.code(), Code::Unknown | Code::Internal | Code::Cancelled)
        {
            bail!(
                "lost the connection to the node ({}), so the backup is probably incomplete; run the command \
                 again, which reuses what was copied",
                status.message()
            );
        }
        let Some(event) = event.map_err(|status| failed(client.error(&status)))? else {
            bail!("the node did not report the end of the backup; check `millrace backup list --from URL`");
        };
        match event.event {
            Some(Event::Progress(progress)) if progress.phase == "waiting" => {
                waits += 1;
                // Every backup is waiting when its first event is sent.
                if waits == 2 {
                    console.note("waiting for another backup on the node to finish");
                }
            }
            Some(Event::Progress(progress)) => console.progress(&progress_line(&progress)),
            Some(Event::Created(created)) => {
                let mut place = redacted(url);
                if is_directory && !client.is_standalone() {
                    place += &format!(" on node {}", created.node);
                }
                return print(&console, &created, &place);
            }
            // Of a later release.
            None => {}
        }
    }
}

fn progress_line(progress: &pb::BackupProgress) -> String {
    match progress.phase.as_str() {
        "preparing" => "reading the target".to_owned(),
        "confirming" => "waiting for the leader".to_owned(),
        "flushing" => format!("flushing {}", count(progress.streams_unflushed, "stream")),
        "metadata" => "copying the metadata".to_owned(),
        "copying" => {
            let left = progress.seconds_left.map(|seconds| {
                format!(
                    ", {} left",
                    humantime::format_duration(Duration::from_secs(seconds))
                )
            });
            format!(
                "copied {} of {}, {} of {}, {}/s{}",
                progress.objects,
                count(progress.objects_total, "object"),
                size(progress.bytes),
                size(progress.bytes_total),
                size(progress.bytes_per_second),
                left.unwrap_or_default()
            )
        }
        phase => phase.to_owned(),
    }
}

fn print(console: &Console, created: &pb::BackupCreated, place: &str) -> anyhow::Result<()> {
    if BackupId::parse(&created.id).is_some_and(|id| id.number == 1) {
        console.note("this is the first backup in the target. If you expected earlier ones, check the URL and that the volume is mounted");
    }
    if let Some(warning) = &created.warning {
        console.note(&format!("warning: {warning}"));
    }
    let object = json!({
        "id": created.id, "node": created.node, "began_at": Rfc3339(created.began_ms), "took_ms": created.took_ms,
        "basins": created.basins, "streams": created.streams, "objects": created.objects,
        "object_bytes": created.object_bytes, "copied_objects": created.copied_objects,
        "copied_bytes": created.copied_bytes, "metadata_bytes": created.metadata_bytes,
        "metadata_bytes_written": created.metadata_bytes_written, "warning": created.warning,
    });
    let text = format!(
        "backup {} is complete in {place}\nit holds {}, {} and {} ({}); copied {} ({}) in {:.1} s\n",
        created.id,
        count(created.basins, "basin"),
        count(created.streams, "stream"),
        count(created.objects, "object"),
        size(created.object_bytes),
        count(created.copied_objects, "object"),
        size(created.copied_bytes),
        Duration::from_millis(created.took_ms).as_secs_f64()
    );
    console.print(&object, &text)
}
