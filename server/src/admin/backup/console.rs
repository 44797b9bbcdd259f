//! What `millrace backup` and `millrace restore` share: output, Ctrl-C and a temporary directory.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use bytesize::ByteSize;
use millrace_api::json::Rfc3339;
use millrace_api::printable;
use millrace_server_backup::verify::VerifyEvent;
use millrace_server_base::env::Env;
use millrace_server_node::data_dir::{SCRATCH_PREFIX, create_private};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::admin::progress::Progress;
use crate::output;

/// Time between two reports of progress, on a terminal and in a log.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Writes results to standard output, and progress to standard error.
pub struct Console {
    json: bool,
    interval: Duration,
    /// With the time of the last report.
    progress: Mutex<(Progress, Instant)>,
}

impl Console {
    pub fn new(json: bool) -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        Self {
            json,
            interval: if is_terminal {
                TERMINAL_INTERVAL
            } else {
                LOG_INTERVAL
            },
            progress: Mutex::new((Progress::new(), Instant::now())),
        }
    }

    /// One line of JSON, or the text.
    pub fn print(&self, object: &Value, text: &str) -> anyhow::Result<()> {
        self.progress.lock().0.clear();
        if self.json {
            output::print(&(printable::json(&object.to_string()) + "\n"))
        } else {
            output::print(&printable::lines(text))
        }
    }

    pub fn note(&self, text: &str) {
        self.progress.lock().0.note(&printable::line(text));
    }

    pub fn progress(&self, text: &str) {
        let mut progress = self.progress.lock();
        if progress.1.elapsed() >= self.interval {
            progress.0.say(&printable::line(text));
            progress.1 = Instant::now();
        }
    }

    pub fn verifying(&self, event: &VerifyEvent) {
        match event {
            VerifyEvent::Progress(progress) => {
                let total = progress
                    .total
                    .map(|total| format!(" of {total}"))
                    .unwrap_or_default();
                self.progress(&format!(
                    "verified {}{total} {}",
                    progress.done,
                    progress.phase.as_str()
                ));
            }
            VerifyEvent::Broken(broken) => {
                let (promise, subject, why) = (broken.promise.as_str(), &broken.subject, &broken.why);
                let line = printable::line(&format!("BROKEN {promise:<8} {subject}: {why}")) + "\n";
                // The command fails because of the problem, whether or not this line can be written.
                let _ = self.print(&json!({"broken": promise, "subject": subject, "why": why}), &line);
            }
            VerifyEvent::Repaired(_) => {}
        }
    }
}

pub fn size(bytes: u64) -> String {
    ByteSize::b(bytes).display().iec().to_string()
}

pub fn time_and_age(at_ms: u64, now_ms: u64) -> String {
    let age = Duration::from_secs(now_ms.saturating_sub(at_ms) / 1000);
    format!("{} ({} ago)", Rfc3339(at_ms), humantime::format_duration(age))
}

/// A number with its noun.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Drops the work at Ctrl-C or SIGTERM, so that it cleans up. `remedy` ends the error.
pub async fn until_interrupted<T>(
    work: impl Future<Output = anyhow::Result<T>>,
    remedy: &str,
) -> anyhow::Result<T> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        done = work => return done,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    bail!("interrupted; {remedy}")
}

/// A private directory that is removed when this is dropped, or by a later command if the process is killed.
pub struct Scratch {
    path: PathBuf,
    _lock: File,
}

impl Scratch {
    const LOCK: &str = "lock";

    /// Under `TMPDIR`, or else in the data directory: in a container, nothing else may be writable.
    pub fn new(data_dir: Option<&Path>, env: &Env) -> anyhow::Result<Self> {
        let (parent, nonce) = (std::env::temp_dir(), env.random_u128());
        let created = Self::under(&parent, nonce).or_else(|error| Self::under(data_dir.ok_or(error)?, nonce));
        created.with_context(|| {
            format!(
                "failed to create a directory in {}; set TMPDIR to a writable one",
                parent.display()
            )
        })
    }

    fn under(parent: &Path, nonce: u128) -> io::Result<Self> {
        let path = parent.join(format!("{}{nonce:032x}", SCRATCH_PREFIX));
        create_private(&path)?;
        // It gets its name once it is locked, so that no other command takes the directory for abandoned.
        let unnamed = path.join("lock.new");
        let lock = File::create(&unnamed)?;
        lock.lock()?;
        fs::rename(unnamed, path.join(Self::LOCK))?;
        let owner = lock.metadata()?.uid();
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let is_ours = entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX)
                && entry
                    .metadata()
                    .is_ok_and(|found| found.is_dir() && found.uid() == owner);
            if is_ours && File::open(entry.path().join(Self::LOCK)).is_ok_and(|lock| lock.try_lock().is_ok())
            {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        Ok(Self { path, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_scratch_directory_of_a_killed_command_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let running = Scratch::under(dir.path(), 1).unwrap();
        let [killed, other] =
            [format!("{}2", SCRATCH_PREFIX), "other".into()].map(|name| dir.path().join(name));
        for path in [&killed, &other] {
            fs::create_dir(path).unwrap();
            File::create(path.join(Scratch::LOCK)).unwrap();
        }
        let next = Scratch::under(dir.path(), 3).unwrap();
        assert!(running.path().exists() && next.path().exists() && other.exists());
        assert!(!killed.exists());
    }
}
