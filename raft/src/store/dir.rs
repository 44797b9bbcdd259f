//! The data directory of a member: who may use it, and what is in it.
//!
//! ```text
//! lock            held by the process that uses the directory
//! identity        whose directory it is, and which releases can use it
//! lives           incarnations that were registered from this directory
//! fenced          present once the node has learned that a forced recovery removed it
//! log/            vote and log
//! current         name of the state in use
//! state-N/        a state; any but the current one is a left-over
//! snapshots/      complete snapshots; only the newest is kept
//! incoming/       snapshots that are being received or built; emptied at the start
//! ```

use std::fs::{File, OpenOptions, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};

use millrace_metadata::error::StoreError;
use millrace_metadata::version::Version;

use crate::error::MetaError;
use crate::identity::{Fenced, Identity};
use crate::store::identity_file::IdentityFile;

pub use crate::store::identity_file::Owner;

const LOCK: &str = "lock";
const FENCED: &str = "fenced";
const CURRENT: &str = "current";
const STATE_PREFIX: &str = "state-";

/// A data directory that this process has locked. Dropping it unlocks the directory.
#[derive(Debug)]
pub struct MetaDir {
    path: PathBuf,
    identity: IdentityFile,
    _lock: File,
}

impl MetaDir {
    /// Locks a directory, which must be fresh or belong to this node.
    pub fn open(path: &Path, owner: impl Into<Owner>) -> Result<Self, MetaError> {
        finish_replacement(path)?;
        let created = millrace_wal::zone::create_dir_durably(path);
        created.map_err(|error| StoreError::io("create data directory", error))?;
        let lock = lock(path)?;
        let identity = IdentityFile::open(path, owner.into())?;
        if path.join(FENCED).exists() {
            return Err(Fenced(identity.identity().node).into());
        }
        // Left by a forced recovery that was interrupted before it replaced this directory.
        remove_if_there(&replacement(path))?;
        let dir = Self {
            path: path.to_owned(),
            identity,
            _lock: lock,
        };
        remove_if_there(&dir.incoming())?;
        for part in [dir.incoming(), dir.snapshots()] {
            std::fs::create_dir_all(&part).map_err(|error| StoreError::io("create data directory", error))?;
        }
        sync_dir(path)?;
        Ok(dir)
    }

    pub fn identity(&self) -> Identity {
        self.identity.identity()
    }

    /// The newest version of a cluster that this program knows.
    pub fn knows(&self) -> Version {
        self.identity.knows()
    }

    /// Shuts out releases that do not know this version. Call it before the state gets to that version. Durable on `Ok`.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// [`StoreError::TooNew`] if this program does not know it either.
    pub fn raise(&self, version: Version) -> Result<(), StoreError> {
        self.identity.raise(version)
    }

    /// Makes every later [`MetaDir::open`] fail. Durable on `Ok`. Blocks.
    pub fn fence(&self) -> Result<(), StoreError> {
        let why = format!("{}\n", Fenced(self.identity().node));
        write_durably(&self.path.join(FENCED), why.as_bytes())
            .map_err(|error| StoreError::io("mark the data directory as fenced", error))
    }

    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The file of [`super::incarnations`].
    pub fn incarnations(&self) -> PathBuf {
        self.path.join("lives")
    }

    pub fn snapshots(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    pub fn incoming(&self) -> PathBuf {
        self.path.join("incoming")
    }

    /// The path of the current state. Removes all other states. In a fresh directory the first state becomes current.
    pub fn current_state(&self) -> Result<PathBuf, StoreError> {
        let name = match std::fs::read_to_string(self.path.join(CURRENT)) {
            Ok(name) => name.trim().to_owned(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                // The next start would delete it.
                if let Some(state) = self.states()?.iter().find(|name| state_number(name) > Some(1)) {
                    let why = format!(
                        "the file {CURRENT} is missing beside {state}; restore the whole data directory"
                    );
                    return Err(StoreError::corrupt("state pointer", format_args!("{why}")));
                }
                let first = self.state_path(1);
                self.make_current(&first)?;
                return Ok(first);
            }
            Err(error) => return Err(StoreError::io("read state pointer", error)),
        };
        if state_number(&name).is_none() {
            return Err(StoreError::corrupt("state pointer", format_args!("{name:?}")));
        }
        for other in self.states()? {
            if other != name {
                remove_if_there(&self.path.join(other))?;
            }
        }
        Ok(self.path.join(name))
    }

    /// A path for a state that does not exist yet.
    pub fn next_state(&self) -> Result<PathBuf, StoreError> {
        let highest = self.states()?.iter().filter_map(|name| state_number(name)).max();
        Ok(self.state_path(highest.unwrap_or(0) + 1))
    }

    /// Makes a state the one in use, durably.
    pub fn make_current(&self, state: &Path) -> Result<(), StoreError> {
        let name = state.file_name().unwrap_or_default().to_string_lossy();
        write_durably(&self.path.join(CURRENT), format!("{name}\n").as_bytes())
            .map_err(|error| StoreError::io("write state pointer", error))
    }

    fn state_path(&self, number: u64) -> PathBuf {
        self.path.join(format!("{STATE_PREFIX}{number}"))
    }

    fn states(&self) -> Result<Vec<String>, StoreError> {
        let names = names_in(&self.path)?;
        Ok(names
            .into_iter()
            .filter(|name| state_number(name).is_some())
            .collect())
    }
}

/// The path with `suffix` added to its last component.
pub fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

/// Where a forced recovery puts the complete directory that replaces this one.
pub fn replacement(path: &Path) -> PathBuf {
    beside(path, ".recovered")
}

/// Moves the replacement into place if the original has already been moved aside.
pub fn finish_replacement(path: &Path) -> Result<(), StoreError> {
    let ready = replacement(path);
    if path.exists() || !ready.exists() {
        return Ok(());
    }
    std::fs::rename(ready, path)
        .map_err(|error| StoreError::io("move the recovered metadata into place", error))?;
    sync_parent(path)
}

fn state_number(name: &str) -> Option<u64> {
    name.strip_prefix(STATE_PREFIX)?.parse().ok()
}

fn lock(path: &Path) -> Result<File, MetaError> {
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.join(LOCK))
        .map_err(|error| StoreError::io("open lock file", error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            let message = format!(
                "another process is using the data directory {}: stop it first, or use another directory",
                path.display()
            );
            Err(MetaError::Unusable(message.into()))
        }
        Err(TryLockError::Error(error)) => Err(StoreError::io("lock data directory", error).into()),
    }
}

/// Replaces a small file. Afterwards, and after any crash, it holds either the old or the new bytes.
pub fn write_durably(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let part = path.with_extension("part");
    let mut file = File::create(&part)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&part, path)?;
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

/// Makes names in a directory durable.
pub fn sync_dir(path: &Path) -> Result<(), StoreError> {
    File::open(path)
        .and_then(|dir| dir.sync_all())
        .map_err(|error| StoreError::io("sync directory", error))
}

/// Makes the name of a file or directory durable.
pub fn sync_parent(path: &Path) -> Result<(), StoreError> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_dir(parent.unwrap_or(Path::new(".")))
}

/// macOS's Finder puts this file into any directory that it shows.
pub const FINDER_FILE: &str = ".DS_Store";

/// Names in a directory, in order, without [`FINDER_FILE`].
pub fn names_in(path: &Path) -> Result<Vec<String>, StoreError> {
    let read = || -> std::io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != FINDER_FILE);
        names.sort();
        Ok(names)
    };
    read().map_err(|error| StoreError::io("list directory", error))
}

pub fn remove_if_there(path: &Path) -> Result<(), StoreError> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StoreError::io("remove directory", error))
        }
        _ => Ok(()),
    }
}
