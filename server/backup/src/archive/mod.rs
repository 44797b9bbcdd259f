//! Reads and writes the backups in a target. [`prune`](super::prune) explains how writers and prunes keep out of each
//! other's way.

mod draft;
mod error;
pub(super) mod files;
mod pace;
mod reuse;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::stream::{self, StreamExt};
use millrace_api::id::NodeId;
use millrace_metadata::version::Version;
use millrace_raft::group::Blocking;
use millrace_wal::{Payload, Proof, ReadRange, StoreError, Use, ZoneStore};

pub use self::draft::{Draft, StoredRows};
pub use self::error::ArchiveError;
use millrace_server_base::env::{Ambient, Env};

use self::pace::Pace;
use super::Schedule;
use super::format::{BackupId, CONTROL_PREFIX, Content, Control, FileKey, Manifest, PartHash};

/// Small files that are read, written or deleted at a time.
pub(super) const REQUESTS: usize = 16;
/// No more is read of a file that is not a segment object.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A backup target.
#[derive(Clone)]
pub struct Archive {
    pub(super) store: Arc<dyn ZoneStore>,
    ambient: Arc<dyn Ambient>,
    pub(super) blocking: Blocking,
    /// The newest cluster version whose rows this release can read.
    pub(super) knows: Version,
    writer: Writer,
}

/// The node that writes backups to a target.
#[derive(Clone, Default)]
pub struct Writer {
    /// The nodes that forced recoveries have removed from its cluster.
    pub fenced: BTreeSet<NodeId>,
    /// Bytes per second that a backup may copy and check.
    pub rate: Option<u64>,
    /// `None` unless this is the scheduled target.
    pub schedule: Option<Schedule>,
}

/// The backups in a target.
#[derive(Debug, Default)]
pub struct Listing {
    /// Oldest first.
    pub backups: Vec<Manifest>,
    /// Manifests that are damaged, or of a newer release.
    pub unreadable: Vec<(BackupId, ArchiveError)>,
    /// Backups that are running or were interrupted, with the time at which they began.
    pub unfinished: Vec<(BackupId, u64)>,
}

/// One listing of the control keys.
#[derive(Default)]
pub(super) struct Controls {
    pub started: BTreeSet<BackupId>,
    /// Tombstones included.
    pub manifests: BTreeSet<BackupId>,
    pub prunes: BTreeSet<u64>,
    pub fenced: BTreeSet<NodeId>,
}

/// What is under the key of a manifest.
pub(super) enum Outcome {
    Complete(Box<Manifest>),
    Abandoned,
    Absent,
}

impl Archive {
    /// Opens a target read-only, and lists it.
    pub async fn list_at(
        url: String,
        env: &Env,
    ) -> Result<Listing, Box<dyn std::error::Error + Send + Sync>> {
        let stores = env.stores.clone();
        let opened = env
            .blocking
            .run(move || Ok(stores.open_backup(&url, Use::ReadOnly)));
        let archive = Self::new(opened.await??, env);
        Ok(archive.list().await?)
    }

    pub fn new(store: Arc<dyn ZoneStore>, env: &Env) -> Self {
        Self {
            store,
            ambient: env.ambient.clone(),
            blocking: env.blocking,
            knows: env.release.version_max,
            writer: Writer::default(),
        }
    }

    pub fn written_by(self, writer: Writer) -> Self {
        Self { writer, ..self }
    }

    /// The writer's fences that the target lacks. Fails if it has one that the writer lacks: lost nodes that run again have
    /// the same cell ID as the recovered cluster, and would replace its backups.
    pub(super) fn new_fences(&self, controls: &Controls) -> Result<Vec<NodeId>, ArchiveError> {
        match controls.fenced.difference(&self.writer.fenced).next() {
            Some(node) => Err(ArchiveError::Fenced(*node)),
            None => Ok(self.writer.fenced.difference(&controls.fenced).copied().collect()),
        }
    }

    pub async fn list(&self) -> Result<Listing, ArchiveError> {
        let controls = self.controls().await?;
        let mut listing = Listing::default();
        let ids: Vec<BackupId> = controls.manifests.union(&controls.started).copied().collect();
        let reads = stream::iter(ids).map(|id| async move { (id, self.outcome(id).await) });
        let outcomes: Vec<_> = reads.buffered(REQUESTS).collect().await;
        let mut vanished = None;
        for (id, outcome) in outcomes {
            if matches!(outcome, Ok(Outcome::Absent)) && controls.manifests.contains(&id) {
                vanished = Some(id);
            }
            match outcome {
                Ok(Outcome::Complete(manifest)) => listing.backups.push(*manifest),
                Ok(Outcome::Abandoned) => {}
                Ok(Outcome::Absent) => {
                    let began_ms = self.began_ms(id).await?;
                    listing.unfinished.extend(began_ms.map(|began_ms| (id, began_ms)));
                }
                Err(error) if is_unreadable(&error) => listing.unreadable.push((id, error)),
                Err(error) => return Err(error),
            }
        }
        // A prune removes only older backups. Without the newest, a caller would silently take one of those.
        if let Some(id) = vanished.filter(|id| listing.backups.last().is_none_or(|newest| newest.id < *id)) {
            return Err(StoreError::Retry(format!(
                "backup {id} was listed, but its manifest is gone; try again"
            ))
            .into());
        }
        Ok(listing)
    }

    /// The newest backup whose manifest can be read.
    pub async fn newest(&self) -> Result<Option<Manifest>, ArchiveError> {
        for id in self.controls().await?.manifests.into_iter().rev() {
            match self.outcome(id).await {
                Ok(Outcome::Complete(manifest)) => return Ok(Some(*manifest)),
                Err(error) if !is_unreadable(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    /// See [`Listing::choose`].
    pub async fn choose(&self, at_ms: Option<u64>) -> Result<Manifest, ArchiveError> {
        self.list().await?.choose(at_ms)
    }

    pub(super) fn random(&self) -> u64 {
        self.ambient.random_u128() as u64
    }

    pub(super) async fn controls(&self) -> Result<Controls, StoreError> {
        let mut controls = Controls::default();
        let mut pages = self.store.retrying().pages(CONTROL_PREFIX, None);
        while let Some(page) = pages.next_page().await? {
            for control in page.iter().filter_map(|key| Control::parse(key)) {
                match control {
                    Control::Started(id) => controls.started.insert(id),
                    Control::Manifest(id) => controls.manifests.insert(id),
                    Control::Prune(nonce) => controls.prunes.insert(nonce),
                    Control::Fenced(node) => controls.fenced.insert(node),
                };
            }
        }
        Ok(controls)
    }

    pub(super) async fn outcome(&self, id: BackupId) -> Result<Outcome, ArchiveError> {
        let key = Control::Manifest(id).to_string();
        match self.read(&key).await? {
            Some((Content::Manifest(manifest), _)) if manifest.id == id => {
                Ok(Outcome::Complete(Box::new(manifest)))
            }
            Some((Content::Tombstone, _)) => Ok(Outcome::Abandoned),
            Some(_) => Err(ArchiveError::misplaced(key)),
            None => Ok(Outcome::Absent),
        }
    }

    /// Tells a prune from damage, after files of a backup were found missing: a prune deletes the manifest first.
    pub async fn ensure_not_pruned(&self, id: BackupId) -> Result<(), ArchiveError> {
        match self.outcome(id).await? {
            Outcome::Complete(_) => Ok(()),
            Outcome::Abandoned | Outcome::Absent => Err(ArchiveError::Pruned(id)),
        }
    }

    /// When an unfinished backup began; `None` if its marker is gone. With a damaged marker it counts as ancient, which
    /// at worst makes a prune give it up.
    pub(super) async fn began_ms(&self, id: BackupId) -> Result<Option<u64>, ArchiveError> {
        match self.read(&Control::Started(id).to_string()).await {
            Ok(Some((Content::Started { began_ms }, _))) => Ok(Some(began_ms)),
            Ok(None) => Ok(None),
            Ok(Some(_)) | Err(ArchiveError::Damaged { .. }) => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }

    /// The files that a prune has condemned; none if it has finished.
    pub(super) async fn condemned(&self, prune: u64) -> Result<Vec<FileKey>, ArchiveError> {
        let key = Control::Prune(prune).to_string();
        match self.read(&key).await? {
            Some((Content::Condemned(files), _)) => Ok(files),
            Some(_) => Err(ArchiveError::misplaced(key)),
            None => Ok(Vec::new()),
        }
    }

    async fn read(&self, key: &str) -> Result<Option<(Content, PartHash)>, ArchiveError> {
        let found = self
            .store
            .retrying()
            .get(key, ReadRange::Range(0..FILE_BYTES_MAX))
            .await?;
        let decoded = found.map(|bytes| Content::decode(&bytes)).transpose();
        decoded.map_err(|error| ArchiveError::undecodable(key, error))
    }

    /// Creates a file unless the key is taken. Afterwards the key holds this content or that of the first writer.
    pub(super) async fn create(&self, key: &str, content: Content) -> Result<(), StoreError> {
        let payload = Payload::from(content.encode().0);
        self.store.retrying().create(key, &payload).await.map(drop)
    }

    pub(super) async fn delete(&self, key: String, proof: Proof) -> Result<(), StoreError> {
        self.store.retrying().delete(&key, proof).await
    }
}

impl Listing {
    /// The newest backup, or the newest that began at or before `at_ms`. If the newest manifest is unreadable, an older
    /// backup is chosen only by its time.
    pub fn choose(mut self, at_ms: Option<u64>) -> Result<Manifest, ArchiveError> {
        let newest = self.backups.last().map(|backup| backup.id);
        if let Some((id, error)) = self.unreadable.pop()
            && newest.is_none_or(|newest| newest < id && at_ms.is_none())
        {
            return Err(error);
        }
        let oldest_ms = self.backups.iter().map(|backup| backup.began_ms).min();
        let oldest_ms = oldest_ms.ok_or(ArchiveError::NoBackup)?;
        let at_ms = at_ms.unwrap_or(u64::MAX);
        let chosen = self.backups.into_iter().rfind(|backup| backup.began_ms <= at_ms);
        chosen.ok_or(ArchiveError::NoBackupThen { at_ms, oldest_ms })
    }
}

fn is_unreadable(error: &ArchiveError) -> bool {
    matches!(error, ArchiveError::Damaged { .. } | ArchiveError::TooNew { .. })
}
