//! `millrace storage erase`.

use anyhow::{Context, bail};
use millrace_api::json::Rfc3339;
use millrace_api::printable;
use millrace_server_base::env::Env;
use serde_json::json;

use super::args::EraseArgs;
use super::print::{Printer, bar};
use super::source::{Worker, refused};
use crate::admin::client::NO_TIMEOUT;
use crate::admin::pb::{self, erase_event::Event};
use crate::admin::reach::note_location;

const INCOMPLETE: &str = "erasure is incomplete, and can be run again";
/// The same in every cluster. The node adds what its stores do not list.
const NOT_COVERED: [&str; 5] = [
    "names, fencing tokens, Stream-Seq values, and labels and error messages of a queue's workers, which are in the metadata",
    "forks, and unfinished copies and restores of streams, until you delete them too",
    "backups, caches, freed disk blocks, and snapshots or replicas of volumes and buckets",
    "unfinished uploads and soft-deleted objects that a bucket leaves out of its listings",
    "what a repair or recovery set aside outside the stores and this node's data directory",
];

pub async fn run(args: &EraseArgs, env: Env) -> anyhow::Result<bool> {
    let reach = &args.reach;
    let request = pb::EraseRequest {
        confirm_wiped: args.confirm_wiped,
        delete_unrecovered: args.delete_unrecovered,
    };
    let client = Box::new(reach.client(env, NO_TIMEOUT)?);
    let address = client.first().await.context("erasure needs a running node")?;
    note_location(client.location_note());
    let other_locations = client
        .location_note()
        .map(|note| format!("other locations: {note}"));
    let asked = client.ask(&address, request).await;
    let mut events = asked.map_err(|error| refused(&address, &error))?;
    let (worker, mut printer) = (Worker::Node { client, address }, Printer::new(reach.json));
    let mut step = String::new();
    while let Some(event) = worker
        .next(&mut events, worker.deadline())
        .await
        .context(INCOMPLETE)?
    {
        match event.event {
            // Steps take minutes, so each gets a line, also without a terminal.
            Some(Event::Progress(progress)) if progress.what != step => {
                printer.note(&printable::line(&bar(&progress)));
                step = progress.what;
            }
            Some(Event::Progress(progress)) => printer.progress(&progress),
            Some(Event::Erased(mut erased)) => {
                erased.unchecked.splice(..0, other_locations);
                let json = json!({
                    "erased_before": Rfc3339(erased.removed_before_ms), "objects": erased.objects,
                    "backups_before": Rfc3339(erased.backups_before_ms), "backup_target": erased.backup_target,
                    "backups": erased.backups, "backup_error": erased.backup_error,
                    "not_covered": not_covered(&erased),
                });
                printer.print(&json, &summary(&erased))?;
                return Ok(erased.backup_error.is_none());
            }
            // Of a later release.
            None => {}
        }
    }
    bail!("{INCOMPLETE}: the connection has ended")
}

fn not_covered(erased: &pb::Erased) -> Vec<&str> {
    let unchecked = erased.unchecked.iter().map(String::as_str);
    unchecked.chain(NOT_COVERED).collect()
}

fn summary(erased: &pb::Erased) -> String {
    let backups = match (&erased.backup_target, &erased.backup_error) {
        (None, _) => "this node has no backup target".to_owned(),
        (Some(target), Some(error)) => format!("FAILED to list {target}: {error}"),
        (Some(target), None) if erased.backups.is_empty() => format!("there are none in {target}"),
        (Some(target), None) => format!("in {target}:\n  {}", erased.backups.join("\n  ")),
    };
    format!(
        "erased all records that were deleted, trimmed or expired before {}, from the log and {} segment objects\n\
         backups that began before {} may still hold them; {backups}\n\
         not covered:\n  {}\n",
        Rfc3339(erased.removed_before_ms),
        erased.objects,
        Rfc3339(erased.backups_before_ms),
        not_covered(erased).join("\n  "),
    )
}
