//! Checks that the stores of a cell hold what its metadata say: every object is there, undamaged and the right one, and
//! together they are what was appended, without gap.
//!
//! - `objects`: live segment objects, byte by byte. Every run is as the metadata say, and so are the counts of live
//!   runs.
//! - `streams`: the segments of each stream follow each other, up to where it was flushed.
//! - `chains`: manifests, and the objects that only they name.
//! - `wal`: chunks from the checkpoint of each channel on.
//! - `fences`: the seals of the epochs of these chunks, the markers of stores, the newest claim of each node.
//! - `copies`: where an object has several copies, all are checked, and good ones replace bad ones if asked
//!   for.
//!
//! The cell may be in use meanwhile. Whatever seems to be missing is looked up again in metadata that are newer than
//! the look at the store, because it may have been deleted in between.

mod chains;
mod copies;
mod fences;
mod objects;
mod outages;
mod source;
mod streams;
#[cfg(test)]
mod tests;
mod wal;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use millrace_raft::error::MetaError;
use millrace_raft::group::Blocking;
use millrace_raft::reader::StateReader;
use millrace_server_stores::cell::{Cell, ObjectPath};
use millrace_wal::{StoreError, ZoneStore};
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::outages::CheckedCell;
use self::source::Source;

/// Time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Reported faults of one object or stream.
const FAULTS_MAX: usize = 8;

/// A check of everything. Changes nothing, unless it is to repair.
pub struct Verify {
    cell: CheckedCell,
    repair: bool,
}

/// The progress and the findings of a check.
#[derive(Debug)]
pub enum VerifyEvent {
    Progress(Progress),
    Broken(Broken),
    /// A fault that was just reported is repaired.
    Repaired(ObjectPath),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    pub done: u64,
    /// As estimated at the beginning of the phase.
    pub total: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Objects,
    Streams,
    Chunks,
}

/// A promise that does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broken {
    pub promise: Promise,
    /// The key of an object, or a stream's id.
    pub subject: String,
    /// A text for the operator.
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    /// An object that the metadata name exists.
    Present,
    /// Its bytes are those that were written.
    Whole,
    /// Its content is what the metadata say.
    Agreed,
    /// The metadata count its live segments correctly.
    Counted,
    /// Segments of a stream follow each other without gap or overlap.
    Tiled,
    /// Every replica store has a copy. If too few of them have one, another promise is broken.
    Copied,
}

/// The totals of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Checked {
    pub objects: u64,
    pub object_bytes: u64,
    /// Live runs.
    pub runs: u64,
    pub streams: u64,
    pub segments: u64,
    pub chunks: u64,
    pub chunk_bytes: u64,
    /// Promises that did not hold when they were checked.
    pub broken: u64,
    /// Those of them that hold now.
    pub repaired: u64,
}

/// Why a check ended early.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the node is stopping")]
    Closed,
    #[error("verification was canceled")]
    Stopped,
}

impl From<millrace_metadata::error::StoreError> for VerifyError {
    fn from(error: millrace_metadata::error::StoreError) -> Self {
        Self::Meta(error.into())
    }
}

impl Verify {
    pub fn new(cell: Cell) -> Self {
        let cell = CheckedCell::new(cell);
        Self { cell, repair: false }
    }

    /// Also replaces bad and missing copies by good ones from another store.
    pub fn repairing(self) -> Self {
        Self { repair: true, ..self }
    }

    /// Sends its progress to `out`, and each fault as soon as it is found. `Ok` says that everything was checked, not
    /// that everything is right. Ends early when nobody listens.
    pub async fn run(self, out: mpsc::Sender<VerifyEvent>) -> Result<Checked, VerifyError> {
        self.cell.linearize().await?;
        let mut report = Report::new(out);
        let source = Source::Cell(self.cell.clone());
        source.objects(self.repair, &mut report).await?;
        source.streams(self.repair, &mut report).await?;
        self.chunks(&mut report).await?;
        self.fences(&mut report).await?;
        Ok(report.checked)
    }
}

/// Like [`Verify::run`] for a backup, which has segments but no chunks, seals or markers.
pub async fn verify_segments(
    state: StateReader,
    store: Arc<dyn ZoneStore>,
    blocking: Blocking,
    out: mpsc::Sender<VerifyEvent>,
) -> Result<Checked, VerifyError> {
    let mut report = Report::new(out);
    let source = Source::Backup {
        state,
        store,
        blocking,
    };
    source.objects(false, &mut report).await?;
    source.streams(false, &mut report).await?;
    Ok(report.checked)
}

/// The result of checking a chunk, a segment object, or a manifest with its objects.
#[derive(Default)]
struct Findings {
    /// Of intact copies.
    bytes: u64,
    broken: Vec<Broken>,
    /// How many of `broken` are repaired.
    repaired: u64,
    healed: Vec<ObjectPath>,
}

/// Where the findings go.
struct Report {
    out: mpsc::Sender<VerifyEvent>,
    checked: Checked,
    said_at: Option<(Phase, Instant)>,
}

impl Report {
    fn new(out: mpsc::Sender<VerifyEvent>) -> Self {
        Self {
            out,
            checked: Checked::default(),
            said_at: None,
        }
    }

    async fn broken(&mut self, broken: impl IntoIterator<Item = Broken>) -> Result<(), VerifyError> {
        for broken in broken {
            self.checked.broken += 1;
            self.say(VerifyEvent::Broken(broken)).await?;
        }
        Ok(())
    }

    async fn add(&mut self, findings: Findings) -> Result<(), VerifyError> {
        self.broken(findings.broken).await?;
        self.checked.repaired += findings.repaired;
        for place in findings.healed {
            self.say(VerifyEvent::Repaired(place)).await?;
        }
        Ok(())
    }

    /// Reports only now and then.
    async fn progress(&mut self, progress: Progress) -> Result<(), VerifyError> {
        let now = Instant::now();
        let said = self
            .said_at
            .is_some_and(|(phase, at)| phase == progress.phase && now < at + PROGRESS_INTERVAL);
        if said && progress.total != Some(progress.done) {
            return Ok(());
        }
        self.said_at = Some((progress.phase, now));
        self.say(VerifyEvent::Progress(progress)).await
    }

    async fn say(&mut self, event: VerifyEvent) -> Result<(), VerifyError> {
        self.out.send(event).await.map_err(|_| VerifyError::Stopped)
    }
}

impl Broken {
    fn new(promise: Promise, subject: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            promise,
            subject: subject.to_string(),
            why: why.to_string(),
        }
    }
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Objects => "segment objects",
            Self::Streams => "streams",
            Self::Chunks => "chunks",
        }
    }
}

impl Promise {
    /// Programs read these names, too: none ever gets another meaning.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Present => "present",
            Self::Whole => "whole",
            Self::Agreed => "agreed",
            Self::Counted => "counted",
            Self::Tiled => "tiled",
            Self::Copied => "copied",
        }
    }
}
