//! Gets what can still be read out of a directory store's damaged or missing log.
//!
//! Nothing in the log is changed. Its objects become plain files of the store, which take precedence over the log, and then
//! the log is renamed. Until that last step a node refuses the store as before, and every step may be repeated.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use url::Url;

use super::local::explain;
use super::logged::{LOG_DIR, Locked, SIGN, in_use, lock};
use super::{
    Blocking, CreateOutcome, DiskStore, Leftover, LocalStore, Payload, ReadRange, StoreError, ZoneStore,
};
use crate::{DeadKey, Proof};

/// A log that was set aside has this name, and a number.
const ASIDE_DIR: &str = "wal+damaged";

/// A directory store with its log as far as that can be read. Objects in the log are returned unchecked, because they have
/// checksums of their own. Creates and deletes go to the files only.
#[derive(Debug)]
pub struct Salvage {
    root: PathBuf,
    files: LocalStore,
    log: Option<DiskStore>,
    faults: Vec<String>,
    _lock: Option<File>,
}

impl Salvage {
    /// Locks the store and checks every object in its log. `None` if the URL names no directory with a log, or with the
    /// sign of one. Blocks.
    pub async fn open(url: &str) -> Result<Option<Self>, StoreError> {
        let url = Url::parse(url).ok().filter(|url| url.scheme() == "file");
        let Some(root) = url.and_then(|url| url.to_file_path().ok()) else {
            return Ok(None);
        };
        let (dir, has_sign) = (root.join(LOG_DIR), root.join(SIGN).exists());
        if !dir.is_dir() && !has_sign {
            return Ok(None);
        }
        let lock = match lock(&root, true)? {
            Locked::Yes(lock) => Some(lock),
            Locked::ByOthers => return Err(in_use(&root)),
            Locked::Not => None,
        };
        let (mut log, mut faults) = (None, Vec::new());
        if dir.is_dir() && !DiskStore::is_blank(&dir)? {
            let (store, found) = DiskStore::salvage(&dir, Blocking::Inline)?;
            faults = found;
            for key in store.list("", None, usize::MAX).await? {
                match store.get(&key, ReadRange::Full).await {
                    Err(StoreError::Corrupt(why)) => faults.push(why),
                    read => drop(read?),
                }
            }
            log = Some(store);
        } else if has_sign {
            faults.push(format!("the directory {LOG_DIR} is missing or empty"));
        }
        Ok(Some(Self {
            files: LocalStore::open(&root, Blocking::Inline)?,
            root,
            log,
            faults,
            _lock: lock,
        }))
    }

    /// What is wrong with the log.
    pub fn faults(&self) -> &[String] {
        &self.faults
    }

    /// Makes files of the log's objects, and takes the log out of use. Returns where it is now, if there was one.
    pub async fn set_log_aside(&self) -> Result<Option<PathBuf>, StoreError> {
        if let Some(log) = &self.log {
            for key in log.list("", None, usize::MAX).await? {
                match self.get(&key, ReadRange::Full).await {
                    Ok(Some(bytes)) => drop(self.files.create(&key, &bytes.into()).await?),
                    // It is among the faults.
                    Ok(None) | Err(StoreError::Corrupt(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let io = |error| explain(&self.root.display(), error);
        let aside = rename_log(&self.root).map_err(io)?;
        self.files.delete(&DeadKey::new(SIGN, Proof::Temporary)?).await?;
        File::open(&self.root)
            .and_then(|root| root.sync_all())
            .map_err(io)?;
        Ok(aside)
    }
}

/// The logs that repairs have set aside in a store's directory.
pub(super) fn logs_set_aside(root: &Path) -> std::io::Result<Vec<Leftover>> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(ASIDE_DIR) {
            let path = entry.path();
            logs.push(Leftover::Found(format!(
                "{}, which a repair set aside; delete it",
                path.display()
            )));
        }
    }
    Ok(logs)
}

fn rename_log(root: &Path) -> std::io::Result<Option<PathBuf>> {
    let dir = root.join(LOG_DIR);
    if !dir.is_dir() {
        return Ok(None);
    }
    let mut names = (1u64..).map(|number| root.join(format!("{ASIDE_DIR}-{number}")));
    let aside = names
        .find(|name| !name.exists())
        .expect("not all names are taken");
    fs::rename(dir, &aside)?;
    File::open(root)?.sync_all()?;
    Ok(Some(aside))
}

#[async_trait]
impl ZoneStore for Salvage {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        self.files.create(key, payload).await
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        match (self.files.get(key, range.clone()).await?, &self.log) {
            (None, Some(log)) => log.get(key, ReadRange::Range(range.within(u64::MAX))).await,
            (found, _) => Ok(found),
        }
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let mut keys = self.files.list(prefix, after, limit).await?;
        if let Some(log) = &self.log {
            keys.extend(log.list(prefix, after, limit).await?);
            keys.sort_unstable();
            keys.dedup();
            keys.truncate(limit);
        }
        Ok(keys)
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        self.files.delete(key).await
    }
}
