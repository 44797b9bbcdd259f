//! Remembers that the scheduled target has held backups. The mount point of a volume that is not mounted looks like a
//! new target, also after a reboot.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use millrace_raft::store::write_durably;
use millrace_server_base::env::Env;
use millrace_server_stores::redacted;

use super::Schedule;

/// In the data directory. Not a valid key, because that may also be the store.
const FILE: &str = ".backup-target";

pub struct KnownTarget {
    file: Option<PathBuf>,
    url: String,
    had_backups: AtomicBool,
}

impl KnownTarget {
    pub fn load(schedule: Option<&Schedule>, data_dir: Option<&Path>) -> Self {
        let url = schedule
            .map(|schedule| redacted(&schedule.url))
            .unwrap_or_default();
        let file = data_dir.map(|path| path.join(FILE));
        let noted = file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
        let had_backups = AtomicBool::new(noted.as_ref() == Some(&url));
        Self {
            file,
            url,
            had_backups,
        }
    }

    pub fn had_backups(&self) -> bool {
        self.had_backups.load(Relaxed)
    }

    pub async fn note_backup(&self, env: &Env) {
        if !self.had_backups.swap(true, Relaxed)
            && let Some(file) = &self.file
        {
            let (file, url) = (file.clone(), self.url.clone());
            let written = env.blocking.run(move || {
                if let Err(error) = write_durably(&file, url.as_bytes()) {
                    tracing::warn!(path = %file.display(), %error, "failed to record the backup target");
                }
                Ok(())
            });
            // Fails only while the process stops.
            drop(written.await);
        }
    }
}
