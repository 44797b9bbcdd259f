//! A file that holds a little space for the time when something else has filled the volume.
//!
//! Nothing can be deleted without writing first: a claim, metadata, a tombstone in the log. So the file shrinks when the
//! volume is completely full. It does so in steps, because whatever filled the volume may take the first one too.
//!
//! ZFS reserves no space in advance, so there the file gives nothing back.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

/// Not a valid key, so a store in the same directory never lists it.
pub const BALLAST_FILE: &str = ".ballast";
pub(super) const BALLAST_BYTES: u64 = 8 << 20;
/// The file shrinks when less than this is free.
pub(super) const RELEASE_BELOW: u64 = 1 << 20;
const STEP_BYTES: u64 = 2 << 20;

/// Gives one step back to the volume. Blocks.
pub(super) fn release(directory: &Path) -> io::Result<()> {
    let path = directory.join(BALLAST_FILE);
    let file = OpenOptions::new().write(true).open(&path)?;
    let len = file.metadata()?.len();
    if len > 0 {
        let left = len.saturating_sub(STEP_BYTES);
        file.set_len(left)?;
        // Some file systems reuse the blocks only after this.
        file.sync_all()?;
        tracing::warn!(path = %path.display(), left_bytes = left,
            "disk full: released part of the ballast file so that deletions can run");
    }
    Ok(())
}

/// Brings the file to its full size. Blocks.
pub(super) fn restore(directory: &Path) -> io::Result<()> {
    let path = directory.join(BALLAST_FILE);
    if path.metadata().is_ok_and(|file| file.len() >= BALLAST_BYTES) {
        return Ok(());
    }
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    Ok(fallocate(&file, FallocateFlags::empty(), 0, BALLAST_BYTES)?)
}
