//! The calls that differ between Linux and macOS. With the feature `portable`, Linux takes macOS's paths.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const IS_NATIVE: bool = !cfg!(feature = "portable");

/// The time since the machine's start, including its sleep.
pub(crate) fn since_boot() -> Duration {
    // On macOS, this clock goes on during sleep.
    let clock = ClockId::Monotonic;
    #[cfg(target_os = "linux")]
    let clock = if IS_NATIVE { ClockId::Boottime } else { clock };
    let at = clock_gettime(clock);
    Duration::new(at.tv_sec.unsigned_abs(), at.tv_nsec.unsigned_abs() as u32)
}

/// Keeps a short path valid.
pub type Shortcut = Box<dyn Send + Sync>;

/// A path to the directory that leaves room for a name in a socket's address.
pub(crate) fn short_path(dir: &Path) -> io::Result<(PathBuf, Shortcut)> {
    #[cfg(target_os = "linux")]
    if IS_NATIVE {
        let dir = std::fs::File::open(dir)?;
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&dir));
        return Ok((path.into(), Box::new(dir)));
    }
    // Not in TMPDIR, which may be long itself. No other user can replace an entry of /tmp.
    let dir = dir.canonicalize()?;
    let link = tempfile::Builder::new()
        .prefix("millrace-")
        .make_in("/tmp", |link| std::os::unix::fs::symlink(&dir, link))?;
    Ok((link.path().to_owned(), Box::new(link)))
}
