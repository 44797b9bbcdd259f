//! The data directory of a node, used by one process at a time.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// Not a valid key, because the data directory may also be the store.
pub(crate) const RESTORING: &str = ".restoring";
/// How the names of temporary directories begin, which `backup verify` and `restore` may keep here.
pub const SCRATCH_PREFIX: &str = ".millrace-backup-metadata-";

/// A locked data directory. It is unlocked when this is dropped or the process ends.
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("cannot use data directory {path}: {cause}")]
    Unusable { path: PathBuf, cause: io::Error },
    #[error("data directory {path} is in use by another process: stop it first, or use another directory")]
    InUse { path: PathBuf },
    #[error(
        "data directory {path} holds an unfinished restore: run `millrace restore` again, or empty the directory and the store"
    )]
    Restoring { path: PathBuf },
}

impl DataDir {
    /// Creates the directory if it is missing, and locks it.
    pub fn lock(path: &Path) -> Result<Self, DataDirError> {
        let unusable = |cause| DataDirError::Unusable {
            path: path.to_owned(),
            cause,
        };
        create_private(path).map_err(unusable)?;
        let lock = File::create(path.join("lock")).map_err(unusable)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self {
                path: path.to_owned(),
                _lock: lock,
            }),
            Err(TryLockError::WouldBlock) => Err(DataDirError::InUse {
                path: path.to_owned(),
            }),
            Err(TryLockError::Error(cause)) => Err(unusable(cause)),
        }
    }

    /// The file that keeps a node from starting while a restore is unfinished.
    pub fn restoring(&self) -> PathBuf {
        self.path.join(RESTORING)
    }

    /// This directory, unless a restore into it is unfinished.
    pub fn unless_restoring(self) -> Result<Self, DataDirError> {
        if self.restoring().exists() {
            return Err(DataDirError::Restoring { path: self.path });
        }
        Ok(self)
    }

    /// The directory of the metadata.
    pub fn metadata(&self) -> PathBuf {
        metadata_in(&self.path)
    }

    /// The directory of a disposable copy of metadata that is kept in the store.
    pub fn metadata_cache(&self) -> PathBuf {
        self.path.join("meta-cache")
    }

    /// The directory of this node's replica store, if its disk is one.
    pub fn zone(&self) -> PathBuf {
        zone_in(&self.path)
    }

    /// The file in which a node that is alone notes what happened to its clock.
    pub fn clock(&self) -> PathBuf {
        self.path.join("clock")
    }

    /// The file that exists while a node runs, with the times of its recent crashes.
    pub fn crashes(&self) -> PathBuf {
        self.path.join("crashes")
    }

    /// The file with the first access token, unless the operator has another one.
    pub fn root_token(&self) -> PathBuf {
        self.path.join("root-token")
    }

    /// The file with the hash of the operator's root token at the last start.
    pub fn root_token_hash(&self) -> PathBuf {
        self.path.join("root-token-hash")
    }

    /// The socket for operator commands, at which the API asks for no token.
    pub fn socket(&self) -> PathBuf {
        socket_in(&self.path)
    }

    /// An empty directory for the metadata of a store in memory, which is new at every start.
    pub fn metadata_in_memory(&self) -> Result<PathBuf, DataDirError> {
        self.emptied("meta-in-memory")
    }

    /// An empty directory for the metadata of a frontend or worker, which is another one at every start.
    pub fn metadata_of_a_frontend(&self) -> Result<PathBuf, DataDirError> {
        self.emptied("meta-of-frontend")
    }

    fn emptied(&self, name: &str) -> Result<PathBuf, DataDirError> {
        let path = self.path.join(name);
        match std::fs::remove_dir_all(&path) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                Err(DataDirError::Unusable { path, cause })
            }
            _ => Ok(path),
        }
    }
}

/// Creates a directory and its missing parents for their owner alone. Existing ones keep their mode.
pub fn create_private(path: &Path) -> io::Result<()> {
    millrace_wal::zone::create_dir_durably(path)
}

/// The metadata of the node that uses this data directory.
pub fn metadata_in(data_dir: &Path) -> PathBuf {
    data_dir.join("meta")
}

/// The replica store of the node that uses this data directory.
pub fn zone_in(data_dir: &Path) -> PathBuf {
    data_dir.join("zone")
}

/// The socket of the node that uses this data directory.
pub fn socket_in(data_dir: &Path) -> PathBuf {
    data_dir.join("api.sock")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_in_use_is_refused_and_free_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let held = DataDir::lock(dir.path()).unwrap();
        assert!(matches!(
            DataDir::lock(dir.path()),
            Err(DataDirError::InUse { .. })
        ));
        drop(held);
        DataDir::lock(dir.path()).unwrap();
    }

    #[test]
    fn metadata_of_a_store_in_memory_is_gone_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::lock(dir.path()).unwrap();
        std::fs::create_dir(data_dir.metadata_in_memory().unwrap()).unwrap();
        assert!(!data_dir.metadata_in_memory().unwrap().exists());
    }
}
