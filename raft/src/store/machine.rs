//! The state machine of the consensus core: applies entries in batches, builds and installs snapshots.
//!
//! - A batch of entries and the index of its last one are one write.
//! - An entry is answered after its batch is written, so that whoever hears the answer can read the change.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{Stream, StreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_metadata::apply::{advance, apply};
use millrace_metadata::command::{Command, Response, StateChecksum};
use millrace_metadata::error::StoreError;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::memo::Memo;
use millrace_metadata::state::table::{ACCOUNT, Outboxes, QUEUE, WatchPrefixes, WatchRevisions};
use millrace_metadata::state::txn::{Changes, Txn};
use millrace_metadata::version::{TooNew, Version};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::codec::log::{log_id_at, members_of, position_of, stored_membership};
use crate::knowledge::Knowledge;
use crate::store::blocking::Blocking;
use crate::store::changed::Feeds;
use crate::store::costs::ApplyCosts;
use crate::store::dir::MetaDir;
use crate::store::openings::Openings;
use crate::store::snapshot::{Receiver, Snapshot, View, is_described_by};
use crate::store::state::StateDb;
use crate::store::sums::Sums;
use crate::types::{Entry, EntryOutcome, LogId, SnapshotMeta, StoredMembers, TypeConfig};

/// Checksums of this node's state that wait to be compared with the leader's.
const CHECKSUMS_KEPT: usize = 16;

/// Most entries of one write.
const BATCH_ENTRIES_MAX: usize = 256;

type Responder = ApplyResponder<TypeConfig>;
pub type OfferedSnapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<Snapshot>>;

/// The state of this node, shared by the consensus core and the readers.
pub struct Machine {
    /// `None` for a state that is only a cache. It has no snapshots.
    dir: Option<MetaDir>,
    knows: Version,
    blocking: Blocking,
    current: RwLock<Arc<StateDb>>,
    snapshot: Mutex<Option<Arc<Snapshot>>>,
    applied: watch::Sender<u64>,
    /// Index of the last entry that may have changed channels or their owners.
    channels: watch::Sender<u64>,
    /// Signals that watches may have been created or deleted.
    pub(crate) watches: watch::Sender<()>,
    /// Signals that their outboxes may have changed.
    pub(crate) outboxes: watch::Sender<()>,
    /// Signals that the rows of queues may have changed.
    pub(crate) queues: watch::Sender<()>,
    /// Signals that the rows of the account may have changed.
    pub(crate) account: watch::Sender<()>,
    /// Number of snapshots begun so far, for the names of their directories.
    begun: AtomicU64,
    /// Newest last.
    checksums: Mutex<VecDeque<StateChecksum>>,
    sums: Sums,
    feeds: Feeds,
    left_behind: watch::Sender<Option<TooNew>>,
    openings: Openings,
    costs: Mutex<ApplyCosts>,
    knowledge: Option<Arc<dyn Knowledge>>,
}

impl Machine {
    /// Opens the current state of a directory. Blocks.
    pub fn open(
        dir: MetaDir,
        blocking: Blocking,
        knowledge: Option<Arc<dyn Knowledge>>,
    ) -> Result<Arc<Self>, StoreError> {
        let state = StateDb::open(&dir.current_state()?)?;
        let snapshot = Snapshot::newest(&dir.snapshots(), dir.knows())?;
        let machine = Self::over(state, dir.knows(), knowledge)?;
        Ok(Arc::new(Self {
            dir: Some(dir),
            blocking,
            snapshot: Mutex::new(snapshot),
            ..machine
        }))
    }

    /// A machine that only applies entries: it neither builds nor installs snapshots.
    pub fn without_directory(
        state: StateDb,
        knows: Version,
        knowledge: Option<Arc<dyn Knowledge>>,
    ) -> Result<Arc<Self>, StoreError> {
        Self::over(state, knows, knowledge).map(Arc::new)
    }

    fn over(
        state: StateDb,
        knows: Version,
        knowledge: Option<Arc<dyn Knowledge>>,
    ) -> Result<Self, StoreError> {
        let applied = state.applied()?.last.map_or(0, |last| last.index);
        Ok(Self {
            dir: None,
            knows,
            blocking: Blocking::default(),
            current: RwLock::new(Arc::new(state)),
            snapshot: Mutex::new(None),
            applied: watch::Sender::new(applied),
            channels: watch::Sender::new(applied),
            watches: watch::Sender::new(()),
            outboxes: watch::Sender::new(()),
            queues: watch::Sender::new(()),
            account: watch::Sender::new(()),
            begun: AtomicU64::new(0),
            checksums: Mutex::default(),
            sums: Sums::default(),
            feeds: Feeds::default(),
            left_behind: watch::Sender::new(None),
            openings: Openings::default(),
            costs: Mutex::default(),
            knowledge,
        })
    }

    /// Call this after writing rows directly to the state. Returns the index of the last entry that they contain.
    pub fn loaded(&self) -> Result<u64, StoreError> {
        let index = self.state().applied()?.last.map_or(0, |last| last.index);
        self.openings.missed();
        self.feeds.reset();
        self.watches.send_replace(());
        self.outboxes.send_replace(());
        self.queues.send_replace(());
        self.account.send_replace(());
        self.applied.send_replace(index);
        self.channels.send_replace(index);
        Ok(index)
    }

    fn dir(&self) -> Result<&MetaDir, StoreError> {
        let none = || StoreError::io("use a snapshot", "this node keeps no metadata on disk");
        self.dir.as_ref().ok_or_else(none)
    }

    /// See [`MetaDir::fence`].
    pub fn fence(&self) -> Result<(), StoreError> {
        self.dir()?.fence()
    }

    pub fn state(&self) -> Arc<StateDb> {
        self.current.read().clone()
    }

    pub(crate) fn feeds(&self) -> &Feeds {
        &self.feeds
    }

    pub(crate) fn sums(&self) -> &Sums {
        &self.sums
    }

    /// Follows the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Follows the index of the last applied entry that may have changed the set of channels, their owners, or whether
    /// they serve. An installed snapshot counts as such an entry.
    pub fn channels(&self) -> watch::Receiver<u64> {
        self.channels.subscribe()
    }

    pub(crate) fn openings(&self) -> &Openings {
        &self.openings
    }

    pub fn costs(&self) -> ApplyCosts {
        self.costs.lock().clone()
    }

    /// The newest version of a cluster that this program knows.
    pub fn knows(&self) -> Version {
        self.knows
    }

    /// Follows whether the group has gone on to a version that this program does not know. It takes nothing more then.
    pub fn left_behind(&self) -> watch::Receiver<Option<TooNew>> {
        self.left_behind.subscribe()
    }

    /// Notes that another member sent something of such a version.
    pub fn leave_behind(&self, why: TooNew) {
        let news = self
            .left_behind
            .send_if_modified(|before| before.replace(why) != Some(why));
        if news {
            tracing::error!(%why, "the cluster version is too new for this node; it accepts no further metadata updates");
        }
    }

    /// Begins to receive a snapshot from another node. Blocks.
    pub fn receive(&self, manifest: &[u8]) -> Result<Receiver, StoreError> {
        let part = self.incoming("received")?;
        let begun = Receiver::begin(manifest, part, self.dir()?.snapshots(), self.knows());
        if let Err(StoreError::TooNew { why, .. }) = &begun {
            self.leave_behind(*why);
        }
        begun
    }

    /// A path for the files of a snapshot that is not complete.
    fn incoming(&self, what: &str) -> Result<PathBuf, StoreError> {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        Ok(self.dir()?.incoming().join(format!("{what}-{number}")))
    }

    pub fn newest(&self) -> Option<Arc<Snapshot>> {
        self.snapshot.lock().clone()
    }

    /// Makes this the node's snapshot, unless a newer one was installed while it was built. The older one is deleted when
    /// its last reader is done.
    fn keep(&self, snapshot: &Arc<Snapshot>) {
        let mut newest = self.snapshot.lock();
        if newest
            .as_ref()
            .is_some_and(|newest| newest.last() > snapshot.last())
        {
            return;
        }
        snapshot.keep(true);
        if let Some(older) = newest.replace(snapshot.clone())
            && !Arc::ptr_eq(&older, snapshot)
        {
            older.keep(false);
        }
    }

    fn view(&self) -> Result<View, StoreError> {
        View::take(self.state(), self.incoming("built")?)
    }

    /// Makes a snapshot of the state as it is now. No entry may be applied meanwhile. Blocks.
    pub fn build(&self) -> Result<OfferedSnapshot, StoreError> {
        self.build_of(&self.view()?)
    }

    fn build_of(&self, view: &View) -> Result<OfferedSnapshot, StoreError> {
        let snapshot = view.complete(&self.dir()?.snapshots())?;
        self.keep(&snapshot);
        offer(snapshot)
    }

    pub fn install(&self, meta: &SnapshotMeta, snapshot: &Arc<Snapshot>) -> Result<(), StoreError> {
        if !is_described_by(snapshot, meta) {
            return Err(StoreError::corrupt(
                "snapshot",
                "it does not match the announced snapshot",
            ));
        }
        let path = self.dir()?.next_state()?;
        snapshot.unpack(&path)?;
        let state = Arc::new(StateDb::open(&path)?);
        self.dir()?.raise(snapshot.version())?;
        self.dir()?.make_current(&path)?;
        self.keep(snapshot);
        let mut current = self.current.write();
        std::mem::replace(&mut *current, state).retire();
        drop(current);
        self.feeds.reset();
        self.watches.send_replace(());
        self.outboxes.send_replace(());
        self.queues.send_replace(());
        self.account.send_replace(());
        self.openings.missed();
        self.applied.send_replace(snapshot.index());
        self.channels.send_replace(snapshot.index());
        Ok(())
    }

    /// Applies any number of entries, in batches. The answers are in the order of the entries.
    pub fn apply_all(&self, entries: &[Entry]) -> Result<Vec<EntryOutcome>, StoreError> {
        let mut answers = Vec::with_capacity(entries.len());
        for batch in entries.chunks(BATCH_ENTRIES_MAX) {
            answers.extend(self.apply_batch(batch)?);
        }
        Ok(answers)
    }

    /// Applies a batch and writes it. The answers are in the order of the entries.
    pub fn apply_batch(&self, entries: &[Entry]) -> Result<Vec<EntryOutcome>, StoreError> {
        let mut answers = Vec::with_capacity(entries.len());
        // A sum needs the state of its own entry in the database.
        for part in entries.split_inclusive(is_sum) {
            answers.extend(self.apply_part(part)?);
        }
        Ok(answers)
    }

    fn apply_part(&self, entries: &[Entry]) -> Result<Vec<EntryOutcome>, StoreError> {
        self.sums.verify()?;
        let Some(last) = entries.last() else {
            return Ok(Vec::new());
        };
        let state = self.state();
        let before = Memo::new(&*state);
        let mut txn = Txn::new(&before);
        let mut answers = Vec::with_capacity(entries.len());
        for (number, entry) in entries.iter().enumerate() {
            let at = position_of(&entry.log_id);
            let (answer, members) = match &entry.payload {
                EntryPayload::Blank => (None, None),
                EntryPayload::Normal(command) => {
                    let began = Instant::now();
                    let outcome = apply(&mut txn, command, at)?;
                    self.costs.lock().add(command.name(), began.elapsed());
                    // Before the commit. A refused version must not shut out the earlier release.
                    if let Command::SetVersion(c) = command
                        && outcome.is_ok()
                        && let Some(dir) = &self.dir
                        && !planted(Bug::WayBackOpen)
                    {
                        dir.raise(c.version)?;
                    }
                    if let Some(knowledge) = &self.knowledge {
                        knowledge.applied(at.index, command, &outcome);
                    }
                    (Some(outcome), None)
                }
                EntryPayload::Membership(membership) => (None, Some(members_of(membership))),
            };
            self.compare(entry, &answer)?;
            if entries.len() > 2 && planted(Bug::EntryDropped) {
                txn = Txn::new(&before);
            }
            // This rewrites the whole membership, so it is done only where the row changes or is read.
            if members.is_some() || entries.get(number + 1).is_none_or(reads_all_rows) {
                advance(&mut txn, at, members)?;
            }
            answers.push(answer);
        }
        let began = Instant::now();
        let changes = self.known(txn.into_changes());
        let signals = [
            (WatchPrefixes::PREFIX, &self.watches),
            (WatchRevisions::PREFIX, &self.watches),
            (Outboxes::PREFIX, &self.outboxes),
            (QUEUE, &self.queues),
            (ACCOUNT, &self.account),
        ]
        .map(|(prefix, signal)| has_system_key(&changes, prefix).then_some(signal));
        self.feeds.commit(changes, |changes| state.commit(changes))?;
        signals
            .into_iter()
            .flatten()
            .for_each(|signal| signal.send_replace(()));
        if is_sum(last) {
            self.sums.begin(last.log_id.index, state.clone(), self.blocking);
        }
        self.costs.lock().writing += began.elapsed();
        for entry in entries {
            if let EntryPayload::Normal(command) = &entry.payload {
                self.openings.applied(command);
            }
        }
        self.applied.send_replace(last.log_id.index);
        let concerning = |entry: &&Entry| matches!(&entry.payload, EntryPayload::Normal(command) if command.concerns_channels());
        if let Some(entry) = entries.iter().rfind(concerning) {
            self.channels.send_replace(entry.log_id.index);
        }
        Ok(answers)
    }
}

impl Machine {
    /// What the member's program writes of them.
    fn known(&self, changes: Changes) -> Changes {
        let Some(knowledge) = &self.knowledge else {
            return changes;
        };
        let known = changes.into_iter().filter_map(|((family, key), row)| {
            let row = match row {
                Some(row) => Some(knowledge.row(family.name(), &key, row)?),
                None => None,
            };
            Some(((family, key), row))
        });
        known.collect()
    }

    /// Keeps a checksum that an entry asked for, and compares an earlier one with the leader's. If they differ, nothing
    /// of the batch is written.
    fn compare(&self, entry: &Entry, answer: &EntryOutcome) -> Result<(), StoreError> {
        let mut checksums = self.checksums.lock();
        if let Some(Ok(Response::StateChecksum(computed))) = answer {
            if checksums.len() == CHECKSUMS_KEPT {
                checksums.pop_front();
            }
            checksums.push_back(*computed);
        }
        let EntryPayload::Normal(Command::CheckState(check)) = &entry.payload else {
            return Ok(());
        };
        let leader = check.computed;
        self.sums.expect(leader);
        self.sums.verify()?;
        let own = checksums.iter().find(|own| own.index == leader.index);
        match own.filter(|own| own.checksum != leader.checksum) {
            None => Ok(()),
            Some(own) => Err(StoreError::corrupt(
                "state",
                format_args!(
                    "checksum mismatch before entry {}: this node has {:08x}, the leader had {:08x}; the \
                     replicas differ",
                    leader.index, own.checksum, leader.checksum
                ),
            )),
        }
    }
}

fn has_system_key(changes: &Changes, prefix: &[u8]) -> bool {
    let next = changes.range((Family::System, prefix.to_vec())..).next();
    next.is_some_and(|((family, key), _)| *family == Family::System && key.starts_with(prefix))
}

fn reads_all_rows(entry: &Entry) -> bool {
    matches!(entry.payload, EntryPayload::Normal(Command::CompareState(_)))
}

fn is_sum(entry: &Entry) -> bool {
    matches!(entry.payload, EntryPayload::Normal(Command::SumState(_)))
}

pub fn offer(snapshot: Arc<Snapshot>) -> Result<OfferedSnapshot, StoreError> {
    let meta = snapshot
        .meta()
        .map_err(|error| error.in_store("snapshot manifest"))?;
    Ok(OfferedSnapshot { meta, snapshot })
}

/// The consensus core of this member.
pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The consensus core's handle on the state.
#[derive(Clone)]
pub struct StateMachine(pub Arc<Machine>);

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Snapshot>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembers), io::Error> {
        let applied = self.0.state().applied()?;
        let membership = stored_membership(applied.membership_at, &applied.membership)
            .map_err(|error| error.in_store("membership"))?;
        Ok((applied.last.map(log_id_at), membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        loop {
            let mut batch: Vec<Entry> = Vec::new();
            let mut responders: Vec<Option<Responder>> = Vec::new();
            while batch.len() < BATCH_ENTRIES_MAX
                && let Some(next) = entries.next().await
            {
                let (entry, responder) = next?;
                batch.push(entry);
                responders.push(responder);
            }
            if batch.is_empty() {
                return Ok(());
            }
            // openraft would notice a panic only with the next entry, and would take it for an orderly stop.
            let answers = catch_unwind(AssertUnwindSafe(|| self.0.apply_batch(&batch)));
            let answers = answers.map_err(|_| io::Error::other("a command panicked"))??;
            for (responder, answer) in responders.into_iter().zip(answers) {
                if let Some(responder) = responder {
                    responder.send(answer);
                }
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let machine = self.0.clone();
        let view = self.0.blocking.run(move || machine.view()).await;
        Builder {
            machine: self.0.clone(),
            view: Some(view),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Arc<Snapshot>,
    ) -> Result<(), io::Error> {
        let (machine, meta) = (self.0.clone(), meta.clone());
        let install = move || machine.install(&meta, &snapshot);
        Ok(self.0.blocking.run(install).await?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<OfferedSnapshot>, io::Error> {
        Ok(self.0.newest().map(offer).transpose()?)
    }
}

/// Makes a snapshot of the state as it was when the builder was asked for, while entries are applied.
pub struct Builder {
    machine: Arc<Machine>,
    /// `None` once it was used.
    view: Option<Result<View, StoreError>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Arc<Snapshot>;

    async fn build_snapshot(&mut self) -> Result<OfferedSnapshot, io::Error> {
        let machine = self.machine.clone();
        let used = || StoreError::io("build snapshot", "the snapshot builder was already used");
        let view = self.view.take().ok_or_else(used)??;
        let build = move || machine.build_of(&view);
        Ok(self.machine.blocking.run(build).await?)
    }
}
