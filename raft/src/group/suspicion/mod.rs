//! Failure detection. Voters watch the leader, and the leader watches the owners of channels. Other voters only keep a
//! connection to each owner, so that a new leader knows which release a lost owner ran.
//!
//! A suspicion decides when to act, never what is safe: proxies and firewalls also refuse connections for running nodes.
//!
//! Ordinary traffic shows that a process runs. A probe is sent only after a pause in that, or when the connection ends.
//! It is a [`Call::Identify`], which needs neither a quorum nor a disk. `observation` decides, and `election` replaces a
//! suspected leader.

mod election;
mod observation;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{Incarnation, NodeId};
use millrace_metadata::error::StoreError;
use millrace_metadata::version::Version;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use self::observation::Observation;
use super::Timing;
use super::router::Router;
use crate::codec::forward;
use crate::network::{Call, Contact, Peer};
use crate::reader::StateReader;

/// A process that was not heard for this long is probed. Longer than the default interval of Raft's heartbeats.
const QUIET: Duration = Duration::from_millis(400);
/// Silence is counted in these steps, so a stall of this member counts as one, however long it was.
const TICK: Duration = Duration::from_millis(100);
/// After the first failed probe. Longer than the transport's first backoff, so that it connects again.
const SECOND_PROBE_AFTER: Duration = Duration::from_millis(25);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A process that seems to be gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suspect {
    pub node: NodeId,
    /// `None` if it has never registered.
    pub incarnation: Option<Incarnation>,
    /// The newest cluster version that it knows, as it has said itself.
    pub version_max: Version,
}

/// A node, and its registered incarnation.
type Process = (NodeId, Option<Incarnation>);

/// What this member has seen of the processes that it watches. Clones share it.
#[derive(Clone, Default)]
pub struct Suspicions {
    observations: Arc<Mutex<BTreeMap<Process, Observation>>>,
    suspects: watch::Sender<BTreeSet<Suspect>>,
}

impl Suspicions {
    pub fn subscribe(&self) -> watch::Receiver<BTreeSet<Suspect>> {
        self.suspects.subscribe()
    }

    pub fn suspects(&self, node: NodeId) -> bool {
        self.suspects.borrow().iter().any(|it| it.node == node)
    }

    /// A heartbeat has arrived. Those of Raft name no incarnation, and count for any.
    pub fn heartbeat(&self, node: NodeId, incarnation: Option<Incarnation>) {
        self.change(|all| {
            let is_sender =
                |(it, its): &Process| *it == node && (incarnation.is_none() || *its == incarnation);
            for (_, observation) in all.iter_mut().filter(|(process, _)| is_sender(process)) {
                observation.heartbeat(Instant::now());
            }
        });
    }

    /// `None` if the process is no longer watched.
    fn observe<T>(&self, process: Process, event: impl FnOnce(&mut Observation) -> T) -> Option<T> {
        self.change(|all| all.get_mut(&process).map(event))
    }

    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<Process, Observation>) -> T) -> T {
        let mut all = self.observations.lock();
        let result = change(&mut all);
        let suspects = all.iter().filter_map(|(&(node, incarnation), observation)| {
            Some(Suspect {
                node,
                incarnation,
                version_max: observation.suspected()?,
            })
        });
        let suspects = BTreeSet::from_iter(suspects);
        if *self.suspects.borrow() != suspects {
            self.suspects.send_replace(suspects);
        }
        result
    }
}

/// Keeps [`Suspicions`] up to date.
pub struct Detector {
    pub router: Router,
    pub contact: Contact,
    pub state: StateReader,
    pub suspicions: Suspicions,
    pub timing: Timing,
}

impl Detector {
    /// Runs as long as the member. `registrations` changes with nodes and owners.
    pub async fn run(self, registrations: watch::Receiver<u64>) {
        tokio::select! {
            biased;
            () = election::run(&self.router.raft, &self.suspicions) => {}
            () = self.watch_all(registrations) => {}
        }
    }

    async fn watch_all(&self, mut registrations: watch::Receiver<u64>) {
        let mut role = self.router.raft.server_metrics();
        let (mut watchers, mut watched) = (FuturesUnordered::new(), BTreeMap::<Process, AbortHandle>::new());
        loop {
            let now = role.borrow_and_update().clone();
            let wanted = match now.state {
                ServerState::Learner | ServerState::Shutdown => Ok(BTreeSet::new()),
                _ => self.owners_and(now.current_leader.map(NodeId)),
            };
            // An error ends the member.
            let mut wanted = wanted.unwrap_or_default();
            wanted.retain(|(node, _)| node.0 != now.id);
            self.suspicions.change(|observations| {
                for (process, watcher) in watched.extract_if(.., |it, _| !wanted.contains(it)) {
                    watcher.abort();
                    observations.remove(&process);
                }
                for process in wanted {
                    watched.entry(process).or_insert_with(|| {
                        observations.insert(
                            process,
                            Observation::new(self.timing.silence_max(), Instant::now()),
                        );
                        let (watcher, handle) = abortable(self.watch(process));
                        watchers.push(watcher);
                        handle
                    });
                }
            });
            tokio::select! {
                biased;
                changed = role.changed() => if changed.is_err() {
                    return;
                },
                Ok(()) = registrations.changed() => {}
                Some(_) = watchers.next() => {}
            }
        }
    }

    fn owners_and(&self, leader: Option<NodeId>) -> Result<BTreeSet<Process>, StoreError> {
        let channels = self.state.cached_channels()?;
        let owners = channels.iter().filter_map(|channel| channel.owner);
        let owners = owners.map(|it| Ok((it.node, Some(it.incarnation))));
        let leader = leader.map(|node| Ok((node, self.state.node(node)?.map(|it| it.incarnation))));
        owners.chain(leader).collect()
    }

    /// Returns `None` once the process is no longer watched.
    async fn watch(&self, process: Process) -> Option<()> {
        loop {
            let Some(peer) = self.router.peer(process.0) else {
                sleep(PROBE_INTERVAL).await;
                continue;
            };
            self.probe(process, &peer).await?;
            let seen = |it: &mut Observation| (it.is_reachable(), it.has_failed_once());
            match self.suspicions.observe(process, seen)? {
                (true, _) => tokio::select! {
                    biased;
                    () = self.router.transport.disconnected(&peer) => {}
                    quiet = self.until_quiet(process) => quiet?,
                },
                (false, true) => sleep(SECOND_PROBE_AFTER).await,
                (false, false) => sleep(PROBE_INTERVAL).await,
            }
        }
    }

    async fn until_quiet(&self, process: Process) -> Option<()> {
        let mut leadership = self.router.leadership();
        loop {
            // Only a leader and its followers have ordinary traffic.
            leadership
                .wait_for(|it| it.leads || it.leader == Some(process.0))
                .await
                .ok()?;
            let silence = self.heard_at(process)?.elapsed();
            if planted(Bug::OwnStallCounts) && silence >= self.timing.silence_max() {
                self.suspicions.observe(process, |it| it.waited(silence));
            }
            if silence >= QUIET {
                return Some(());
            }
            sleep_until(Instant::now() + QUIET - silence).await;
        }
    }

    /// Also takes in the node's answers to Raft's requests.
    fn heard_at(&self, process: Process) -> Option<Instant> {
        let contact = self.contact.answered_at(process.0.0);
        self.suspicions.observe(process, |observation| {
            contact.into_iter().for_each(|at| observation.contact(at));
            observation.heard_at
        })
    }

    async fn probe(&self, process: Process, peer: &Peer) -> Option<()> {
        let call =
            self.router
                .transport
                .call(peer, Call::Identify, Vec::new(), 2 * self.timing.silence_max());
        let mut call = pin!(call);
        let answer = loop {
            tokio::select! {
                biased;
                answer = &mut call => break answer,
                () = sleep(TICK) => {
                    self.heard_at(process)?;
                    self.suspicions.observe(process, |it| it.waited(TICK))?;
                }
            }
        };
        let introduction = answer.ok().and_then(|it| forward::decode_introduction(&it).ok());
        self.suspicions
            .observe(process, |observation| match introduction {
                Some(it) if (it.identity.node, it.incarnation) == process => {
                    observation.answered(it.release.version_max, Instant::now());
                }
                _ => observation.failed(),
            })
    }
}
