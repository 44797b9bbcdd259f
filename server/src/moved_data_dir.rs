//! Ends the process if its data directory, or the directory with its log, is moved, replaced, emptied or removed.
//!
//! RocksDB and the log create their files by path. They would write them into whatever is at that path now, even during
//! a graceful stop. After a removal, appends would go into files that nobody can open again.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millrace_server::output;
use millrace_server_node::config::NodeConfig;
use millrace_wal::zone::LOG_DIR;
use url::Url;

const INTERVAL: Duration = Duration::from_millis(250);

pub fn watch(config: &NodeConfig) -> io::Result<Vec<Arc<Watch>>> {
    // Only a standalone node keeps a log in its store.
    let store = config.store.as_deref().filter(|_| config.cluster.is_none());
    let store = store.and_then(|url| Url::parse(url).ok().filter(|it| it.scheme() == "file"));
    let log = store
        .and_then(|url| url.to_file_path().ok())
        .map(|it| it.join(LOG_DIR));
    config
        .data_dir
        .iter()
        .chain(&log)
        .map(|path| Watch::start(path))
        .collect()
}

pub struct Watch {
    path: PathBuf,
    /// The directory's lock file, once the node has created it. While it is open, no other file gets its inode.
    lock: OnceLock<File>,
}

impl Watch {
    fn start(path: &Path) -> io::Result<Arc<Self>> {
        let (path, lock) = (std::path::absolute(path)?, OnceLock::new());
        let watch = Arc::new(Self { path, lock });
        let own = watch.clone();
        std::thread::Builder::new()
            .name("data-dir".into())
            .spawn(move || {
                loop {
                    own.check();
                    std::thread::sleep(INTERVAL);
                }
            })?;
        Ok(watch)
    }

    /// A failing disk proves no move, and is reported by those who write to it.
    pub fn check(&self) {
        let path = self.path.join("lock");
        let Some(lock) = self.lock.get() else {
            let _ = File::open(path).map(|it| self.lock.set(it));
            return;
        };
        let is_moved = match (lock.metadata(), path.metadata()) {
            (Ok(open), Ok(named)) => (open.dev(), open.ino()) != (named.dev(), named.ino()),
            (_, Err(error)) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
            (Err(_), Ok(_)) => false,
        };
        if is_moved {
            output::note(&format!(
                "millrace: the directory {} was moved, replaced or emptied, so the node exits. If it was moved, \
                 start the node on its new path\n",
                self.path.display()
            ));
            output::exit_at_once(1);
        }
    }
}
