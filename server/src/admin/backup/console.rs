//! What `millrace backup` and `millrace restore` share: output, Ctrl-C and a temporary directory.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use bytesize::ByteSize;
use millrace_api::printable;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::admin::progress::Progress;
use crate::backup::verify::VerifyEvent;
use crate::data_dir::create_private;
use crate::env::Env;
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

/// A private directory that is removed when this is dropped.
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn new(env: &Env) -> anyhow::Result<Self> {
        let path = std::env::temp_dir().join(format!("millrace-{:032x}", env.random_u128()));
        let created = create_private(&path);
        created.with_context(|| {
            format!(
                "failed to create {}; set TMPDIR to a writable directory",
                path.display()
            )
        })?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
