//! `millrace backup`: takes, lists, verifies and prunes backups.

pub mod args;
pub(super) mod console;
mod create;

use std::path::Path;

use anyhow::{Context, bail};
use millrace_api::json::Rfc3339;
use millrace_server_backup::archive::Archive;
use millrace_server_backup::format::Manifest;
use millrace_server_backup::prune::{self, PruneOptions};
use millrace_server_backup::verify::{self, VerifyEvent};
use millrace_server_base::env::Env;
use millrace_server_stores::redacted;
use millrace_wal::Use;
use serde_json::{Value, json};

use self::args::{At, BackupArgs, BackupCommand, Target};
use self::console::{Console, Scratch, count, size, time_and_age, until_interrupted};
use super::table::table;
use crate::times;

/// Runs the command. `false` if it found a problem in the target.
///
/// # Errors
///
/// If it did not do all that was asked. The text is for the operator.
pub async fn run(args: BackupArgs, env: Env) -> anyhow::Result<bool> {
    match args.command {
        BackupCommand::Create { to, reach } => {
            let remedy = "the backup is canceled, and the next one reuses what was copied";
            until_interrupted(create::run(&to, &reach, env), remedy).await?;
            Ok(true)
        }
        BackupCommand::List { target } => run_list(&target, &env)
            .await
            .with_context(|| redacted(&target.from)),
        BackupCommand::Verify { target, at, data_dir } => {
            let verified = until_interrupted(
                run_verify(&target, at, data_dir.as_deref(), &env),
                "the backup was not fully verified",
            );
            verified.await.with_context(|| redacted(&target.from))
        }
        BackupCommand::Prune {
            target,
            keep,
            dry_run,
            target_full,
        } => {
            let options = PruneOptions {
                keep,
                now_ms: env.now_ms(),
                dry_run,
                is_target_full: target_full,
            };
            let pruned = until_interrupted(
                run_prune(&target, options, &env),
                "the next prune finishes the work",
            );
            pruned.await.with_context(|| redacted(&target.from))?;
            Ok(true)
        }
    }
}

/// Opens a target without creating it.
pub(super) fn open(url: &str, env: &Env) -> anyhow::Result<Archive> {
    let parsed = url::Url::parse(url).ok().filter(|url| url.scheme() == "file");
    let path = parsed.and_then(|url| url.to_file_path().ok());
    if path.is_some_and(|path| matches!(path.try_exists(), Ok(false))) {
        bail!("the directory does not exist; check --from");
    }
    Ok(Archive::new(env.stores.open_backup(url, Use::ReadOnly)?, env))
}

/// The newest backup, or the one that `at` selects.
pub(super) async fn choose(
    archive: &Archive,
    at: Option<At>,
    console: &Console,
    env: &Env,
) -> anyhow::Result<Manifest> {
    let listing = archive.list().await?;
    let skipped: Vec<String> = listing
        .unreadable
        .iter()
        .map(|(_, error)| error.to_string())
        .collect();
    let chosen = match at {
        None => listing.choose(None)?,
        Some(At::Time(ms)) => {
            console.note(&format!("--at is {}", times::described(ms, env.now_ms())));
            listing.choose(Some(ms))?
        }
        Some(At::Id(id)) => {
            let found = listing.backups.into_iter().find(|backup| backup.id == id);
            found.with_context(|| {
                format!("no complete, readable backup has the ID {id}; see `millrace backup list --from URL`")
            })?
        }
    };
    for why in skipped {
        console.note(&format!("warning: {why}"));
    }
    console.note(&format!(
        "using backup {}, which began at {}",
        chosen.id,
        time_and_age(chosen.began_ms, env.now_ms())
    ));
    Ok(chosen)
}

async fn run_list(target: &Target, env: &Env) -> anyhow::Result<bool> {
    let listing = open(&target.from, env)?.list().await?;
    let mut text = if listing.backups.is_empty() {
        "no complete backup\n".to_owned()
    } else {
        backups_table(&listing.backups)
    };
    let (mut unfinished, mut unreadable) = (Vec::new(), Vec::new());
    for (id, began_ms) in &listing.unfinished {
        text += &format!(
            "{id} began at {} and is running or was interrupted\n",
            Rfc3339(*began_ms)
        );
        unfinished.push(json!({"id": id.to_string(), "began_at": Rfc3339(*began_ms)}));
    }
    for (id, error) in &listing.unreadable {
        text += &format!("UNREADABLE {id}: {error}\n");
        unreadable.push(json!({"id": id.to_string(), "why": error.to_string()}));
    }
    let backups: Vec<Value> = listing.backups.iter().map(backup_json).collect();
    let object = json!({"backups": backups, "unfinished": unfinished, "unreadable": unreadable});
    Console::new(target.json).print(&object, &text)?;
    Ok(listing.unreadable.is_empty())
}

async fn run_verify(
    target: &Target,
    at: Option<At>,
    data_dir: Option<&Path>,
    env: &Env,
) -> anyhow::Result<bool> {
    let console = Console::new(target.json);
    let archive = open(&target.from, env)?;
    let backup = choose(&archive, at, &console, env).await?;
    let scratch = Scratch::new(data_dir, env)?;
    let report = |event: VerifyEvent| console.verifying(&event);
    let checked = verify::verify(&archive, &backup, Some(scratch.path()), &report).await?;
    let object = json!({
        "id": backup.id.to_string(), "objects": checked.objects, "object_bytes": checked.object_bytes,
        "streams": checked.streams, "segments": checked.segments, "promises_broken": checked.broken,
    });
    let verdict = match checked.broken {
        0 => "all checks passed".to_owned(),
        broken => format!(
            "{} FAILED. Take a new backup, after deleting any file that is reported as not whole: it copies the \
             missing files again if the cell still has them, which also repairs earlier backups",
            count(broken, "check")
        ),
    };
    let text = format!(
        "checked {} and {} ({} intact)\n{verdict}\n",
        count(checked.streams, "stream"),
        count(checked.objects, "object"),
        size(checked.object_bytes)
    );
    console.print(&object, &text)?;
    Ok(checked.broken == 0)
}

async fn run_prune(target: &Target, options: PruneOptions, env: &Env) -> anyhow::Result<()> {
    let (dry_run, keep) = (options.dry_run, times::in_words(options.keep.as_secs()));
    // Opened for reading first in any case, which refuses a directory that does not exist.
    let mut archive = open(&target.from, env)?;
    if !dry_run {
        archive = Archive::new(env.stores.open_backup(&target.from, Use::Together)?, env);
    }

    let pruned = prune::prune(&archive, options).await?;
    let mut text = String::new();
    if !pruned.removed.is_empty() {
        text += &backups_table(&pruned.removed);
    }
    text += &format!(
        "{} {} and {} ({} of objects); {} kept, for --keep {keep}\n",
        if dry_run { "would delete" } else { "deleted" },
        count(pruned.removed.len() as u64, "backup"),
        count(pruned.files, "file"),
        size(pruned.object_bytes),
        count(pruned.kept as u64, "backup"),
    );
    if let Some(id) = pruned.waits_for {
        text += &format!(
            "backup {id} may still be running, so files stay until a prune after the next complete backup, or until a \
             backup needs their space. To give it up and delete them now, pass --target-full\n"
        );
    }
    let removed: Vec<Value> = pruned.removed.iter().map(backup_json).collect();
    let object = json!({
        "dry_run": dry_run, "removed": removed, "kept": pruned.kept, "files": pruned.files,
        "object_bytes": pruned.object_bytes, "waits_for": pruned.waits_for.map(|id| id.to_string()),
    });
    Console::new(target.json).print(&object, &text)
}

fn backups_table(backups: &[Manifest]) -> String {
    let row = |backup: &Manifest| {
        vec![
            backup.id.to_string(),
            Rfc3339(backup.began_ms).to_string(),
            backup.basins.to_string(),
            backup.streams.to_string(),
            backup.objects.to_string(),
            size(backup.object_bytes.saturating_add(backup.row_bytes)),
        ]
    };
    let rows: Vec<_> = backups.iter().map(row).collect();
    table(
        &["BACKUP", "BEGAN", "BASINS", "STREAMS", "OBJECTS", "SIZE"],
        &rows,
        &[2, 3, 4, 5],
    )
}

fn backup_json(backup: &Manifest) -> Value {
    json!({
        "id": backup.id.to_string(), "cell": format!("{:032x}", backup.cell), "cluster_version": backup.version.0,
        "began_at": Rfc3339(backup.began_ms), "finished_at": Rfc3339(backup.finished_ms), "basins": backup.basins,
        "streams": backup.streams, "objects": backup.objects, "object_bytes": backup.object_bytes,
        "metadata_bytes": backup.row_bytes,
    })
}
