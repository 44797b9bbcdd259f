//! Snapshots: a checkpoint of the state, as a directory of files.
//!
//! ```text
//!  build      state ─► incoming/built-N     ─┐
//!  receive    manifest, piece, piece, …      ├─► sync, write the manifest ─► snapshots/NAME
//!               ─► incoming/received-N      ─┘
//!  install    snapshots/NAME ─► state-N+1 (table files as links) ─► current
//! ```
//!
//! A snapshot is complete when its manifest stands beside its files. It travels as the manifest, followed by pieces of
//! at most [`PIECE_BYTES_MAX`], in order, each with a checksum. (This manifest has nothing to do with those of
//! streams.)

mod manifest;
mod transfer;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use millrace_metadata::codec::DecodeError;
use millrace_metadata::error::StoreError;
use millrace_metadata::record::{Applied, LogPosition};
use millrace_metadata::state::table::ReadTable;
use millrace_metadata::version::Version;

use self::manifest::{MANIFEST, Manifest, encode, list_files, read_manifest, sealed};
use crate::codec::log::{position_of, stored_membership};
use crate::store::dir::{names_in, remove_if_there, sync_dir, write_durably};
use crate::store::state::StateDb;
use crate::types::SnapshotMeta;

pub use self::transfer::{PIECE_BYTES_MAX, Pieces, Receiver};

/// A complete snapshot. Its files are deleted with its last handle, unless it is the one that the node keeps.
#[derive(Debug)]
pub struct Snapshot {
    path: PathBuf,
    manifest: Manifest,
    /// Whether the files stay on disk when this is dropped.
    kept: AtomicBool,
}

impl Snapshot {
    /// Index of the last entry that it contains.
    pub fn index(&self) -> u64 {
        self.manifest.applied.last.map_or(0, |last| last.index)
    }

    /// That of the cluster, in its state.
    pub fn version(&self) -> Version {
        self.manifest.version
    }

    /// The encoded manifest, with which a transfer begins.
    pub fn manifest(&self) -> Vec<u8> {
        encode(&self.manifest)
    }

    /// The files in pieces. Blocks; reads one piece at a time.
    pub fn pieces(self: &Arc<Self>) -> Pieces {
        Pieces::new(self.clone())
    }

    pub(crate) fn meta(&self) -> Result<SnapshotMeta, DecodeError> {
        meta_of(&self.manifest.applied)
    }

    pub(crate) fn last(&self) -> Option<LogPosition> {
        self.manifest.applied.last
    }

    /// Sets whether the files outlive the last handle.
    pub(crate) fn keep(&self, kept: bool) {
        self.kept.store(kept, Ordering::Release);
    }

    /// Syncs the files in `part`, writes the manifest, and moves the directory to its place. Nothing is left of it after
    /// an error: the disk may be full.
    fn complete(part: &Path, manifest: Manifest, snapshots: &Path) -> Result<Arc<Self>, StoreError> {
        let completed = Self::move_into(snapshots, part, manifest);
        if completed.is_err()
            && let Err(error) = remove_if_there(part)
        {
            tracing::warn!(path = %part.display(), %error, "failed to remove an incomplete snapshot");
        }
        completed
    }

    fn move_into(snapshots: &Path, part: &Path, manifest: Manifest) -> Result<Arc<Self>, StoreError> {
        for file in &manifest.files {
            sync_file(&part.join(&file.name))?;
        }
        let written = write_durably(&part.join(MANIFEST), &sealed(&encode(&manifest)));
        written.map_err(|error| StoreError::io("write snapshot manifest", error))?;
        let path = place(part, snapshots, &name_of(&manifest.applied))?;
        sync_dir(snapshots)?;
        Ok(Arc::new(Self {
            path,
            manifest,
            kept: AtomicBool::new(false),
        }))
    }

    /// The newest complete snapshot. Removes all others.
    pub(crate) fn newest(snapshots: &Path, knows: Version) -> Result<Option<Arc<Self>>, StoreError> {
        let mut newest: Option<Self> = None;
        for name in names_in(snapshots)? {
            let path = snapshots.join(name);
            let Some(manifest) = read_manifest(&path, knows)? else {
                remove_if_there(&path)?;
                continue;
            };
            let found = Self {
                path,
                manifest,
                kept: AtomicBool::new(true),
            };
            match &newest {
                Some(other) if other.last() >= found.last() => remove_if_there(&found.path)?,
                _ => {
                    if let Some(older) = newest.replace(found) {
                        remove_if_there(&older.path)?;
                    }
                }
            }
        }
        Ok(newest.map(Arc::new))
    }

    /// Copies the snapshot to a directory of its own, durably, and checks it against its manifest. Table files never
    /// change and become links. Blocks.
    pub(crate) fn unpack(&self, to: &Path) -> Result<(), StoreError> {
        let unpack = || -> std::io::Result<()> {
            std::fs::create_dir_all(to)?;
            for file in &self.manifest.files {
                let (from, to) = (self.path.join(&file.name), to.join(&file.name));
                let linked = file.name.ends_with(".sst") && std::fs::hard_link(&from, &to).is_ok();
                if !linked {
                    std::fs::copy(&from, &to)?;
                    File::open(&to)?.sync_all()?;
                }
            }
            File::open(to)?.sync_all()
        };
        unpack().map_err(|error| StoreError::io("unpack snapshot", error))?;
        let (version, applied) = look_into(to)?;
        if version == self.manifest.version && applied == self.manifest.applied {
            Ok(())
        } else {
            Err(StoreError::corrupt(
                "snapshot",
                "its contents do not match its manifest",
            ))
        }
    }
}

/// The state at one moment, of which a snapshot can be made.
pub(crate) struct View {
    state: Arc<StateDb>,
    version: Version,
    applied: Applied,
    /// Its files. They are deleted with this, unless they have become a snapshot's.
    part: PathBuf,
}

impl View {
    /// Takes the state as it is now. `part` must not exist. Blocks, for as long as it takes to write what the state has in
    /// memory alone. No entry may be applied meanwhile.
    pub(crate) fn take(state: Arc<StateDb>, part: PathBuf) -> Result<Self, StoreError> {
        let view = Self {
            version: state.version()?,
            applied: state.applied()?,
            state,
            part,
        };
        view.state.checkpoint(&view.part)?;
        Ok(view)
    }

    /// Makes a complete and durable snapshot in `snapshots`. Blocks.
    pub(crate) fn complete(&self, snapshots: &Path) -> Result<Arc<Snapshot>, StoreError> {
        // Entries that a snapshot has may go from the log.
        self.state.sync()?;
        let manifest = Manifest {
            version: self.version,
            applied: self.applied.clone(),
            files: list_files(&self.part)?,
        };
        Snapshot::complete(&self.part, manifest, snapshots)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        if let Err(error) = remove_if_there(&self.part) {
            // It is removed at the next start.
            tracing::warn!(path = %self.part.display(), %error, "failed to remove a state checkpoint");
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if !self.kept.load(Ordering::Acquire)
            && let Err(error) = remove_if_there(&self.path)
        {
            // It is removed at the next start.
            tracing::warn!(path = %self.path.display(), %error, "failed to remove a snapshot");
        }
    }
}

/// The version and the place in the log of the state in a snapshot's files.
fn look_into(files: &Path) -> Result<(Version, Applied), StoreError> {
    let state = StateDb::open_read_only(files)?;
    Ok((state.version()?, state.applied()?))
}

pub(crate) fn meta_of(applied: &Applied) -> Result<SnapshotMeta, DecodeError> {
    Ok(SnapshotMeta {
        last_log_id: applied.last.map(crate::codec::log::log_id_at),
        last_membership: stored_membership(applied.membership_at, &applied.membership)?,
    })
}

/// Whether `meta` describes this snapshot.
pub(crate) fn is_described_by(snapshot: &Snapshot, meta: &SnapshotMeta) -> bool {
    snapshot.last() == meta.last_log_id.as_ref().map(position_of)
}

/// Moves a directory to a name of its own: several snapshots may have the same index.
fn place(part: &Path, snapshots: &Path, name: &str) -> Result<PathBuf, StoreError> {
    use std::io::ErrorKind;
    let mut number = 0u64;
    loop {
        let path = snapshots.join(format!("{name}-{number}"));
        match std::fs::rename(part, &path) {
            Ok(()) => return Ok(path),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists
                ) =>
            {
                number += 1;
            }
            Err(error) => return Err(StoreError::io("move snapshot into place", error)),
        }
    }
}

fn name_of(applied: &Applied) -> String {
    let last = applied.last.unwrap_or_default();
    format!("{:020}-{}-{}", last.index, last.term, last.node)
}

fn sync_file(path: &Path) -> Result<(), StoreError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|error| StoreError::io("sync snapshot", error))
}

#[cfg(test)]
mod tests {
    use millrace_metadata::version::VERSION_MAX;

    use super::*;

    #[test]
    fn a_file_of_the_finder_is_not_taken_for_a_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(".DS_Store"), "").unwrap();
        assert!(Snapshot::newest(dir.path(), VERSION_MAX).unwrap().is_none());
    }
}
