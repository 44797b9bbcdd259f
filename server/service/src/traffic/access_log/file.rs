//! The file of the access log. It may be renamed, removed or truncated at any time.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const STDOUT: &str = "-";

pub(super) struct LogFile {
    /// `None` for standard output.
    path: Option<PathBuf>,
    file: File,
    /// The last write ended within a line.
    is_torn: bool,
    /// Each failure is logged once, until it has passed.
    reopen_fails: bool,
    write_fails: bool,
}

/// Refuses a path that cannot become the log, without creating anything. The node creates `data_dir` itself.
///
/// # Errors
///
/// What is wrong, for people.
pub fn check(path: &Path, data_dir: Option<&Path>) -> Result<(), String> {
    if path == Path::new(STDOUT) {
        return Ok(());
    }
    if path.is_dir() {
        return Err(format!(
            "{path:?} is a directory; name a file, or - for standard output"
        ));
    }
    match path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        Some(dir) if !dir.is_dir() && Some(dir) != data_dir => {
            Err(format!("the directory {dir:?} does not exist; create it first"))
        }
        _ => Ok(()),
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path)
}

impl LogFile {
    pub fn open(path: &Path) -> Result<Self, String> {
        let is_stdout = path == Path::new(STDOUT);
        let file = if is_stdout {
            io::stdout().as_fd().try_clone_to_owned().map(File::from)
        } else {
            append_to(path)
        };
        let file = file.map_err(|error| {
            format!("failed to open {path:?}: {error}; name a writable file, or - for standard output")
        })?;
        Ok(Self {
            path: (!is_stdout).then(|| path.to_owned()),
            file,
            is_torn: false,
            reopen_fails: false,
            write_fails: false,
        })
    }

    /// Opens the path again if it no longer leads to the open file. If that fails, lines go to the old file.
    pub fn follow_rotation(&mut self) {
        let Some(path) = &self.path else { return };
        let id = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|it| (it.dev(), it.ino()));
        if id(fs::metadata(path)) == id(self.file.metadata()) {
            return;
        }
        match append_to(path) {
            Ok(file) => (self.file, self.is_torn, self.reopen_fails) = (file, false, false),
            Err(error) if !self.reopen_fails => {
                self.reopen_fails = true;
                tracing::warn!(?path, %error, "failed to reopen the access log; writing to the previous file");
            }
            Err(_) => {}
        }
    }

    /// Writes whole lines, and returns how many of them were lost.
    pub fn write(&mut self, lines: &str) -> u64 {
        let mut rest = lines.as_bytes();
        match self.write_all(&mut rest) {
            Ok(()) => self.write_fails = false,
            Err(error) if !self.write_fails => {
                self.write_fails = true;
                tracing::warn!(%error, "failed to write the access log; dropping lines until it works again");
            }
            Err(_) => {}
        }
        rest.iter().filter(|byte| **byte == b'\n').count() as u64
    }

    fn write_all(&mut self, rest: &mut &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.file.write_all(b"\n")?;
            self.is_torn = false;
        }
        while !rest.is_empty() {
            match self.file.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.is_torn = rest[written - 1] != b'\n';
                    *rest = &rest[written..];
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Standard output can be a non-blocking pipe.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    std::thread::sleep(Duration::from_millis(10));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_follow_a_file_that_is_renamed_removed_or_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let (path, rotated) = (dir.path().join("access.log"), dir.path().join("access.log.1"));
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        fs::write(&path, "earlier\n").unwrap();
        let mut file = LogFile::open(&path).unwrap();
        let mut write = |line| {
            file.follow_rotation();
            assert_eq!(file.write(line), 0);
        };
        write("one\n");
        fs::rename(&path, &rotated).unwrap();
        write("two\n");
        assert_eq!([read(&rotated), read(&path)], ["earlier\none\n", "two\n"]);
        fs::write(&path, "").unwrap();
        write("three\n");
        assert_eq!(read(&path), "three\n");
        fs::remove_file(&path).unwrap();
        write("four\n");
        assert_eq!(read(&path), "four\n");
    }

    #[test]
    fn lines_that_cannot_be_written_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let mut file = LogFile::open(&path).unwrap();
        file.file = File::open(&path).unwrap();
        assert_eq!(file.write("one\ntwo\n"), 2);
    }

    #[test]
    fn a_path_that_cannot_be_a_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let absent = dir.path().join("absent");
        let inside = absent.join("access.log");
        for path in [dir.path(), inside.as_path()] {
            assert!(check(path, None).is_err());
            assert!(LogFile::open(path).is_err());
        }
        assert_eq!(check(&inside, Some(&absent)), Ok(()));
        for path in ["-", "access.log"] {
            assert_eq!(check(Path::new(path), None), Ok(()));
        }
    }
}
