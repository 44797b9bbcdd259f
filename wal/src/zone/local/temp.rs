//! Temporary files, which have no key yet.
//!
//! Several processes may share the directory, on several machines where the file system is shared. So names are random,
//! and only a file that nobody has written for long was left by a process that is gone.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, fstat, linkat, mkdirat, openat, statat, unlinkat};
use rustix::io::Errno;

use crate::zone::platform::create_nameless;

/// No key begins with a dot, so this directory is in nobody's way.
const TEMP_DIR: &str = ".tmp";
/// Longer than anybody takes from the last write of an object to its link.
const LEFT_AFTER_SECS: i64 = 24 * 3600;
/// A file that was not written for so long is probably abandoned.
const IDLE_AFTER_SECS: i64 = 30;

const MODE: Mode = Mode::from_raw_mode(0o644);

/// Creates temporary files: without a name if the file system can do that, and otherwise in a directory of their own.
#[derive(Debug)]
pub(super) struct TempFiles {
    dir: File,
    nameless: bool,
}

/// A file that disappears with this value unless it was linked. Its temporary name disappears in any case.
#[derive(Debug)]
pub(super) struct TempFile<'a> {
    file: File,
    /// `None` for a file without a name.
    name: Option<(&'a File, String)>,
}

impl TempFiles {
    /// Removes what was left long ago, and finds out what the file system can do.
    pub(super) fn open(root: &File) -> rustix::io::Result<Self> {
        match mkdirat(root, TEMP_DIR, Mode::from_raw_mode(0o700)) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error),
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let dir = openat(root, TEMP_DIR, flags, Mode::empty())?.into();
        let mut files = Self { dir, nameless: true };
        files.remove_left()?;
        files.nameless = files.can_link_nameless();
        Ok(files)
    }

    /// Returns the relative path of a file that is idle, but too young to be removed.
    pub(super) fn remove_left(&self) -> rustix::io::Result<Option<String>> {
        // Made to see the time by the clock that the others have theirs from: that of the file system.
        let Ok(new) = self.create_named() else {
            // A full disk, for example. They go another time.
            return Ok(None);
        };
        let (now, mut idle) = (fstat(&new.file)?.st_mtime, None);
        for entry in Dir::read_from(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let removed = statat(&self.dir, name, AtFlags::SYMLINK_NOFOLLOW).and_then(|found| {
                let age = now.saturating_sub(found.st_mtime);
                if age > LEFT_AFTER_SECS {
                    unlinkat(&self.dir, name, AtFlags::empty())?;
                } else if age > IDLE_AFTER_SECS && found.st_size > 0 {
                    idle = Some(format!("{TEMP_DIR}/{}", name.to_string_lossy()));
                }
                Ok(())
            });
            match removed {
                Ok(()) | Err(Errno::NOENT) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(idle)
    }

    #[cfg(test)]
    pub(super) fn with_names(root: &File) -> rustix::io::Result<Self> {
        Ok(Self {
            nameless: false,
            ..Self::open(root)?
        })
    }

    fn can_link_nameless(&self) -> bool {
        let name = random_name();
        let linked = self
            .create(&self.dir)
            .is_ok_and(|mut temp| temp.link(&self.dir, &name).is_ok());
        if linked {
            let _ = unlinkat(&self.dir, &name, AtFlags::empty());
        }
        linked
    }

    /// Creates a file that is to be linked into `dir`.
    pub(super) fn create(&self, dir: &File) -> std::io::Result<TempFile<'_>> {
        if !self.nameless {
            return Ok(self.create_named()?);
        }
        Ok(TempFile {
            file: create_nameless(dir, MODE)?,
            name: None,
        })
    }

    fn create_named(&self) -> rustix::io::Result<TempFile<'_>> {
        let name = random_name();
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let file = openat(&self.dir, &name, flags, MODE)?;
        Ok(TempFile {
            file: file.into(),
            name: Some((&self.dir, name)),
        })
    }
}

#[allow(clippy::disallowed_methods)] // No decision depends on it.
fn random_name() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl TempFile<'_> {
    pub(super) fn file(&mut self) -> &File {
        &self.file
    }

    /// Gives the file a name in `dir`; `EXIST` if it is taken.
    pub(super) fn link(&mut self, dir: &File, name: &str) -> rustix::io::Result<()> {
        match &self.name {
            Some((temp_dir, temp)) => linkat(temp_dir.as_fd(), temp, dir, name, AtFlags::empty()),
            None => {
                // By its descriptor alone it takes a privilege; by way of /proc it does not.
                let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
                linkat(CWD, path, dir, name, AtFlags::SYMLINK_FOLLOW)
            }
        }
    }
}

impl Drop for TempFile<'_> {
    fn drop(&mut self) {
        if let Some((dir, name)) = &self.name {
            let _ = unlinkat(dir, name, AtFlags::empty());
        }
    }
}
