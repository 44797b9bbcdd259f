//! Writes one backup: files first, the manifest last.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use millrace_metadata::query::View;
use millrace_metadata::state::keys::{Family, key_after};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{Streams, Table};
use millrace_metadata::version::Version;
use millrace_wal::{Payload, Proof, StoreError, preflight};
use parking_lot::Mutex;
use tokio::task::coop::consume_budget;

use super::reuse::Reusable;
use super::{Archive, ArchiveError, Outcome, Pace, REQUESTS};
use crate::format::{
    BackupId, CELL_KEY, Content, Control, Cutter, FileKey, Manifest, Name, OBJECTS_SECTION, ObjectRef, Part,
    PartHash,
};

/// Rows that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 256 };

/// A backup that is being written. If it is dropped, the next backup reuses its files.
pub struct Draft {
    archive: Archive,
    id: BackupId,
    cell: u128,
    began_ms: u64,
    present: Mutex<Reusable>,
    pace: Pace,
}

/// Metadata rows that are in the target.
#[derive(Debug, Clone)]
pub struct StoredRows {
    /// Bytes of the parts that the target did not have yet.
    pub written_bytes: u64,
    bytes: u64,
    parts: Vec<PartHash>,
    version: Version,
    log_index: u64,
    basins: u64,
    streams: u64,
}

impl Archive {
    /// Begins a backup of this cell. Refuses a target that holds anything but backups of the same cell.
    pub async fn begin(&self, cell: u128, began_ms: u64) -> Result<Draft, ArchiveError> {
        self.claim(cell).await?;
        let mut controls = self.controls().await?;
        let fences = self.new_fences(&controls)?;
        for node in &fences {
            self.create(&Control::Fenced(*node).to_string(), Content::Tombstone)
                .await?;
        }
        if !fences.is_empty() {
            // This backup must come after any that lost nodes began before they could see the fences.
            controls = self.controls().await?;
        }
        let last = controls.started.last().max(controls.manifests.last());
        let id = BackupId {
            number: last.map_or(0, |id| id.number).saturating_add(1),
            nonce: self.random(),
        };
        let draft = Draft {
            archive: self.clone(),
            id,
            cell,
            began_ms,
            present: Mutex::default(),
            pace: Pace::new(self.writer.rate),
        };
        match self.start(id, began_ms, &draft.pace).await {
            Ok(present) => Ok(Draft {
                present: Mutex::new(present),
                ..draft
            }),
            Err(error) => {
                draft.abort().await;
                Err(error)
            }
        }
    }

    /// Returns the files that the backup can count on. The order of the three steps matters: see `prune`.
    async fn start(&self, id: BackupId, began_ms: u64, pace: &Pace) -> Result<Reusable, ArchiveError> {
        let marker = Control::Started(id).to_string();
        self.create(&marker, Content::Started { began_ms }).await?;
        let controls = self.controls().await?;
        self.new_fences(&controls)?;
        Reusable::find(self, controls.prunes, began_ms, pace).await
    }

    async fn claim(&self, cell: u128) -> Result<(), ArchiveError> {
        if self.is_claimed_by(cell).await? {
            return Ok(());
        }
        match self.newest().await? {
            // The marker was deleted.
            Some(Manifest { cell: found, .. }) if found != cell => {
                return Err(ArchiveError::OtherCell { found, cell });
            }
            Some(_) => {}
            None => {
                let stray = self
                    .store
                    .retrying()
                    .find("", |key| !key.starts_with("probe/"))
                    .await?;
                // Another first backup may have begun meanwhile.
                if let Some(key) = stray
                    && !self.is_claimed_by(cell).await?
                {
                    return Err(ArchiveError::NotEmpty { key });
                }
            }
        }
        // Tombstones need conditional creates.
        preflight(self.store.retrying(), self.ambient.random_u128()).await?;
        self.create(CELL_KEY, Content::Cell(cell)).await?;
        if self.is_claimed_by(cell).await? {
            Ok(())
        } else {
            Err(ArchiveError::Missing { key: CELL_KEY.into() })
        }
    }

    /// `false` if no cell has claimed the target.
    async fn is_claimed_by(&self, cell: u128) -> Result<bool, ArchiveError> {
        match self.read(CELL_KEY).await? {
            Some((Content::Cell(found), _)) if found == cell => Ok(true),
            Some((Content::Cell(found), _)) => Err(ArchiveError::OtherCell { found, cell }),
            Some(_) => Err(ArchiveError::misplaced(CELL_KEY)),
            None => Ok(false),
        }
    }
}

impl Draft {
    pub fn id(&self) -> BackupId {
        self.id
    }

    /// Whether the object need not be copied.
    pub fn has(&self, object: &ObjectRef) -> bool {
        self.present.lock().has(Name::Object(*object), object.len)
    }

    /// Waits until the rate limit allows this many more bytes.
    pub async fn admit(&self, bytes: u64) {
        self.pace.admit(bytes).await;
    }

    /// A damaged file of earlier backups that this one has not replaced.
    pub fn unrepaired(&self) -> Option<FileKey> {
        self.present.lock().unrepaired().next()
    }

    /// Checks an object and stores it.
    pub async fn put(&self, object: &ObjectRef, bytes: Bytes) -> Result<(), ArchiveError> {
        if let Some(why) = self.archive.fault(*object, bytes.clone()).await? {
            return Err(ArchiveError::BadSource { id: object.id, why });
        }
        Ok(self.upload(Name::Object(*object), bytes).await?)
    }

    /// Stores all rows of a state that does not change meanwhile.
    pub async fn put_rows(&self, state: &(dyn Read + Sync)) -> Result<StoredRows, ArchiveError> {
        let version = View::new(state).version()?;
        let log_index = View::new(state).applied_index()?;
        let mut parts = Parts::new(self);
        let (mut basins, mut streams) = (0u64, 0u64);
        for family in Family::ALL {
            let (mut cutter, mut from, mut rows) = (Cutter::new(family.name()), Vec::new(), 0);
            loop {
                let page = state.scan(family, &from, None, PAGE)?;
                let Some((last, _)) = page.last() else { break };
                from = key_after(last);
                rows += page.len() as u64;
                for (key, value) in page {
                    streams += u64::from(family == Family::Streams && !is_deleted(&key, &value));
                    parts.add(cutter.push(key, value)).await?;
                }
            }
            parts.add(cutter.finish()).await?;
            // The queue of deletions comes after its family.
            match family {
                Family::Basins => basins = rows,
                Family::DeletingBasins => basins = basins.saturating_sub(rows),
                _ => {}
            }
        }
        parts.wait().await?;
        Ok(StoredRows {
            written_bytes: parts.written_bytes,
            bytes: parts.bytes,
            parts: parts.hashes,
            version,
            log_index,
            basins,
            streams,
        })
    }

    /// Completes the backup. `objects` are all that the rows and their chain indexes name.
    pub async fn commit(
        &self,
        rows: StoredRows,
        objects: BTreeSet<ObjectRef>,
        finished_ms: u64,
    ) -> Result<Manifest, ArchiveError> {
        let prepared = async {
            let parts = self.put_list(&objects).await?;
            // The oldest file, and the first that a lifecycle rule takes.
            let is_claimed = self.archive.is_claimed_by(self.cell).await?;
            is_claimed.then_some(parts).ok_or(ArchiveError::Vanished)
        };
        let object_parts = match prepared.await {
            Ok(parts) => parts,
            Err(error) => {
                self.abort().await;
                return Err(error);
            }
        };
        let manifest = Manifest {
            id: self.id,
            cell: self.cell,
            version: rows.version,
            log_index: rows.log_index,
            began_ms: self.began_ms,
            finished_ms,
            basins: rows.basins,
            streams: rows.streams,
            objects: objects.len() as u64,
            object_bytes: objects.iter().map(|object| object.len).sum(),
            row_bytes: rows.bytes,
            row_parts: rows.parts,
            object_parts,
        };
        let key = Control::Manifest(self.id).to_string();
        let payload = Payload::from(Content::Manifest(manifest.clone()).encode().0);
        let attempts = AtomicU32::new(0);
        let store = self.archive.store.retrying().sized(payload.len());
        let created = store.run(|store| {
            attempts.fetch_add(1, Ordering::Relaxed);
            store.once().create(&key, &payload)
        });
        created.await?;
        let Outcome::Complete(_) = self.archive.outcome(self.id).await? else {
            return Err(ArchiveError::Abandoned);
        };
        // An unanswered attempt could still arrive after the backup was pruned. While the marker exists, a prune puts a
        // tombstone in its way.
        if attempts.into_inner() == 1 {
            self.remove_marker().await;
        }
        // A later backup that does not read them would count on them.
        let replaced = self.present.lock().replaced();
        for file in replaced {
            if let Err(error) = self.archive.delete(file.to_string(), Proof::Superseded).await {
                tracing::info!(%file, %error, "failed to delete a damaged backup file that has a new copy");
            }
        }
        Ok(manifest)
    }

    /// Gives the backup up, so that prunes need not wait for it.
    pub async fn abort(&self) {
        self.remove_marker().await;
    }

    async fn remove_marker(&self) {
        let marker = Control::Started(self.id).to_string();
        if let Err(error) = self.archive.delete(marker, Proof::Temporary).await {
            tracing::info!(backup = %self.id, %error, "failed to remove the backup's start marker; a prune will remove it");
        }
    }

    async fn put_list(&self, objects: &BTreeSet<ObjectRef>) -> Result<Vec<PartHash>, ArchiveError> {
        let (mut parts, mut cutter) = (Parts::new(self), Cutter::new(OBJECTS_SECTION));
        for object in objects {
            let name = Name::Object(*object);
            if !self.has(object) {
                return Err(ArchiveError::missing(name));
            }
            parts
                .add(cutter.push(name.to_string().into_bytes(), Vec::new()))
                .await?;
        }
        parts.add(cutter.finish()).await?;
        parts.wait().await?;
        Ok(parts.hashes)
    }

    /// Each attempt has its own key, so that a late one cannot bring back a file that a prune has deleted.
    async fn upload(&self, name: Name, bytes: Bytes) -> Result<(), StoreError> {
        let (archive, payload) = (&self.archive, &Payload::from(bytes));
        let uploaded = archive.store.retrying().sized(payload.len()).run(move |store| {
            let key = FileKey {
                name,
                copy: archive.random(),
            }
            .to_string();
            async move { store.upload(&key, payload).await }
        });
        uploaded.await?;
        self.present.lock().add(name, payload.len());
        Ok(())
    }
}

/// Uploads the parts that the target lacks, a few at a time.
struct Parts<'a> {
    draft: &'a Draft,
    uploads: FuturesUnordered<BoxFuture<'a, Result<(), StoreError>>>,
    hashes: Vec<PartHash>,
    bytes: u64,
    written_bytes: u64,
}

impl<'a> Parts<'a> {
    fn new(draft: &'a Draft) -> Self {
        Self {
            draft,
            uploads: FuturesUnordered::new(),
            hashes: Vec::new(),
            bytes: 0,
            written_bytes: 0,
        }
    }

    async fn add(&mut self, part: Option<Part>) -> Result<(), StoreError> {
        // Called for each row, on a thread that also serves appends.
        consume_budget().await;
        let Some(part) = part else { return Ok(()) };
        let (bytes, hash) = Content::Part(part).encode();
        self.hashes.push(hash);
        self.bytes += bytes.len() as u64;
        let (draft, name) = (self.draft, Name::Part(hash));
        if draft.present.lock().has(name, bytes.len() as u64) {
            return Ok(());
        }
        self.written_bytes += bytes.len() as u64;
        self.uploads.push(Box::pin(async move {
            draft.admit(bytes.len() as u64).await;
            draft.upload(name, bytes).await
        }));
        if self.uploads.len() >= REQUESTS {
            self.uploads.try_next().await?;
        }
        Ok(())
    }

    async fn wait(&mut self) -> Result<(), StoreError> {
        while self.uploads.try_next().await?.is_some() {}
        Ok(())
    }
}

/// Reads a stream's row, because the queue of deletions lacks those that are kept for their forks.
fn is_deleted(key: &[u8], row: &[u8]) -> bool {
    let stream = Streams::parse_key(key).and_then(|id| Streams::decode(&id, row));
    stream.is_ok_and(|stream| stream.deletion.is_some())
}
