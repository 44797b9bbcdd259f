//! The running member: its stores, the consensus core of openraft, and the threads of both.

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_metadata::error::StoreError;
use openraft::StorageHelper;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::storage::RaftLogStorage;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::age;
use super::options::{self, MetaOptions};
use super::purge::{Laggards, Purger};
use super::runtime::{GroupRuntime, StopOnDrop};
use crate::error::MetaError;
use crate::identity::Identity;
use crate::knowledge::Knowledge;
use crate::network::{Book, Contact, Followed, Network, Transfers};
use crate::store::blocking::Blocking;
use crate::store::dir::{MetaDir, Owner};
use crate::store::incarnations::Incarnations;
use crate::store::log::{Held, LogStore};
use crate::store::machine::{Machine, Raft, StateMachine};
use crate::types::TypeConfig;

/// Milliseconds to wait for the log to be closed after the consensus has ended.
const RELEASE_TURNS: u32 = 1_000;

pub struct Core {
    raft: Raft,
    runtime: GroupRuntime,
    log: Held,
    is_stopping: Arc<AtomicBool>,
}

/// The parts of a member once its directory is open.
pub struct Started {
    pub running: StopOnDrop,
    pub core: Core,
    pub machine: Arc<Machine>,
    pub identity: Identity,
    pub incarnations: Arc<Incarnations>,
    pub book: Book,
    pub contact: Contact,
    pub followed: Followed,
    pub laggards: Laggards,
}

impl Core {
    pub async fn start(options: MetaOptions) -> Result<Started, MetaError> {
        let runtime = match &options.runtime {
            Some(runtime) => runtime.clone(),
            None => GroupRuntime::start(options.blocking)?,
        };
        // Made before the first await, so that a cancelled start also waits for the databases to close.
        let running = StopOnDrop(runtime.clone());
        let started = AbortOnDropHandle::new(runtime.handle().spawn(start(options))).await;
        let started = started.map_err(|error| MetaError::Closed(error.to_string().into()));
        match started.and_then(|started| started) {
            Ok(parts) => {
                let laggards = parts.purger.laggards();
                runtime.spawn(parts.purger.run());
                Ok(Started {
                    running,
                    core: Self {
                        raft: parts.raft,
                        runtime,
                        log: parts.log,
                        is_stopping: Arc::default(),
                    },
                    machine: parts.machine,
                    identity: parts.identity,
                    incarnations: parts.incarnations,
                    book: parts.book,
                    contact: parts.contact,
                    followed: parts.followed,
                    laggards,
                })
            }
            Err(error) => {
                runtime.end().await;
                Err(error)
            }
        }
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Gives the reason when the core ends without having been stopped. Ends it if `machine` differs from the leader's.
    pub fn watch_failure(&self, machine: &Machine) -> watch::Receiver<Option<Arc<str>>> {
        let (failed, watched) = watch::channel(None);
        // `role` changes less often than `metrics`, and closes when the core has ended.
        let (metrics, mut role) = (self.raft.metrics(), self.raft.server_metrics());
        let (raft, mismatch) = (self.raft.clone(), machine.sums().mismatch());
        let is_stopping = self.is_stopping.clone();
        self.spawn(async move {
            let mut mismatch = std::pin::pin!(mismatch);
            let mut gone = false;
            loop {
                let state = metrics.borrow_watched().running_state.clone();
                let fatal = match state {
                    Err(Fatal::Stopped) if is_stopping.load(SeqCst) => return,
                    // The core stops without an error when its state machine is gone.
                    Err(Fatal::Stopped) => "the Raft state machine panicked".to_owned(),
                    Err(fatal) => fatal.to_string(),
                    // The core gives a reason when it ends, unless it panics.
                    Ok(()) if gone => "the Raft task panicked".to_owned(),
                    Ok(()) => tokio::select! {
                        biased;
                        error = &mut mismatch => error.to_string(),
                        changed = role.changed() => {
                            gone = changed.is_err();
                            continue;
                        }
                    },
                };
                tracing::error!(fatal, "the metadata group has failed");
                failed.send_replace(Some(fatal.into()));
                // After a mismatch it is still running. The failure is reported already.
                let _ = raft.shutdown().await;
                drop(raft);
                // Keeps the reason for everybody who asks later.
                return failed.closed().await;
            }
        });
        watched
    }

    pub async fn stop(&self) {
        self.is_stopping.store(true, SeqCst);
        let raft = self.raft.clone();
        // The task ends even if the caller goes away.
        let stopped = self
            .runtime
            .handle()
            .spawn(async move { raft.shutdown().await.map_err(|error| error.to_string()) });
        match stopped.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(error, "the metadata group did not stop cleanly"),
            // It was stopped before.
            Err(error) if error.is_cancelled() => {}
            Err(error) => tracing::warn!(%error, "the metadata group did not stop cleanly"),
        }
        self.runtime.end().await;
        // On the caller's threads a task of the consensus may end a little later than the consensus itself.
        for _ in 0..RELEASE_TURNS {
            if !self.log.is_held() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

struct Parts {
    raft: Raft,
    machine: Arc<Machine>,
    identity: Identity,
    incarnations: Arc<Incarnations>,
    book: Book,
    contact: Contact,
    followed: Followed,
    purger: Purger,
    log: Held,
}

async fn start(options: MetaOptions) -> Result<Parts, MetaError> {
    let config = Arc::new(options::config(&options)?);
    let (blocking, knowledge) = (options.blocking, options.knowledge.clone());
    let owner = Owner {
        node: options.node,
        cluster: options.cluster,
        directory: options.directory,
        knows: options.release.version_max,
    };
    let path = options.dir.clone();
    let opened = blocking
        .run(move || Ok(open_stores(path, owner, blocking, knowledge)))
        .await?;
    let Opened {
        mut log,
        machine,
        identity,
        incarnations,
    } = opened?;
    let held = log.held();
    // Known from here on, before the member can vote or report an entry as stored.
    options.slot.introduce(identity);
    let unreadable = |error: std::io::Error| StoreError::io("read log", error);
    let last = RaftLogStorage::get_log_state(&mut log)
        .await
        .map_err(unreadable)?;
    let applied = machine.state().applied()?;
    let has = [
        last.last_log_id.map(|at| at.index),
        // A snapshot may have been installed just before a crash, with the log not yet truncated.
        applied.last.map(|at| at.index),
    ];
    let own = age::Own {
        identity,
        last_log_index: has.into_iter().flatten().max().unwrap_or(0),
        incarnations: &incarnations,
    };
    let mut state = StateMachine(machine.clone());
    let members = StorageHelper::<TypeConfig, _, _>::new(&mut log, &mut state)
        .get_membership()
        .await
        .map_err(|error| StoreError::io("read membership", error))?;
    let members: Vec<_> = members
        .effective()
        .nodes()
        .map(|(id, member)| (NodeId(*id), member.address.clone()))
        .collect();
    age::check(own, members.into_iter(), options.transport.clone(), &machine).await?;
    let (book, followed) = (Book::default(), Followed::start());
    let transfers = Transfers::default();
    let contact = Contact::new(options.node.0, options.timing.election_timeout_max);
    let network = Network {
        transport: options.transport.clone(),
        blocking,
        book: book.clone(),
        contact: contact.clone(),
        followed: followed.clone(),
        transfers: transfers.clone(),
    };
    let node = options.node.0;
    let raft = Raft::new(node, config, network, log.clone(), StateMachine(machine.clone())).await;
    let raft = raft.map_err(|fatal| failed("start", fatal))?;
    let purger = Purger::new(raft.clone(), log, machine.clone(), transfers, &options);
    Ok(Parts {
        raft,
        machine,
        identity,
        incarnations,
        book,
        contact,
        followed,
        purger,
        log: held,
    })
}

/// The content of a data directory.
struct Opened {
    log: LogStore,
    machine: Arc<Machine>,
    identity: Identity,
    incarnations: Arc<Incarnations>,
}

fn open_stores(
    path: PathBuf,
    owner: Owner,
    blocking: Blocking,
    knowledge: Option<Arc<dyn Knowledge>>,
) -> Result<Opened, MetaError> {
    let dir = MetaDir::open(&path, owner)?;
    let (log_path, identity) = (dir.log(), dir.identity());
    let log = LogStore::open(&log_path, blocking)?;
    let incarnations = Arc::new(Incarnations::open(dir.incarnations())?);
    let machine = Machine::open(dir, blocking, knowledge)?;
    if !log.reconcile_vote(&machine)? {
        let why = format!(
            "the metadata log {} is missing or older than the state beside it. In a cluster, replace this node. \
             Otherwise, restore the whole data directory or a backup",
            log_path.display()
        );
        return Err(MetaError::Unusable(why.into()));
    }
    Ok(Opened {
        log,
        machine,
        identity,
        incarnations,
    })
}

pub fn failed(what: &str, error: impl std::fmt::Display) -> MetaError {
    MetaError::Closed(format!("{what}: {error}").into())
}
