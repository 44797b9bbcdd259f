//! Loads a backup, and checks it as `storage verify` checks a cell.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::txn::Changes;
use millrace_raft::error::MetaError;
use millrace_raft::group::Blocking;
use millrace_raft::offline::Draft as Rows;
use millrace_server_maintenance::verify::{VerifyError, verify_segments};
use millrace_wal::{CreateOutcome, DeadKey, Payload, ReadRange, StoreError, ZoneStore};
use tokio::sync::mpsc;

use super::archive::files::Files;
use super::archive::{Archive, ArchiveError, REQUESTS};
use super::format::{Control, Manifest, Name, ObjectRef, PartHash};
pub use millrace_server_maintenance::verify::{Broken, Checked, Progress, VerifyEvent};

/// Reads every byte of a backup. It is intact if nothing is `broken`; each problem is also reported, with the key of its
/// file. The metadata is loaded into a directory under `scratch`, or into memory.
pub async fn verify(
    archive: &Archive,
    manifest: &Manifest,
    scratch: Option<&Path>,
    report: &(dyn Fn(VerifyEvent) + Sync),
) -> Result<Checked, ArchiveError> {
    let checked = async {
        Contents::load(archive, manifest, scratch)
            .await?
            .check(report)
            .await
    }
    .await;
    if checked
        .as_ref()
        .map_or_else(ArchiveError::is_bad_file, |checked| checked.broken > 0)
    {
        archive.ensure_not_pruned(manifest.id).await?;
    }
    checked
}

/// A backup as a cell: its metadata and its objects.
pub(super) struct Contents {
    pub rows: Rows,
    pub objects: Arc<Objects>,
    blocking: Blocking,
}

/// The objects of one backup, under the keys that they have in a cell's store.
pub(super) struct Objects {
    files: Files,
    listed: BTreeMap<SegmentObjectId, ObjectRef>,
}

impl Contents {
    pub async fn load(
        archive: &Archive,
        manifest: &Manifest,
        scratch: Option<&Path>,
    ) -> Result<Self, ArchiveError> {
        if let Err(why) = manifest.version.known_up_to(archive.knows) {
            return Err(ArchiveError::TooNew {
                key: Control::Manifest(manifest.id).to_string(),
                why: why.to_string(),
            });
        }
        let files = Files::list(archive).await?;
        let listed = files.listed(manifest.object_parts.clone()).await?;
        let rows = empty_rows(scratch, "all")?;
        {
            let reads = stream::iter(manifest.row_parts.clone()).map(|hash| changes(&files, hash));
            let mut reads = reads.buffered(REQUESTS);
            while let Some(changes) = reads.try_next().await? {
                rows.commit(changes)?;
            }
        }
        let listed = listed.into_iter().map(|object| (object.id, object)).collect();
        Ok(Self {
            rows,
            objects: Arc::new(Objects { files, listed }),
            blocking: archive.blocking,
        })
    }

    pub async fn check(&self, report: &(dyn Fn(VerifyEvent) + Sync)) -> Result<Checked, ArchiveError> {
        let (out, mut events) = mpsc::channel(16);
        let checking = verify_segments(self.rows.reader(), self.objects.clone(), self.blocking, out);
        let reporting = async {
            while let Some(mut event) = events.recv().await {
                if let VerifyEvent::Broken(broken) = &mut event
                    && let Some(key) = self.objects.file_of(&broken.subject)
                {
                    broken.subject = key;
                }
                report(event);
            }
        };
        let (checked, ()) = futures::join!(checking, reporting);
        checked.map_err(|error| match error {
            VerifyError::Store(error) => error.into(),
            VerifyError::Meta(MetaError::Store(error)) => error.into(),
            VerifyError::Meta(error) => error.into(),
            VerifyError::Closed | VerifyError::Stopped => MetaError::Closed(error.to_string().into()).into(),
        })
    }
}

pub(super) fn empty_rows(scratch: Option<&Path>, name: &str) -> Result<Rows, ArchiveError> {
    Ok(match scratch {
        Some(scratch) => Rows::on_disk(&scratch.join(name))?,
        None => Rows::in_memory()?,
    })
}

async fn changes(files: &Files, hash: PartHash) -> Result<Changes, ArchiveError> {
    let part = files.part(hash).await?;
    let family = Family::ALL
        .into_iter()
        .find(|family| family.name() == part.section);
    let family =
        family.ok_or_else(|| ArchiveError::damaged(Name::Part(hash), "it holds no known kind of rows"))?;
    let rows = part.rows.into_iter();
    Ok(rows.map(|(key, value)| ((family, key), Some(value))).collect())
}

impl Objects {
    pub fn find(&self, id: SegmentObjectId) -> Result<ObjectRef, ArchiveError> {
        let found = self.listed.get(&id).copied();
        found.ok_or_else(|| ArchiveError::Missing { key: id.to_string() })
    }

    /// Reads a whole object and checks it.
    pub async fn read(&self, id: SegmentObjectId) -> Result<Bytes, ArchiveError> {
        self.files.object(self.find(id)?).await
    }

    pub fn damaged(&self, id: SegmentObjectId, why: impl ToString) -> ArchiveError {
        let key = id.to_string();
        ArchiveError::damaged(self.file_of(&key).unwrap_or(key), why)
    }

    /// The key in the target of the object with this key in a cell.
    fn file_of(&self, key: &str) -> Option<String> {
        let name = Name::Object(self.find(key.parse().ok()?).ok()?);
        let copy = self.files.copies(name).first().map(ToString::to_string);
        Some(copy.unwrap_or_else(|| format!("{name}.*")))
    }
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the objects of a backup")
    }
}

#[async_trait]
impl ZoneStore for Objects {
    async fn create(&self, _: &str, _: &Payload) -> Result<CreateOutcome, StoreError> {
        Err(only_reads())
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        let Some(object) = key.parse().ok().and_then(|id| self.find(id).ok()) else {
            return Ok(None);
        };
        self.files.get(object, range).await
    }

    async fn list(&self, _: &str, _: Option<&str>, _: usize) -> Result<Vec<String>, StoreError> {
        Err(only_reads())
    }

    async fn delete(&self, _: &DeadKey) -> Result<(), StoreError> {
        Err(only_reads())
    }
}

fn only_reads() -> StoreError {
    StoreError::Invalid("the objects of a backup can only be read by key".into())
}
