//! The file or pipe that `millrace append` reads, and the signals that cut it.
//!
//! Ctrl-C also kills the writer of a pipe, and that looks like the end of the input. So the end counts only once this
//! process's own signal has had time to arrive.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::stream::{self, BoxStream};
use millrace_server::admin::progress::Progress;
use millrace_server::output::Blocking;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use super::parser::{Batch, Checked, Parser};
use crate::data::note;

/// The wait for a signal before a record that may be cut is sent.
const RECORD_GRACE: Duration = Duration::from_millis(100);
/// The same where only the exit code depends on it.
const END_GRACE: Duration = Duration::from_millis(10);

pub type Batches = BoxStream<'static, Result<Batch>>;

pub struct Input {
    file: File,
    /// `None` for a pipe or terminal.
    checked_bytes: Option<u64>,
}

impl Input {
    pub fn open(path: Option<&Path>) -> Result<Self> {
        let file = match path.filter(|path| path.as_os_str() != "-") {
            Some(path) => File::open(path).with_context(|| format!("failed to open {path:?}"))?,
            None => io::stdin().as_fd().try_clone_to_owned()?.into(),
        };
        if file.is_terminal() {
            note("Reading from the terminal; end the input with Ctrl-D.");
        }
        Ok(Self {
            file,
            checked_bytes: None,
        })
    }

    /// Parses the input if it can be read again, and returns the number of batches that were checked.
    pub fn check(&mut self, parser: Parser) -> Result<u64> {
        let kind = self.file.metadata()?.file_type();
        if !kind.is_file() && !kind.is_dir() {
            return Ok(0);
        }
        let (start, mut progress, mut batches) = (self.file.stream_position()?, Progress::new(), 0);
        parser.run(&self.file, |batch| {
            progress.tick(&format!("checking line {}", batch.last_line));
            batches += 1;
            ControlFlow::Continue(())
        })?;
        self.checked_bytes = Some(self.file.stream_position()? - start);
        self.file.seek(SeekFrom::Start(start))?;
        Ok(batches)
    }

    /// Parses on another thread. Poll [`Interrupts`] before each poll of the result.
    pub fn batches(self, parser: Parser) -> Batches {
        let ((sender, receiver), is_pipe) = (mpsc::channel(1), self.checked_bytes.is_none());
        std::thread::spawn(move || {
            let send = |item| match sender.blocking_send(item) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            };
            let parsed = match self.checked_bytes {
                Some(len) => parser.run(Checked(self.file.take(len)), |batch| send(Ok(batch))),
                None => parser.run(Blocking(self.file), |batch| send(Ok(batch))),
            };
            if let Err(error) = parsed {
                let _ = send(Err(error));
            }
        });
        Box::pin(stream::unfold(receiver, move |mut receiver| async move {
            let next = receiver.recv().await;
            let grace = match &next {
                Some(Ok(batch)) => batch.is_unterminated.then_some(RECORD_GRACE),
                Some(Err(_)) | None => Some(END_GRACE),
            };
            if is_pipe && let Some(grace) = grace {
                // Tokio delivers signals before timers, and the caller looks for them once more.
                tokio::time::sleep(grace).await;
                tokio::task::yield_now().await;
            }
            Some((next?, receiver))
        }))
    }
}

/// Counts SIGINT and SIGTERM. SIGHUP still ends the process, or is ignored under `nohup`.
pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    count: u32,
}

impl Interrupts {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            count: 0,
        })
    }

    /// Resolves once this many have arrived in total. Cancel safe.
    pub async fn reach(&mut self, count: u32) {
        while self.count < count {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => {}
            }
            self.count += 1;
        }
    }
}
