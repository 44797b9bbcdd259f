//! A standalone node whose metadata need no disk: its log is in the object store ([`crate::bucket`]), or it has none.
//!
//! With one member there is nothing to agree on, so openraft is not used. The `sequencer` orders the commands.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use millrace_api::id::NodeId;
use millrace_metadata::version::Release;
use millrace_wal::ZoneStore;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::batcher::Proposed;
use super::metrics::{GroupMetrics, Role};
use super::options::{QUEUE, Timing};
use super::router::Leadership;
use super::runtime::{GroupRuntime, StopOnDrop};
use super::sequencer::{Destination, Sequencer};
use super::{Engine, Meta, Shared};
use crate::bucket::load::{self, Local};
use crate::bucket::owner::Owner;
use crate::bucket::takeover::take_over;
use crate::bucket::{StoreLease, StoreLog};
use crate::error::MetaError;
use crate::identity::Identity;
use crate::knowledge::Knowledge;
use crate::store::blocking::Blocking;
use crate::store::machine::Machine;

/// Time to finish the create under way and to write "stopped". Without that object the next start takes one lease longer.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Where a standalone node keeps its metadata log.
#[derive(Debug, Clone)]
pub enum Log {
    /// Nowhere: the metadata end with the process.
    Memory,
    /// In a store. This process takes the log over from any other.
    Store(StoreLog),
    /// In a store that is read once and never written. Commands are refused.
    ReadOnly(Arc<dyn ZoneStore>),
}

#[derive(Debug, Clone)]
pub struct StandaloneOptions {
    pub node: NodeId,
    pub log: Log,
    /// A directory for this process's copy of the metadata, emptied at every start. `None` keeps the copy in memory.
    pub cache: Option<PathBuf>,
    pub blocking: Blocking,
    /// Only [`Timing::propose_timeout`] applies.
    pub timing: Timing,
    /// Most commands that wait at a time.
    pub queue: usize,
    pub release: Release,
    /// See [`super::MetaOptions::knowledge`].
    pub knowledge: Option<Arc<dyn Knowledge>>,
}

impl StandaloneOptions {
    pub fn new(node: NodeId, log: Log) -> Self {
        Self {
            node,
            log,
            cache: None,
            blocking: Blocking::Pool,
            timing: Timing::default(),
            queue: QUEUE,
            release: Release::default(),
            knowledge: None,
        }
    }
}

impl Meta {
    /// Opens the metadata of a standalone node that keeps no log on disk. With [`Log::Store`] it fences the process that
    /// owns the log, and returns once that one's lease has expired and this one holds its own. It waits for a store that is
    /// unavailable.
    ///
    /// Cancel safe: once dropped, it sends no further request.
    ///
    /// # Errors
    ///
    /// [`MetaError::Unusable`] if the cache directory cannot be used, the store rejects the requests, or a newer process
    /// takes over meanwhile. [`MetaError::Store`] if an object is damaged, missing or of a newer version; the owner of the
    /// log is not fenced then.
    #[inline(never)]
    pub fn open_standalone(
        options: StandaloneOptions,
    ) -> Pin<Box<dyn Future<Output = Result<Self, MetaError>> + Send>> {
        Box::pin(open(options))
    }

    /// The lease that answers from [`Meta::state`] need, if the log is in a store that another process can take over.
    pub fn store_lease(&self) -> Option<StoreLease> {
        self.owner().map(|owner| owner.lease().clone())
    }

    /// Whether a newer process has taken over the log in the store. [`Meta::failed`] resolves then.
    pub fn is_superseded(&self) -> bool {
        self.owner().is_some_and(Owner::is_superseded)
    }

    fn owner(&self) -> Option<&Owner> {
        match &self.shared.engine {
            Engine::Standalone(standalone) => standalone.owner.as_deref(),
            Engine::Consensus(_) => None,
        }
    }
}

async fn open(options: StandaloneOptions) -> Result<Meta, MetaError> {
    let local = Local {
        cache: options.cache,
        blocking: options.blocking,
        knows: options.release.version_max,
        knowledge: options.knowledge.clone(),
    };
    let (machine, destination) = match options.log {
        Log::Memory => (local.empty().await?, Destination::Memory),
        Log::ReadOnly(store) => (load::read_only(store, &local).await?, Destination::ReadOnly),
        Log::Store(log) => {
            let owner = take_over(&log, &local).await?;
            (owner.machine().clone(), Destination::Store(Arc::new(owner)))
        }
    };
    let (proposals, proposed) = mpsc::channel(options.queue);
    let runtime = GroupRuntime::start(options.blocking)?;
    let running = StopOnDrop(runtime.clone());
    let (standalone, failed) =
        Standalone::start(runtime, options.node, machine.clone(), destination, proposed);
    let shared = Arc::new(Shared {
        engine: Engine::Standalone(Box::new(standalone)),
        machine,
        identity: Identity {
            cluster: None,
            node: options.node,
            directory: None,
        },
        incarnation: Mutex::default(),
        successor_ranks: Default::default(),
        suspicions: Default::default(),
        proposals,
        timing: options.timing,
        blocking: options.blocking,
        release: options.release,
        knowledge: options.knowledge,
        failed,
    });
    let meta = Meta::new(shared, Some(running));
    if let Some(lease) = meta.store_lease() {
        tokio::select! {
            biased;
            why = meta.failed() => {
                meta.shutdown().await;
                return Err(MetaError::Unusable(why));
            }
            () = lease.valid() => {}
        }
    }
    Ok(meta)
}

/// The running tasks.
pub(super) struct Standalone {
    runtime: GroupRuntime,
    owner: Option<Arc<Owner>>,
    leadership: watch::Sender<Leadership>,
    stopping: watch::Sender<bool>,
    /// `true` once no more commands are taken. Closed when all tasks are gone.
    ended: watch::Receiver<bool>,
}

/// How the tasks report their end.
#[derive(Clone)]
struct Reporter {
    lease: Option<StoreLease>,
    failed: watch::Sender<Option<Arc<str>>>,
    ended: watch::Sender<bool>,
}

impl Standalone {
    /// Also returns the receiver for the reason of a failure.
    fn start(
        runtime: GroupRuntime,
        node: NodeId,
        machine: Arc<Machine>,
        destination: Destination,
        proposed: mpsc::Receiver<Proposed>,
    ) -> (Self, watch::Receiver<Option<Arc<str>>>) {
        let owner = match &destination {
            Destination::Store(owner) => Some(owner.clone()),
            Destination::Memory | Destination::ReadOnly => None,
        };
        let term = owner.as_ref().map_or(1, |owner| owner.term());
        let reporter = Reporter {
            lease: owner.as_ref().map(|owner| owner.lease().clone()),
            failed: watch::Sender::new(None),
            ended: watch::Sender::new(false),
        };
        let (failed, ended) = (reporter.failed.subscribe(), reporter.ended.subscribe());
        if let Some(owner) = &owner {
            let (renewing, writing) = (owner.clone(), owner.clone());
            runtime.spawn(
                reporter
                    .clone()
                    .run(async move { Err(renewing.keep_lease().await) }),
            );
            runtime.spawn(
                reporter
                    .clone()
                    .run(async move { Err(writing.keep_states().await) }),
            );
        }
        let sequencer = Sequencer {
            node,
            term,
            machine,
            destination,
        };
        let (stopping, stop) = watch::channel(false);
        runtime.spawn(reporter.run(sequencer.run(proposed, stop)));
        let leadership = watch::Sender::new(Leadership {
            term,
            leader: Some(node),
            leads: true,
        });
        let standalone = Self {
            runtime,
            owner,
            leadership,
            stopping,
            ended,
        };
        (standalone, failed)
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Waits until this process's state is known to be current. `false` if it has stopped or failed instead.
    pub async fn confirm(&self) -> bool {
        if self.has_ended() {
            return false;
        }
        let Some(owner) = &self.owner else {
            return true;
        };
        if owner.lease().is_valid() {
            return true;
        }
        tokio::select! {
            biased;
            () = until_true(self.ended.clone()) => false,
            () = owner.lease().valid() => true,
        }
    }

    pub fn metrics(&self, node: NodeId, applied_index: u64) -> GroupMetrics {
        let role = if self.has_ended() {
            Role::Stopped
        } else {
            Role::Leader
        };
        let term = self.leadership.borrow().term;
        GroupMetrics {
            role,
            term,
            leader: Some(node.0),
            last_log_index: applied_index,
            applied_index,
            snapshot_index: 0,
            purged_index: 0,
            voters: vec![node.0],
            learners: Vec::new(),
        }
    }

    pub async fn stop(&self) {
        self.stopping.send_replace(true);
        if let Some(owner) = &self.owner {
            owner.lease().end();
        }
        let mut ended = self.ended.clone();
        if tokio::time::timeout(STOP_TIMEOUT, until_true(ended.clone()))
            .await
            .is_err()
        {
            tracing::warn!(
                "timed out recording the stop in the store; the next start will wait for the lease"
            );
        }
        self.runtime.end().await;
        // On the caller's threads the tasks end a little later, and they hold the cache directory.
        while ended.changed().await.is_ok() {}
    }

    fn has_ended(&self) -> bool {
        *self.stopping.borrow() || *self.ended.borrow()
    }
}

impl Reporter {
    /// Runs a task until it or any other of them ends.
    async fn run(self, task: impl Future<Output = Result<(), MetaError>>) {
        // Pinned here, so that callers that wait for the task find the reason by the time it is dropped.
        let mut task = std::pin::pin!(AssertUnwindSafe(task).catch_unwind());
        let failure = tokio::select! {
            biased;
            () = until_true(self.ended.subscribe()) => return,
            result = &mut task => match result {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(_) => Some("a metadata task panicked".to_owned()),
            },
        };
        if let Some(lease) = &self.lease {
            lease.end();
        }
        if let Some(why) = failure {
            tracing::error!(why, "this node accepts no further metadata commands");
            self.failed.send_replace(Some(why.into()));
        }
        self.ended.send_replace(true);
    }
}

/// Also resolves when the sender is gone.
async fn until_true(mut flag: watch::Receiver<bool>) {
    let _ = flag.wait_for(|set| *set).await;
}
