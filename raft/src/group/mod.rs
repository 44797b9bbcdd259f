//! The metadata group as a node sees it. [`Meta`] is the handle: propose a command, read the state, follow changes.
//!
//! ```text
//!  Meta::propose   ─► batcher ────┐             ┌─ this member leads: openraft
//!  Meta::linearize ─► linearizer ─┼─► router ───┤
//!  Meta::promote … ─► membership ─┘             └─ another one leads: Transport ─► its Meta::serve
//! ```
//!
//! Every member takes commands, linearizable reads and changes of membership, and asks the leader if it does not lead.
//! A command is proposed again only if it is known that nobody took it up. Otherwise its outcome is unknown, and the
//! caller is told so.
//!
//! - **Members.** A member is a node id together with the id of its data directory: a node whose disk was replaced is
//!   refused. Voters come and go one at a time (`membership`). A directory that is an old copy is found at the start
//!   (`age`).
//! - **Beginning.** The members of a peer list found their group once, in whatever order they start (`formation`).
//!   Later members are added, and the leader keeps the log that they need to catch up (`purge`).
//! - **Versions.** What a member of an earlier release may not know does not get into the log before the version of the
//!   cluster allows for it (`upgrade`). Both the member that is asked and the leader see to that.
//! - **Failures.** Voters replace a leader that they suspect without waiting for a timeout (`suspicion`).
//! - **Standalone.** A node without a persistent disk has the same handle but no consensus (`standalone`).
//! - **Threads.** Consensus has its own (`runtime`), so that the load of requests cannot starve heartbeats. Every
//!   method may be called from any runtime.

pub(crate) mod age;
mod batcher;
mod check;
mod core;
mod feeds;
mod formation;
mod linearizer;
mod membership;
mod metrics;
mod options;
mod purge;
mod router;
mod runtime;
mod sequencer;
mod serve;
mod slot;
mod standalone;
mod suspicion;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, Incarnation, NodeId};
use millrace_metadata::codec::command::encoded_len;
use millrace_metadata::command::{COMMAND_BYTES_MAX, Command, Proposal};
use millrace_metadata::refused::Refused;
use millrace_metadata::version::Release;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use self::batcher::{Fate, Proposed};
use self::linearizer::Reader;
use self::router::Router;
use self::runtime::StopOnDrop;
use self::standalone::Standalone;
use self::suspicion::{Detector, Suspicions};
use crate::error::MetaError;
use crate::identity::{Identity, PeerAddress};
use crate::knowledge::Knowledge;
use crate::network::{Contact, Followed};
use crate::outcome::Decided;
use crate::outcome::Undone;
use crate::reader::StateReader;
use crate::store::incarnations::Incarnations;
use crate::store::machine::{Machine, Raft};
use crate::types::LeaderId;

pub use self::membership::PROMOTE_LAG_MAX;
pub use self::metrics::{GroupMetrics, Role};
pub use self::options::{Fresh, MetaOptions, Timing};
pub use self::purge::Behind;
pub use self::router::Leadership;
pub use self::runtime::GroupRuntime;
pub use self::slot::MemberSlot;
pub use self::standalone::{Log, StandaloneOptions};
pub use self::suspicion::Suspect;
pub use self::upgrade::{Asked, StartStep, Upgrade};
pub use crate::bucket::{Clock, StoreLease, StoreLog, Thresholds};
pub use crate::store::blocking::Blocking;
pub use crate::store::costs::{ApplyCosts, CommandCost, ROWS_READ, ROWS_WRITTEN};
pub use crate::store::openings::OpenedStreams;

/// A node's handle on the metadata group. Clones share one member; it stops with [`Meta::shutdown`], or when the last
/// clone is dropped, which blocks until its threads are gone. Handles from a [`MemberSlot`] do not count.
#[derive(Clone)]
pub struct Meta {
    /// Declared first, so that the member's own tasks have dropped their handles before `shared` closes the databases.
    _running: Option<Arc<StopOnDrop>>,
    shared: Arc<Shared>,
}

struct Shared {
    engine: Engine,
    machine: Arc<Machine>,
    identity: Identity,
    /// Of this start.
    incarnation: Mutex<Option<Incarnation>>,
    /// See [`Meta::rank_successors`].
    successor_ranks: Mutex<BTreeMap<NodeId, u8>>,
    suspicions: Suspicions,
    proposals: mpsc::Sender<Proposed>,
    timing: Timing,
    blocking: Blocking,
    release: Release,
    knowledge: Option<Arc<dyn Knowledge>>,
    failed: watch::Receiver<Option<Arc<str>>>,
}

/// What puts commands in order.
enum Engine {
    Consensus(Box<Consensus>),
    Standalone(Box<Standalone>),
}

/// A member with a log on its own disk.
struct Consensus {
    core: core::Core,
    incarnations: Arc<Incarnations>,
    /// The peer list with which this member started; empty if it was to form no group.
    peers: Vec<PeerAddress>,
    router: Router,
    contact: Contact,
    followed: Followed,
    laggards: purge::Laggards,
    readers: mpsc::Sender<Reader>,
    /// Reads that only the leader answers. Leases depend on them, so they do not queue behind those of clients.
    confirmers: mpsc::Sender<Reader>,
}

impl Meta {
    /// Opens a data directory and joins the group. [`MetaOptions::fresh`] says what a fresh directory becomes.
    ///
    /// On `Ok`, a group of one is led by this node, and a group that is formed from a peer list has its members. The
    /// latter takes until all of them have started. A member that joins an existing group may still wait to be added.
    ///
    /// Cancel safe: dropping the future blocks until a database that is being opened is closed again.
    ///
    /// # Errors
    ///
    /// [`MetaError::Unusable`] if another process uses the directory; if another node or another cluster wrote it, or a
    /// later release at a version that this one does not know; if the peer lists of the nodes differ; or if the group knows
    /// this node with another directory. [`MetaError::Store`] if the disk fails or its content is corrupt.
    #[inline(never)]
    pub fn open(options: MetaOptions) -> Pin<Box<dyn Future<Output = Result<Self, MetaError>> + Send>> {
        // Boxed, so that this crate compiles openraft's core. An `async fn` is compiled by each crate that awaits it.
        Box::pin(Self::open_member(options))
    }

    fn new(shared: Arc<Shared>, running: Option<StopOnDrop>) -> Self {
        Self {
            _running: running.map(Arc::new),
            shared,
        }
    }

    async fn open_member(options: MetaOptions) -> Result<Self, MetaError> {
        let peers = match &options.fresh {
            Fresh::Form { peers } => {
                if let Err(error) = formation::check(peers, &options) {
                    if let Some(runtime) = &options.runtime {
                        runtime.end().await;
                    }
                    return Err(error);
                }
                peers.clone()
            }
            Fresh::GroupOfOne | Fresh::Join => Vec::new(),
        };
        let (fresh, address, release) = (
            options.fresh.clone(),
            options.address.clone(),
            options.release.clone(),
        );
        let MetaOptions {
            timing,
            queue,
            blocking,
            ..
        } = options;
        let knowledge = options.knowledge.clone();
        let (transport, slot) = (options.transport.clone(), options.slot.clone());
        let started = core::Core::start(options).await?;
        let (core, identity) = (started.core, started.identity);
        let (proposals, proposed) = mpsc::channel(queue);
        let (readers, reading) = mpsc::channel(queue);
        let (router, follow) = Router::new(
            core.raft().clone(),
            transport,
            started.book,
            started.contact.clone(),
        );
        core.spawn(follow);
        let suspicions = Suspicions::default();
        let detector = Detector {
            router: router.clone(),
            contact: started.contact.clone(),
            state: StateReader::new(started.machine.state()),
            suspicions: suspicions.clone(),
            timing,
        };
        core.spawn(detector.run(started.machine.channels()));
        core.spawn(batcher::run(router.clone(), proposed));
        core.spawn(linearizer::run(router.clone(), timing.propose_timeout, reading));
        let (confirmers, confirming) = mpsc::channel(queue);
        core.spawn(linearizer::run(
            router.clone(),
            timing.propose_timeout,
            confirming,
        ));
        let failed = core.watch_failure(&started.machine);
        let consensus = Consensus {
            core,
            incarnations: started.incarnations,
            peers,
            router,
            contact: started.contact,
            followed: started.followed,
            laggards: started.laggards,
            readers,
            confirmers,
        };
        let shared = Arc::new(Shared {
            engine: Engine::Consensus(Box::new(consensus)),
            machine: started.machine,
            identity,
            incarnation: Mutex::default(),
            successor_ranks: Mutex::default(),
            suspicions,
            proposals,
            timing,
            blocking,
            release,
            knowledge,
            failed,
        });
        slot.set(identity, &shared);
        let meta = Self::new(shared, Some(started.running));
        if let Err(error) = formation::begin(&meta, &fresh, &address).await {
            meta.shutdown().await;
            return Err(error);
        }
        meta.spawn_correction(slot, address);
        Ok(meta)
    }

    /// Corrects the address of this member in the membership, in the background. The task holds the member only while
    /// it asks.
    fn spawn_correction(&self, slot: MemberSlot, address: String) {
        self.spawn(async move {
            let mut logged = None;
            while let Some(meta) = slot.member() {
                if meta.correct_self(&address, &mut logged).await {
                    return;
                }
                drop(meta);
                tokio::time::sleep(membership::CORRECTION_PAUSE).await;
            }
        });
    }

    /// Writes the incarnation of this start to the data directory, before the group hears of it. Durable on `Ok`.
    ///
    /// A directory that does not know an incarnation that the group knows is an old copy. It is refused at its start,
    /// if other members answer then.
    pub async fn remember_incarnation(&self, incarnation: Incarnation) -> Result<(), MetaError> {
        let Engine::Consensus(consensus) = &self.shared.engine else {
            // No directory, so no old copy of one.
            *self.shared.incarnation.lock() = Some(incarnation);
            return Ok(());
        };
        let incarnations = consensus.incarnations.clone();
        // A directory that begins to remember held the registered incarnation too.
        let registered = self.state().node(self.node())?.map(|record| record.incarnation);
        let remembered = self.shared.blocking.run(move || match registered {
            Some(before) if incarnations.is_empty() => {
                incarnations.remember(before)?;
                incarnations.remember(incarnation)
            }
            _ => incarnations.remember(incarnation),
        });
        remembered.await?;
        *self.shared.incarnation.lock() = Some(incarnation);
        Ok(())
    }

    /// Puts a command into the log and waits until this node's state shows its effect. So the caller finds there what
    /// led to the answer, a refusal included. Works on every member. Without a leader it waits for one, up to
    /// [`Timing::propose_timeout`].
    ///
    /// Dropping the future does not take the command back: its outcome is then as for [`MetaError::Unknown`].
    ///
    /// # Errors
    ///
    /// [`Refused::Invalid`] for a command larger than [`COMMAND_BYTES_MAX`] or newer than the cluster's version, which
    /// gets nowhere. [`MetaError::Refused`] and [`MetaError::Retry`] promise that nothing was applied, the latter also if
    /// the log refused the command and this state does not show the reason yet. [`MetaError::Unknown`] after a time-out
    /// or a change of leader. [`MetaError::Closed`] after a stop, where the outcome is unknown too.
    pub async fn propose<P: Proposal>(&self, command: P) -> Result<P::Reply, MetaError> {
        let command: Command = command.into();
        let name = command.name();
        let deadline = Instant::now() + self.shared.timing.propose_timeout;
        let decided = self.submit(command, deadline, false).await?;
        match tokio::time::timeout_at(deadline, self.wait_applied(decided.index)).await {
            Ok(seen) => seen?,
            Err(_) => return Err(not_seen(name, decided.answer.err())),
        }
        P::reply(decided.answer?).ok_or_else(|| {
            MetaError::Unknown(format!("{name} received the response to a different command").into())
        })
    }

    /// Hands a command to the batcher and waits until the log has decided it.
    async fn submit(&self, command: Command, deadline: Instant, forwarded: bool) -> Result<Decided, Undone> {
        let name = command.name();
        let bytes = encoded_len(&command);
        if bytes > COMMAND_BYTES_MAX {
            let why = format!("a command must be at most {COMMAND_BYTES_MAX} bytes (got {bytes})");
            return Err(Undone::Error(Refused::Invalid(why).into()));
        }
        self.must_be_known(&command, deadline, forwarded).await?;
        let (answer, answered) = oneshot::channel();
        let fate = Fate::default();
        let proposed = Proposed {
            command,
            bytes,
            answer,
            fate: fate.clone(),
            deadline,
            forwarded,
        };
        match tokio::time::timeout_at(deadline, self.shared.proposals.send(proposed)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(Undone::Error(self.closed())),
            Err(_) => return Err(Undone::retry("too many pending commands")),
        }
        match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(Undone::Error(self.closed())),
            Err(_) if fate.give_up() => Err(Undone::retry("no leader accepted the command in time")),
            Err(_) => Err(Undone::unknown(format_args!("{name} timed out"))),
        }
    }

    /// Waits until this node's state has every entry that was committed at the time of the call, and answers the index
    /// of the last of them. Concurrent callers share one round to the leader. Works on every member.
    ///
    /// # Errors
    ///
    /// [`MetaError::Retry`] if no leader is confirmed by a majority, or if this state does not get that far in time.
    pub async fn linearize(&self) -> Result<u64, MetaError> {
        if planted(Bug::ReadIndexLocal) {
            return Ok(self.applied_index());
        }
        self.read(false).await
    }

    /// Like [`Meta::linearize`], but only on the leader. `Ok` proves that this member led after the call, and that its
    /// state then had everything committed before.
    ///
    /// # Errors
    ///
    /// [`MetaError::Retry`] on a member that does not lead, or cannot prove it.
    pub async fn confirm_leadership(&self) -> Result<u64, MetaError> {
        self.read(true).await
    }

    /// No leader before this one has proved that it led by what it sent after this moment. `None` unless this member
    /// leads in `term`, and a majority of those that elected it says so: the caller takes it then that others led until
    /// now. After [`Meta::confirm_leadership`] a majority has spoken, except for members of the first release.
    ///
    /// Clocks of members may differ by the share `drift`.
    pub fn others_led_until(&self, term: u64, drift: f64) -> Option<Instant> {
        let leader = LeaderId {
            term,
            node_id: self.node().0,
        };
        let consensus = self.consensus().ok()?;
        let voters = metrics::voters_before(consensus.core.raft(), leader)?;
        consensus.followed.others_until(leader, &voters, drift)
    }

    /// `here`: only if this member leads.
    async fn read(&self, here: bool) -> Result<u64, MetaError> {
        let round = async {
            let index = self.read_index(here).await?;
            self.wait_applied(index).await?;
            Ok(index)
        };
        match tokio::time::timeout(self.shared.timing.propose_timeout, round).await {
            Ok(index) => index,
            Err(_) => Err(MetaError::Retry(match self.shared.engine {
                Engine::Consensus(_) => "timed out waiting for a confirmed leader".into(),
                Engine::Standalone(_) => "timed out waiting for the store to renew this node's lease".into(),
            })),
        }
    }

    async fn read_index(&self, here: bool) -> Result<u64, Undone> {
        let closed = || Undone::Error(self.closed());
        let consensus = match &self.shared.engine {
            Engine::Consensus(consensus) => consensus,
            Engine::Standalone(standalone) => {
                let is_current = standalone.confirm().await;
                return is_current.then(|| self.applied_index()).ok_or_else(closed);
            }
        };
        let (answer, answered) = oneshot::channel();
        let reader = Reader { answer, here };
        let queue = if here {
            &consensus.confirmers
        } else {
            &consensus.readers
        };
        queue.send(reader).await.map_err(|_| closed())?;
        answered.await.map_err(|_| closed())?
    }

    /// The current leader, as far as this member knows.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        match &self.shared.engine {
            Engine::Consensus(consensus) => consensus.router.leadership(),
            Engine::Standalone(standalone) => standalone.leadership(),
        }
    }

    /// Follows the leader and the owners of channels that seem to be gone, on a voter. They may still run.
    pub fn suspects(&self) -> watch::Receiver<BTreeSet<Suspect>> {
        self.shared.suspicions.subscribe()
    }

    /// A heartbeat of this process has arrived, so it is no suspect.
    pub fn heard_from(&self, node: NodeId, incarnation: Incarnation) {
        self.shared.suspicions.heartbeat(node, Some(incarnation));
    }

    /// For a group of one that no member will join. It needs no elections and no heartbeats, so their timers stop,
    /// which would otherwise wake an idle node. Does nothing in any other group.
    pub fn stay_alone(&self) {
        let is_alone = matches!(&self.members()[..], [only] if only.node == self.node());
        if is_alone && let Ok(raft) = self.raft() {
            raft.runtime_config().tick(false);
            raft.runtime_config().elect(false);
        }
    }

    /// Follows the index of the last applied entry that may have changed the set of channels, their owners, or whether
    /// they serve.
    pub fn channels_changed(&self) -> watch::Receiver<u64> {
        self.shared.machine.channels()
    }

    /// Follows the streams that are opened on a channel.
    pub fn opened_streams(&self, channel: ChannelId) -> OpenedStreams {
        self.shared.machine.openings().listen(channel)
    }

    /// The time that this member has spent applying entries.
    pub fn apply_costs(&self) -> ApplyCosts {
        self.shared.machine.costs()
    }

    /// Index of the last entry that this node's state contains; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        *self.shared.machine.applied().borrow()
    }

    /// Waits, without a time limit, until this node's state contains the entry at `index`.
    pub async fn wait_applied(&self, index: u64) -> Result<(), MetaError> {
        let mut applied = self.shared.machine.applied();
        tokio::select! {
            reached = applied.wait_for(|applied| *applied >= index) => {
                reached.map(drop).map_err(|_| self.closed())
            }
            why = self.failed() => Err(MetaError::Closed(why)),
        }
    }

    /// Reads of this node's state as it is now. It may be behind the group's.
    pub fn state(&self) -> StateReader {
        StateReader::new(self.shared.machine.state())
    }

    pub fn metrics(&self) -> GroupMetrics {
        match &self.shared.engine {
            Engine::Consensus(consensus) => metrics::read(consensus.core.raft(), self.applied_index()),
            Engine::Standalone(standalone) => standalone.metrics(self.node(), self.applied_index()),
        }
    }

    /// Resolves when the threads of this member have run another task, or the member has stopped. If that takes long, they
    /// are stuck.
    pub async fn turn(&self) {
        let (done, ran) = oneshot::channel::<()>();
        self.spawn(async move { drop(done) });
        // An error either way: nothing is sent.
        let _ = ran.await;
    }

    /// Ready when this member has failed and only a restart helps; the node stops then. Gives the reason. Never ready
    /// otherwise, also not after [`Meta::shutdown`].
    pub fn failed(&self) -> impl Future<Output = Arc<str>> + Send + 'static {
        let mut failed = self.shared.failed.clone();
        async move {
            let why = failed
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|why| why.clone());
            match why {
                Some(why) => why,
                None => std::future::pending().await,
            }
        }
    }

    /// Stops this member. Everything that was acknowledged is on disk; the outcome of commands on their way is unknown.
    /// The directory is free once this has returned and no clone and no [`StateReader`] is left.
    pub async fn shutdown(&self) {
        match &self.shared.engine {
            Engine::Consensus(consensus) => consensus.core.stop().await,
            Engine::Standalone(standalone) => standalone.stop().await,
        }
    }

    /// Runs a task on this member's threads.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.shared.engine {
            Engine::Consensus(consensus) => consensus.core.spawn(task),
            Engine::Standalone(standalone) => standalone.spawn(task),
        }
    }

    /// For everything that involves other members, which a node without consensus refuses.
    fn consensus(&self) -> Result<&Consensus, MetaError> {
        match &self.shared.engine {
            Engine::Consensus(consensus) => Ok(&**consensus),
            Engine::Standalone(_) => {
                let why = "a node that keeps no metadata on disk cannot be part of a cluster";
                Err(Refused::Invalid(why.into()).into())
            }
        }
    }

    fn raft(&self) -> Result<&Raft, MetaError> {
        Ok(self.consensus()?.core.raft())
    }

    fn router(&self) -> Result<&Router, MetaError> {
        Ok(&self.consensus()?.router)
    }

    fn closed(&self) -> MetaError {
        let why = self.shared.failed.borrow().clone();
        MetaError::Closed(why.unwrap_or_else(|| "it was shut down".into()))
    }
}

/// The log has decided, and this node's state does not show it in time. "Refused" would be misleading: the caller would
/// look for the reason in an old state.
fn not_seen(name: &str, refused: Option<Refused>) -> MetaError {
    match refused {
        Some(refused) => MetaError::Retry(
            format!("{name} was refused ({refused}), but this node has not caught up yet").into(),
        ),
        None => MetaError::Unknown(format!("{name} was applied, but this node has not caught up yet").into()),
    }
}
