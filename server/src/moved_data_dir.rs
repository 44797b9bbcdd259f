//! Ends the process if its data directory is moved, replaced or removed.
//!
//! RocksDB and the log create their files by path. They would write them into whatever is at that path now, even during
//! a graceful stop. After a removal, appends would go into files that nobody can open again.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use millrace_server::output;

const INTERVAL: Duration = Duration::from_millis(250);

pub struct Watch {
    path: PathBuf,
    /// While it is open, no other directory gets its inode.
    directory: File,
}

impl Watch {
    pub fn start(path: &Path) -> io::Result<Arc<Self>> {
        let (path, directory) = (std::path::absolute(path)?, File::open(path)?);
        let watch = Arc::new(Self { path, directory });
        let own = watch.clone();
        std::thread::Builder::new()
            .name("data-dir".into())
            .spawn(move || {
                loop {
                    std::thread::sleep(INTERVAL);
                    own.check();
                }
            })?;
        Ok(watch)
    }

    /// A failing disk proves no move, and is reported by those who write to it.
    pub fn check(&self) {
        let is_moved = match (self.directory.metadata(), self.path.metadata()) {
            (Ok(open), Ok(named)) => (open.dev(), open.ino()) != (named.dev(), named.ino()),
            (_, Err(error)) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
            (Err(_), Ok(_)) => false,
        };
        if is_moved {
            output::note(&format!(
                "millrace: the data directory {} was moved, replaced or removed, so the node exits. If it was moved, \
                 start the node on its new path\n",
                self.path.display()
            ));
            output::exit_at_once(1);
        }
    }
}
