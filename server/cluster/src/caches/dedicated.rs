//! A dedicated cache: it answers the nodes of its availability zone, announces itself and checks its stores.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_raft::group::{Blocking, GroupRuntime, MemberSlot};
use millrace_raft::grpc::{self, GrpcTransport, Tls};
use millrace_raft::identity::Identity;
use millrace_server_base::config::{ClusterConfig, ExpressConfig};
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_channel::chunk_reader::ChunkReader;
use millrace_server_channel::peer::pb;
use millrace_server_segments::cache::zone::CacheService;
use millrace_server_segments::cache::{PageCache, PageCacheOptions};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;

use super::ANNOUNCEMENTS_PER_TTL;
use super::announcer::Announcer;
use super::stores::{CacheStores, Layout, Proof};
use crate::conditions::told;
use crate::error::ClusterError;
use crate::network::{Connector, accepted, listen};

/// Time between two looks at the markers.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// An announcement that failed is repeated after this part of the interval.
const RETRIES_PER_INTERVAL: u32 = 4;
/// After so many heartbeats every node has heard of a goodbye.
const HEARTBEATS_AFTER_GOODBYE: u32 = 2;
/// A cache answers one request for pages at a time for so many bytes of capacity. A request holds a quarter of that.
const CAPACITY_PER_ANSWER: usize = 16 << 20;
const ANSWERING_MIN: usize = 16;
const ANSWERING_MAX: usize = 256;

pub struct DedicatedOptions {
    pub cluster: ClusterConfig,
    pub store: Option<String>,
    pub express: Option<ExpressConfig>,
    /// Bytes that are kept of each kind.
    pub page_bytes: usize,
    pub piece_bytes: usize,
    pub footer_bytes: usize,
    /// A stop takes no longer.
    pub stop_timeout: Duration,
}

/// The cache's memory and what is wrong with it. Clones share everything.
#[derive(Clone)]
pub struct CacheState {
    pub pages: Arc<PageCache>,
    pub chunks: Arc<ChunkReader>,
    proof: watch::Sender<Proof>,
    unused: Arc<Mutex<Option<String>>>,
}

impl CacheState {
    /// Why the leader does not name this cache to nodes; `None` if it does.
    pub fn unused(&self) -> Option<String> {
        self.unused.lock().clone()
    }

    /// What is wrong with its stores, by their numbers.
    pub fn troubles(&self) -> Vec<(u32, String)> {
        self.proof.borrow().troubles.clone()
    }
}

/// A cache whose port is open.
pub struct Dedicated {
    presence: Presence,
    stores: CacheStores,
    service: CacheService,
    stop_timeout: Duration,
    port: AbortOnDropHandle<()>,
}

/// What the cache says of itself, and the way to the leader.
struct Presence {
    zone: String,
    address: String,
    announcer: Announcer,
    state: CacheState,
    lifecycle: Lifecycle,
}

impl Dedicated {
    /// Listens on the cluster address. `tls` holds the files of the settings; the caller keeps it up to date.
    pub async fn open(
        options: DedicatedOptions,
        tls: Option<Tls>,
        lifecycle: Lifecycle,
        env: &Env,
    ) -> Result<Self, ClusterError> {
        let cluster = options.cluster;
        let slot = MemberSlot::of_stopped(Identity {
            cluster: Some(ClusterId::of_name(&cluster.name)),
            node: cluster.node,
            // Every call names one.
            directory: Some(DirectoryId(env.random_u128())),
        });
        let stores = CacheStores::new(options.store, options.express, env)?;
        let answering = (options.page_bytes / CAPACITY_PER_ANSWER).clamp(ANSWERING_MIN, ANSWERING_MAX);
        let of_pages = PageCacheOptions {
            capacity_bytes: options.page_bytes as u64,
            downloads_max: answering,
            ..PageCacheOptions::default()
        };
        let chunks = ChunkReader::new(stores.wals.clone(), options.footer_bytes, options.piece_bytes, 0);
        let state = CacheState {
            pages: PageCache::dedicated(stores.segments.clone(), &of_pages, cluster.node),
            chunks: Arc::new(chunks),
            proof: watch::Sender::new(Proof::default()),
            unused: Arc::new(Mutex::new(Some("no leader has answered yet".to_owned()))),
        };
        let service = CacheService::new(answering);
        let listener = listen(env, cluster.cluster_addr).await?;
        let port = AbortOnDropHandle::new(tokio::spawn(grpc::serve(
            accepted(listener),
            Routes::from(service.clone().router()),
            slot.clone(),
            tls.clone(),
            cluster.connections_max,
        )));
        let runtime = GroupRuntime::start(Blocking::Inline)?;
        let transport = GrpcTransport::new(Connector(env.clone()), tls, slot, runtime);
        let interval = cluster.lease.ttl / ANNOUNCEMENTS_PER_TTL;
        let presence = Presence {
            zone: cluster.zone,
            address: cluster.cluster_advertise,
            announcer: Announcer::new(transport, cluster.peers, interval),
            state,
            lifecycle,
        };
        Ok(Self {
            presence,
            stores,
            service,
            stop_timeout: options.stop_timeout,
            port,
        })
    }

    pub fn state(&self) -> CacheState {
        self.presence.state.clone()
    }

    /// Serves until `stop`, and then until the nodes have heard its goodbye. An error says why it must not go on.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), String> {
        let (layout, layouts) = watch::channel(None);
        let state = self.state();
        let ended = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            why = check_stores(&mut self.stores, layouts, &state, &self.service) => Err(why),
            never = self.presence.keep_announcing(&layout) => match never {},
        };
        if ended.is_err() {
            self.service.close();
        }
        let lingers = ended.is_ok() && state.unused().is_none();
        // Otherwise the leader drops this cache when it has been silent for a lease.
        let _ = timeout(self.stop_timeout, self.presence.leave(lingers)).await;
        self.service.close();
        self.port.abort();
        ended
    }
}

/// Looks at the stores whenever the leader names others, and regularly. Returns why the cache must not go on.
async fn check_stores(
    stores: &mut CacheStores,
    mut layouts: watch::Receiver<Option<Layout>>,
    state: &CacheState,
    service: &CacheService,
) -> String {
    loop {
        let layout = layouts.borrow_and_update().clone();
        if let Some(layout) = layout {
            let proof = match stores.look(&layout).await {
                Ok(proof) => proof,
                Err(why) => return why,
            };
            if proof.serves.is_some() {
                service.serve(&state.pages, state.chunks.clone(), layout.cell_id());
            }
            if *state.proof.borrow() != proof {
                state.proof.send_replace(proof);
            }
        }
        // The sender outlives this function.
        let _ = timeout(LOOK_INTERVAL, layouts.changed()).await;
    }
}

impl Presence {
    async fn keep_announcing(&mut self, layout: &watch::Sender<Option<Layout>>) -> Infallible {
        let mut proofs = self.state.proof.subscribe();
        loop {
            let request = self.request(false);
            let answer = self.announcer.announce(&request).await;
            let mut pause = self.announcer.interval();
            let unused = match answer {
                Ok(announced) => {
                    let stores = announced.stores;
                    let named = announced.cell.map(|cell| Layout { cell, stores });
                    if *layout.borrow() != named {
                        layout.send_replace(named);
                    }
                    (!announced.in_use)
                        .then(|| "its store does not answer, or is not the cluster's".to_owned())
                }
                Err(why) => {
                    pause /= RETRIES_PER_INTERVAL;
                    Some(why)
                }
            };
            if unused.is_none() && !self.lifecycle.is_ready() {
                tracing::info!(zone = %self.zone, express = request.express, "serving the nodes of this zone");
                self.lifecycle.set_ready();
            }
            *self.state.unused.lock() = unused;
            // The sender is in `self`.
            let _ = timeout(pause, proofs.changed()).await;
        }
    }

    /// Says goodbye. If it `lingers`, returns only when the nodes have heard of it.
    async fn leave(&mut self, lingers: bool) {
        let request = self.request(true);
        match self.announcer.announce(&request).await {
            Ok(_) if lingers => sleep(HEARTBEATS_AFTER_GOODBYE * self.announcer.interval()).await,
            Ok(_) => {}
            Err(why) => tracing::info!(why, "failed to tell the leader that this cache is stopping"),
        }
    }

    fn request(&self, leaving: bool) -> pb::AnnounceRequest {
        let proof = self.state.proof.borrow().clone();
        let mut conditions = self.lifecycle.conditions();
        // The leader knows by itself whether the cache is in use.
        conditions.retain(|condition| !condition.unready);
        pb::AnnounceRequest {
            zone: self.zone.clone(),
            address: self.address.clone(),
            serves: proof.serves,
            express: proof.express,
            leaving,
            conditions: told(&conditions),
            bytes: self.state.pages.kept_bytes(),
            capacity_bytes: self.state.pages.capacity_bytes(),
        }
    }
}
