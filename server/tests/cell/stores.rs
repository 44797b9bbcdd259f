//! Environments whose stores a test can inspect or make fail.

use std::path::Path;
use std::sync::Arc;

use millrace_server_base::env::{Env, Stores};
use millrace_wal::fault::{FaultStore, Faults};
use millrace_wal::{StoreError, ZoneStore};

use super::env;

/// Opens the system's stores with these faults.
pub struct Stored(pub Faults);

impl Stores for Stored {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let store = env().stores.open(url)?;
        Ok(Arc::new(FaultStore::new(store, self.0.clone())))
    }
}

/// Returns one store, whatever the URL.
pub struct OneStore(pub Arc<dyn ZoneStore>);

impl Stores for OneStore {
    fn open(&self, _url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        Ok(self.0.clone())
    }
}

/// A standalone node writes each chunk to a file instead of a log, so that a test can see and damage it.
pub fn with_files() -> Env {
    struct Files;
    impl Stores for Files {
        fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
            env().stores.open(url)
        }
    }
    Env {
        stores: Arc::new(Files),
        ..env()
    }
}

/// As [`with_files`], and every store has these faults.
pub fn with_faults(faults: &Faults) -> Env {
    Env {
        stores: Arc::new(Stored(faults.clone())),
        ..env()
    }
}

/// Every URL opens this store, with these faults.
pub fn with_store(store: Arc<dyn ZoneStore>, faults: &Faults) -> Env {
    Env {
        stores: Arc::new(OneStore(Arc::new(FaultStore::new(store, faults.clone())))),
        ..env()
    }
}

/// Copies the files below a directory, and skips sockets.
pub fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (kind, target) = (entry.file_type()?, to.join(entry.file_name()));
        if kind.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
