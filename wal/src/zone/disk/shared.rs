//! State that callers, the writer and the background work share.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::DiskOptions;
use super::directory::Directory;
use super::file::LogFile;
use super::index::{Index, RecordAddress};
use super::queue::{Queue, Request};
use super::reclaim::{reclaim, write_indexes};
use super::replay::Replayed;
use super::scan::RecordMeta;
use super::writer::Writer;
use crate::zone::local::explain;
use crate::zone::{Blocking, StoreError};

/// The unit in which pending bytes are counted.
const PERMIT_BYTES: u64 = 1024;
/// Background work that failed is tried again after this long, at the latest.
const RECLAIM_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Shared {
    pub directory: Directory,
    pub options: DiskOptions,
    pub blocking: Blocking,
    index: Mutex<Index>,
    queue: Queue,
    writer: Mutex<Writer>,
    /// Complete log files without an index beside them.
    unindexed: Mutex<Vec<(u64, Vec<RecordMeta>)>>,
    /// Permits for pending bytes, in units of [`PERMIT_BYTES`].
    room: Arc<Semaphore>,
    room_units: u32,
    /// Why the store has failed, once it has.
    failed: OnceLock<String>,
    /// The current log file will soon be full, of small commits.
    filling: AtomicBool,
    /// The last complete log file had small commits.
    small_commits: AtomicBool,
    background: Mutex<Background>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Background {
    due: bool,
    closing: bool,
}

impl Shared {
    pub(super) fn new(directory: Directory, options: DiskOptions, replayed: Replayed) -> Self {
        let units = options.pending_bytes_max.div_ceil(PERMIT_BYTES);
        let room_units = u32::try_from(units).unwrap_or(u32::MAX).min(1 << 28);
        Self {
            directory,
            blocking: options.blocking,
            options,
            index: Mutex::new(replayed.index),
            queue: Queue::default(),
            writer: Mutex::new(Writer::new(replayed.next_seq)),
            unindexed: Mutex::new(replayed.unindexed),
            room: Arc::new(Semaphore::new(room_units as usize)),
            room_units,
            failed: OnceLock::new(),
            filling: AtomicBool::new(false),
            small_commits: AtomicBool::new(true),
            background: Mutex::new(Background {
                due: true,
                closing: false,
            }),
            changed: Condvar::new(),
        }
    }

    /// Fails if a sync has failed earlier.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        match self.failed.get() {
            None => Ok(()),
            Some(why) => Err(StoreError::Corrupt(format!("{why}; restart to check the disk"))),
        }
    }

    /// Notes a failure after which nothing is promised any more.
    pub(super) fn fail(&self, what: &str, error: &io::Error) -> StoreError {
        let why = format!("{}: {what}: {error}", self.directory.path().display());
        tracing::error!(why, "the disk store has failed");
        let why = self.failed.get_or_init(|| why);
        StoreError::Corrupt(why.clone())
    }

    /// What a failed write means for the caller.
    pub(super) fn no_room(&self, error: io::Error) -> StoreError {
        explain(&self.directory.path().display(), error)
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    pub(super) fn find(&self, key: &str) -> Option<(RecordAddress, Arc<LogFile>)> {
        let index = self.index();
        let place = index.get(key)?;
        let log = index.files.get(&place.file)?.log.clone();
        Some((place, log))
    }

    /// Waits for room for a request of this many bytes. A request that is larger than the bound takes all of it.
    pub(super) async fn permit(&self, bytes: u64) -> Result<OwnedSemaphorePermit, StoreError> {
        let units = u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX);
        let units = units.clamp(1, self.room_units);
        let permit = self.room.clone().acquire_many_owned(units).await;
        permit.map_err(|_| shutting_down())
    }

    /// Hands a request to the writer. With [`Blocking::Inline`] it is answered when this returns.
    pub(super) fn submit(&self, request: Request) -> Result<(), StoreError> {
        if let Err(request) = self.queue.push(request) {
            self.check()?;
            drop(request);
            return Err(shutting_down());
        }
        if self.blocking == Blocking::Inline {
            self.serve(self.queue.take());
        }
        Ok(())
    }

    /// Commits the request on this thread, if that is quick and keeps nobody waiting. Otherwise hands it to the writer.
    pub(super) fn commit_or_submit(&self, request: Request) -> Result<(), StoreError> {
        if let Some(mut writer) = self.writer.try_lock()
            && writer.is_quick_with(&request)
            && self.queue.is_idle()
            && let Some(_blocked) = millrace_relay::try_block()
        {
            let _writing = Writing(self);
            writer.serve([request].into(), self);
            return Ok(());
        }
        self.submit(request)
    }

    /// Commits requests in groups as large as possible.
    pub(super) fn serve(&self, requests: VecDeque<Request>) {
        let mut writer = self.writer();
        let _writing = Writing(self);
        writer.serve(requests, self);
    }

    /// Waits for the answer to a request of the background work.
    pub(super) fn wait<T>(
        &self,
        mut answer: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let answered = match self.blocking {
            Blocking::Inline => answer.try_recv().ok(),
            Blocking::Pool => answer.blocking_recv().ok(),
        };
        answered.unwrap_or_else(|| Err(shutting_down()))
    }

    /// Notes that a log file is complete.
    pub(super) fn ended(&self, number: u64, records: Vec<RecordMeta>, small_commits: bool) {
        self.small_commits.store(small_commits, Ordering::Relaxed);
        self.unindexed.lock().push((number, records));
        self.filling.store(false, Ordering::Relaxed);
        self.wake_reclaim();
    }

    pub(super) fn next_unindexed(&self) -> Option<(u64, Vec<RecordMeta>)> {
        self.unindexed.lock().pop()
    }

    /// Notes that another log file will be needed soon, for small commits.
    pub(super) fn head_fills(&self) {
        self.filling.store(true, Ordering::Relaxed);
        self.wake_reclaim();
    }

    pub(super) fn head_is_filling(&self) -> bool {
        self.filling.load(Ordering::Relaxed)
    }

    pub(super) fn has_small_commits(&self) -> bool {
        self.small_commits.load(Ordering::Relaxed)
    }

    pub(super) fn wake_reclaim(&self) {
        self.background.lock().due = true;
        self.changed.notify_one();
    }

    /// Does the background work now. For a store without threads.
    pub(super) fn reclaim_inline(&self) {
        if self.blocking == Blocking::Inline && std::mem::take(&mut self.background.lock().due) {
            self.reclaim();
        }
    }

    fn reclaim(&self) -> bool {
        match self.check().and_then(|()| reclaim(self)) {
            Ok(()) => true,
            Err(_) if self.closing() => true,
            Err(error) => {
                tracing::warn!(%error, "failed to reclaim space in a disk store; will retry");
                false
            }
        }
    }

    pub(super) fn closing(&self) -> bool {
        self.background.lock().closing
    }

    /// Refuses new requests and ends the threads.
    pub(super) fn close(&self) {
        self.background.lock().closing = true;
        self.changed.notify_all();
        self.queue.close();
    }

    /// Leaves every file complete and indexed. Call it when the threads have ended.
    pub(super) fn finish(&self) {
        // The directory is renamed when a log is given up.
        if self.check().is_err() || !self.directory.path().is_dir() {
            return;
        }
        match self.writer().finish(self) {
            Ok(()) => write_indexes(self),
            Err(error) => {
                tracing::warn!(%error, "failed to close the log cleanly; the next start will run crash recovery");
            }
        }
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }

    fn reclaim_until_closed(&self) {
        let mut pause = None;
        loop {
            let mut background = self.background.lock();
            let idle = |background: &mut Background| !background.due && !background.closing;
            match pause {
                None => self.changed.wait_while(&mut background, idle),
                // Its time may be over, or there is something to do: the same follows.
                Some(pause) => drop(self.changed.wait_while_for(&mut background, idle, pause)),
            }
            if background.closing {
                return;
            }
            background.due = false;
            drop(background);
            pause = if self.reclaim() {
                let next = self.index().next_erasure();
                next.map(|(at, _)| at.saturating_duration_since(Instant::now()))
            } else {
                Some(RECLAIM_PAUSE)
            };
        }
    }

    fn write_until_closed(&self) {
        while let Some(requests) = self.queue.wait() {
            self.serve(requests);
        }
    }
}

/// Starts the writer and the background work.
pub(super) fn start(shared: &Arc<Shared>) -> io::Result<Vec<JoinHandle<()>>> {
    let writer = Ending(shared.clone());
    let writer = Builder::new().name("disk-writer".into()).spawn(move || {
        writer.0.write_until_closed();
        drop(writer);
    })?;
    let background = shared.clone();
    let background = Builder::new()
        .name("disk-reclaim".into())
        .spawn(move || background.reclaim_until_closed());
    match background {
        Ok(background) => Ok(vec![writer, background]),
        Err(error) => {
            shared.close();
            Err(error)
        }
    }
}

/// Makes sure that nobody goes on with a commit that was broken off.
struct Writing<'a>(&'a Shared);

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0
                .fail("the writer thread stopped", &io::Error::other("it panicked"));
        }
    }
}

/// Makes sure that nobody waits for a writer that is gone.
struct Ending(Arc<Shared>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.queue.close();
        drop(self.0.queue.take());
    }
}

pub(super) fn shutting_down() -> StoreError {
    StoreError::Retry("the disk store is closed".into())
}
