//! Which of the target's files a new backup can count on.
//!
//! A file must have the right size. Each file also has its own moment in every period of `backup-verify-every`, given by a
//! hash of its name, and the first backup after that moment reads it. So the work is spread evenly, and needs no record
//! besides the time of the previous backup.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use millrace_api::bug::{Bug, planted};

use super::{Archive, ArchiveError, Pace};
use crate::Schedule;
use crate::format::{FileKey, Name};

#[derive(Default)]
pub struct Reusable {
    /// With their sizes. No prune deletes them while the backup can still complete.
    present: BTreeSet<(Name, u64)>,
    damaged: Vec<FileKey>,
}

impl Reusable {
    /// Call it after the start marker is written, with the prunes that were listed since: see `prune`.
    pub async fn find(
        archive: &Archive,
        prunes: BTreeSet<u64>,
        began_ms: u64,
        pace: &Pace,
    ) -> Result<Self, ArchiveError> {
        let mut condemned = BTreeSet::new();
        for prune in prunes {
            condemned.extend(archive.condemned(prune).await?);
        }
        if planted(Bug::BackupTrustsCondemned) {
            condemned.clear();
        }
        let mut previous_ms = archive
            .newest()
            .await?
            .map_or(began_ms, |backup| backup.began_ms.min(began_ms));
        let mut period = Schedule::VERIFY_EVERY_DEFAULT;
        if let Some(schedule) = &archive.writer.schedule {
            period = schedule.verify_every;
            // After a long pause, a new backup matters more than catching up.
            let longest_ms = (period / 4).max(2 * schedule.every).as_millis() as u64;
            previous_ms = previous_ms.max(began_ms.saturating_sub(longest_ms));
        }
        let is_due = |file: FileKey| {
            let offset = BuildHasherDefault::<DefaultHasher>::new().hash_one(file.name);
            let turn = |at_ms: u64| (u128::from(at_ms) + u128::from(offset)) / period.as_millis();
            turn(previous_ms) != turn(began_ms)
        };
        let (mut found, mut due) = (Self::default(), Vec::new());
        let sort = |file: FileKey, size: u64| match file.name {
            _ if condemned.contains(&file) => {}
            Name::Object(object) if object.len != size => found.damaged.push(file),
            _ if is_due(file) => due.push((file, size)),
            name => found.add(name, size),
        };
        archive.for_each_file(sort).await?;
        for (file, size) in due {
            pace.admit(size).await;
            let read = match file.name {
                Name::Object(object) => archive.read_object(file, object).await.map(drop),
                Name::Part(hash) => archive.read_part(file, hash).await.map(drop),
            };
            match read {
                Ok(()) => found.add(file.name, size),
                Err(error) if error.is_bad_file() => found.damaged.push(file),
                Err(ArchiveError::Store(error)) => {
                    // If the target serves its newest manifest, the trouble is with this file.
                    archive.newest().await?;
                    tracing::warn!(%file, %error, "failed to read a backup file");
                    found.damaged.push(file);
                }
                Err(error) => return Err(error),
            }
        }
        for file in found.unrepaired() {
            tracing::warn!(%file, "a backup file is damaged; copying it again if the cell still has its content");
        }
        Ok(found)
    }

    pub fn has(&self, name: Name, size: u64) -> bool {
        self.present.contains(&(name, size))
    }

    pub fn add(&mut self, name: Name, size: u64) {
        self.present.insert((name, size));
    }

    /// Damaged files without another copy.
    pub fn unrepaired(&self) -> impl Iterator<Item = FileKey> {
        self.damaged
            .iter()
            .copied()
            .filter(|file| !self.has_copy(file.name))
    }

    pub fn replaced(&self) -> Vec<FileKey> {
        self.damaged
            .iter()
            .copied()
            .filter(|file| self.has_copy(file.name))
            .collect()
    }

    fn has_copy(&self, name: Name) -> bool {
        self.present.range((name, 0)..=(name, u64::MAX)).next().is_some()
    }
}
