//! A state that is rebuilt at every start, in memory or in a directory of its own.
//!
//! ```text
//! cache.lock    held by the process that uses the directory
//! cache.db/     the database; deleted unread at the start, and again at the end
//! ```

use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use crate::error::MetaError;
use crate::store::dir::{names_in, remove_if_there};
use crate::store::state::StateDb;

const LOCK: &str = "cache.lock";
const DATABASE: &str = "cache.db";

/// An empty state in `dir`, or in memory. A directory with any other content is refused and left unchanged. Blocks.
pub fn open(dir: Option<&Path>) -> Result<StateDb, MetaError> {
    let Some(dir) = dir else {
        return Ok(StateDb::in_memory()?);
    };
    let unusable = |why: &dyn std::fmt::Display| {
        MetaError::Unusable(format!("cannot use {} as the metadata cache: {why}", dir.display()).into())
    };
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| unusable(&error))?;
    let names = names_in(dir)?;
    if let Some(name) = names
        .iter()
        .find(|name| ![LOCK, DATABASE].contains(&name.as_str()))
    {
        return Err(unusable(&format_args!(
            "it contains {name:?}; use an empty directory"
        )));
    }
    let lock = File::create(dir.join(LOCK)).map_err(|error| unusable(&error))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(unusable(
                &"another process is using it; stop it, or use another directory",
            ));
        }
        Err(TryLockError::Error(error)) => return Err(unusable(&error)),
    }
    let path = dir.join(DATABASE);
    remove_if_there(&path)?;
    Ok(StateDb::disposable(&path, lock)?)
}
