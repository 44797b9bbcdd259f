//! Removes old backups, and the files that no remaining backup needs.
//!
//! A running backup counts on files that no manifest may name yet. Backups and prunes can be suspended at any point, so
//! each writes its intention before it looks for the other's:
//!
//! ```text
//!  backup:  write ID.started ─► read the condemned files ─► list the files, and use only the others
//!  prune:   condemn files ────► look for ID.started ──────► read new manifests ─► delete what none names
//! ```
//!
//! Whichever comes second sees the first. Clocks decide which backups go, but never whether a remaining one is whole.
//!
//! | Rule | Without it |
//! |---|---|
//! | No file is deleted while a started backup can still complete | Its manifest names a missing file |
//! | A backup is given up by a tombstone at its manifest's key, which stays for ever | It resumes and completes without its files |
//! | Manifests are deleted before files are condemned, in the same directory | A crash or power loss leaves a manifest without its files |
//! | Another prune's list is removed only when its files are gone | A backup counts on a file that this prune deletes when it resumes |
//! | An unreadable manifest stops the prune | Its files are deleted, although it could be restored |

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_wal::Proof;
use tokio::task::coop::consume_budget;

use super::archive::files::Files;
use super::archive::{Archive, ArchiveError, Outcome, REQUESTS};
use super::format::{BackupId, Content, Control, FileKey, Manifest, Name, PartHash};

/// An unfinished backup is given up after this long, even if no later one has completed.
const UNFINISHED_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
/// Files in one list of condemned files.
const CONDEMNED_MAX: usize = 10_000;
/// The same in a full target: the list fits in one block of a file system.
const CONDEMNED_WHEN_FULL: usize = if cfg!(test) { 2 } else { 24 };

#[derive(Debug, Clone, Copy)]
pub struct PruneOptions {
    /// Counted back from now, or from the start of the newest backup if that is earlier. So a clock that is ahead, or a
    /// time without backups, does not remove the whole history.
    pub keep: Duration,
    pub now_ms: u64,
    /// Changes nothing, and reports what would happen.
    pub dry_run: bool,
    /// No backup can complete before there is room. So `keep` counts from now, and unfinished backups are given up.
    pub is_target_full: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Pruned {
    pub removed: Vec<Manifest>,
    pub kept: usize,
    /// Deleted objects and parts.
    pub files: u64,
    pub object_bytes: u64,
    /// A backup that may still be running. Because of it, no file was deleted.
    pub waits_for: Option<BackupId>,
}

/// Cancel safe: the next prune finishes the work. The newest backup is always kept.
pub async fn prune(archive: &Archive, options: PruneOptions) -> Result<Pruned, ArchiveError> {
    let mut pruned = Pruned::default();
    while round(archive, options, &mut pruned).await? {}
    Ok(pruned)
}

/// For a full target: gives up unfinished backups, and deletes the files that prunes had to leave because of them.
/// Otherwise those would wait for a complete backup, which needs their space. Keeps every complete backup, and returns
/// the number of deleted files.
pub(super) async fn release_unfinished(archive: &Archive) -> Result<u64, ArchiveError> {
    archive.new_fences(&archive.controls().await?)?;
    if archive.list().await?.unfinished.is_empty() {
        return Ok(0);
    }
    let keep_all = PruneOptions {
        keep: Duration::MAX,
        now_ms: 0,
        dry_run: false,
        is_target_full: true,
    };
    Ok(prune(archive, keep_all).await?.files)
}

/// Returns whether it has deleted only some files, to make room for the list of the others.
async fn round(archive: &Archive, options: PruneOptions, pruned: &mut Pruned) -> Result<bool, ArchiveError> {
    let mut listing = archive.list().await?;
    if let Some((_, error)) = listing.unreadable.pop() {
        return Err(error);
    }
    // Without a backup, the files are those of an interrupted first one, or the URL is wrong.
    let newest = listing.backups.last().ok_or(ArchiveError::NoBackup)?;
    let keep_ms = u64::try_from(options.keep.as_millis()).unwrap_or(u64::MAX);
    let from_ms = if options.is_target_full {
        options.now_ms
    } else {
        newest.began_ms.min(options.now_ms)
    };
    let oldest_ms = from_ms.saturating_sub(keep_ms);
    let run = Run {
        archive,
        newest: newest.id,
        options,
    };
    // The start may come from a clock that is behind. The end comes from the latest trusted one.
    let is_kept = |backup: &Manifest| {
        backup.id == run.newest || backup.began_ms >= oldest_ms || backup.finished_ms > oldest_ms
    };
    let (kept, removed): (Vec<_>, Vec<_>) = listing.backups.into_iter().partition(is_kept);
    // Read before the files are listed, so that a condemned file that is not listed is gone.
    let mut others = Vec::new();
    for prune in archive.controls().await?.prunes {
        others.push((prune, archive.condemned(prune).await?));
    }
    let mut files = Files::list(archive).await?;
    let mut garbage = run.unneeded(&files, files.keys.clone(), &kept).await?;
    let running = listing
        .unfinished
        .iter()
        .find(|(id, began_ms)| run.may_run(*id, *began_ms));
    pruned.kept = kept.len();
    pruned.waits_for = running
        .map(|(id, _)| *id)
        .filter(|_| !planted(Bug::PruneBesideBackup));
    let mut is_partial = false;
    if !options.dry_run {
        if planted(Bug::PruneFilesFirst) && pruned.waits_for.is_none() {
            run.delete(keys(&garbage), Proof::Pruned).await?;
        }
        let manifests = removed
            .iter()
            .map(|backup| Control::Manifest(backup.id).to_string());
        let manifests: Vec<String> = manifests.collect();
        run.delete(manifests, Proof::Pruned).await?;
    }
    pruned.removed.extend(removed);
    if !options.dry_run && pruned.waits_for.is_none() {
        if options.is_target_full {
            // Tombstones replace start markers first, or the list could take the last free block.
            run.settle(&kept).await?;
        }
        let mut lists = match run.condemn(&garbage).await {
            Err(error) if error.is_full() && garbage.len() > CONDEMNED_WHEN_FULL => {
                garbage = garbage.into_iter().take(CONDEMNED_WHEN_FULL).collect();
                is_partial = true;
                run.condemn(&garbage).await?
            }
            lists => lists?,
        };
        match run.settle(&kept).await? {
            Settled::Running(id) => pruned.waits_for = Some(id),
            Settled::Completed(backups) => {
                if !backups.is_empty() {
                    garbage = run
                        .unneeded(&Files::list(archive).await?, garbage, &backups)
                        .await?;
                }
                run.delete(keys(&garbage), Proof::Pruned).await?;
                for file in &garbage {
                    files.keys.remove(file);
                }
                others.retain(|(_, condemned)| !condemned.iter().any(|file| files.keys.contains(file)));
                lists.extend(others.iter().map(|(prune, _)| Control::Prune(*prune).to_string()));
            }
        }
        run.delete(lists, Proof::Temporary).await?;
    }
    if pruned.waits_for.is_none() {
        pruned.files += garbage.len() as u64;
        for file in &garbage {
            if let Name::Object(object) = file.name {
                pruned.object_bytes = pruned.object_bytes.saturating_add(object.len);
            }
        }
    }
    Ok(is_partial && pruned.waits_for.is_none())
}

struct Run<'a> {
    archive: &'a Archive,
    newest: BackupId,
    options: PruneOptions,
}

enum Settled {
    Running(BackupId),
    /// No backup can still complete that has not seen the condemned files. These are complete and not yet considered.
    Completed(Vec<Manifest>),
}

impl Run<'_> {
    fn may_run(&self, id: BackupId, began_ms: u64) -> bool {
        !self.options.is_target_full
            && id > self.newest
            && self.options.now_ms.saturating_sub(began_ms) <= UNFINISHED_MS_MAX
    }

    /// The candidates that none of the backups needs.
    async fn unneeded(
        &self,
        files: &Files,
        mut candidates: BTreeSet<FileKey>,
        backups: &[Manifest],
    ) -> Result<BTreeSet<FileKey>, ArchiveError> {
        // Backups share most of their parts.
        let mut seen: BTreeSet<PartHash> = BTreeSet::new();
        for backup in backups {
            let mut unread = backup.object_parts.clone();
            unread.retain(|part| !seen.contains(part));
            let objects = match files.listed(unread.clone()).await {
                Ok(objects) => objects,
                Err(error) => match self.archive.outcome(backup.id).await? {
                    Outcome::Complete(_) if error.is_bad_file() => {
                        return Err(ArchiveError::Unlisted {
                            id: backup.id,
                            cause: error.into(),
                        });
                    }
                    Outcome::Complete(_) => return Err(error),
                    // Another prune has removed it.
                    Outcome::Abandoned | Outcome::Absent => continue,
                },
            };
            for object in objects {
                spare(&mut candidates, Name::Object(object)).await;
            }
            for part in backup.row_parts.iter().chain(&unread) {
                spare(&mut candidates, Name::Part(*part)).await;
            }
            seen.extend(unread);
        }
        Ok(candidates)
    }

    /// Returns the keys of the lists.
    async fn condemn(&self, garbage: &BTreeSet<FileKey>) -> Result<Vec<String>, ArchiveError> {
        let garbage: Vec<FileKey> = garbage.iter().copied().collect();
        let mut lists = Vec::new();
        if !garbage.is_empty() {
            // Without the permission to delete, each prune would leave a list.
            let probe = format!("probe/{:016x}", self.archive.random());
            self.archive.delete(probe, Proof::Temporary).await?;
        }
        for files in garbage.chunks(CONDEMNED_MAX) {
            let key = Control::Prune(self.archive.random()).to_string();
            if let Err(error) = self
                .archive
                .create(&key, Content::Condemned(files.to_vec()))
                .await
            {
                self.delete(lists, Proof::Temporary).await?;
                return Err(error.into());
            }
            lists.push(key);
        }
        Ok(lists)
    }

    /// Makes sure that every started backup has completed or never will.
    async fn settle(&self, kept: &[Manifest]) -> Result<Settled, ArchiveError> {
        let (archive, mut completed) = (self.archive, Vec::new());
        if planted(Bug::PruneBesideBackup) {
            return Ok(Settled::Completed(completed));
        }
        for id in archive.controls().await?.started {
            let mut outcome = archive.outcome(id).await?;
            while matches!(outcome, Outcome::Absent) {
                match archive.began_ms(id).await? {
                    Some(began_ms) if self.may_run(id, began_ms) => return Ok(Settled::Running(id)),
                    Some(_) if planted(Bug::PruneUnfenced) => outcome = Outcome::Abandoned,
                    Some(_) => {
                        archive
                            .create(&Control::Manifest(id).to_string(), Content::Tombstone)
                            .await?;
                        outcome = archive.outcome(id).await?;
                    }
                    // It has ended by itself. If it completed, the next listing shows that.
                    None => break,
                }
            }
            match outcome {
                Outcome::Complete(backup) => completed.push(*backup),
                Outcome::Abandoned => {
                    archive
                        .delete(Control::Started(id).to_string(), Proof::Temporary)
                        .await?;
                }
                Outcome::Absent => {}
            }
        }
        // A second listing: the first can miss both the marker and the manifest of a backup that completes meanwhile.
        let known: BTreeSet<BackupId> = kept.iter().chain(&completed).map(|backup| backup.id).collect();
        for id in archive.controls().await?.manifests {
            if !known.contains(&id)
                && let Outcome::Complete(backup) = archive.outcome(id).await?
            {
                completed.push(*backup);
            }
        }
        Ok(Settled::Completed(completed))
    }

    async fn delete(&self, keys: Vec<String>, proof: Proof) -> Result<(), ArchiveError> {
        let deletes = stream::iter(keys).map(|key| self.archive.delete(key, proof));
        Ok(deletes.buffer_unordered(REQUESTS).try_collect::<()>().await?)
    }
}

async fn spare(candidates: &mut BTreeSet<FileKey>, name: Name) {
    while let Some(file) = candidates.range(FileKey::copies(name)).next().copied() {
        candidates.remove(&file);
    }
    // A scheduled prune runs on a thread that also serves appends.
    consume_budget().await;
}

fn keys(files: &BTreeSet<FileKey>) -> Vec<String> {
    files.iter().map(ToString::to_string).collect()
}
