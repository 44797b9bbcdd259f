//! The one place where a node is wired: metadata, store, channels, frontend, listener, background work.

mod access;
mod audit;
pub mod cache;
pub(crate) mod certificates;
mod channels;
mod check;
mod frontend;
pub mod in_store;
pub mod init_file;
mod membership;
mod port;
pub mod recover;
mod space;
mod storage;
mod upkeep;
mod waiting;
mod warnings;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::BoxFuture;
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, NodeId};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_raft::identity::Fenced;
use millrace_raft::version::TooNew;
use millrace_server_cluster::recover::fence;
use millrace_wal::{LogSettings, Zone};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use self::access::AccessError;
use self::certificates::Certificates;
use self::channels::{channel_failure, parts};
pub use self::check::check;
pub use self::warnings::warnings;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::Limits;
use millrace_server_base::memory::Memory;
use millrace_server_base::metrics::Registry;
use millrace_server_base::patience::retry;
use millrace_server_base::space::{Monitor, Space};
use millrace_server_base::tls::{Tls, TlsError};
use millrace_server_base::traces::{self, Exports, Tracer};
use millrace_server_base::usage::Usage;
use millrace_server_base::usage::reports::Reports;
use millrace_server_channel::claims::{ClaimError, Claims};
use millrace_server_channel::losses::{LossError, Survey};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::recovery::RecoveryError;
use millrace_server_cluster::backup::Backups;
use millrace_server_cluster::holds::Holds;
use millrace_server_cluster::leader::Control;
use millrace_server_cluster::leader::balance::MoveLog;
use millrace_server_cluster::ownership::ExitReason;
use millrace_server_cluster::tasks::cell::Cell;
use millrace_server_cluster::tasks::index::Indexing;
use millrace_server_cluster::tasks::replace_alone::Replacement;
use millrace_server_cluster::tasks::usage::StoredBytes;
use millrace_server_cluster::zones::express::ExpressZones;
use millrace_server_cluster::zones::replace::ReplaceError;
use millrace_server_cluster::zones::standard::{self, StoreError};
use millrace_server_cluster::zones::stores::Stores;
use millrace_server_cluster::zones::{self};
use millrace_server_cluster::{ClusterError, removal};
use millrace_server_protocols::grpc;
use millrace_server_protocols::http;
use millrace_server_protocols::listener::Server;
use millrace_server_protocols::web::{self, HttpOptions};
use millrace_server_service::access::Entrance;
use millrace_server_service::audit::{Audit, AuditError};
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::Frontend;
use millrace_server_service::operations::ServiceParts;
use millrace_server_service::traffic::Traffic;

use crate::admin::relay::Relay;
use crate::admin::service::AdminService;
use crate::config::{AuthConfig, ConfigError, MetadataMode, NodeConfig, Role};
use crate::data_dir::{DataDir, DataDirError, socket_in};
use crate::node::channels::TakingOver;
use crate::node::init_file::{Declaration, InitError};
use crate::node::membership::Membership;
use crate::node::port::Port;
use crate::node::storage::Storage;
use crate::node::upkeep::Upkeep;
use crate::overview::{self, Source, Totals};
use crate::telemetry::conditions::{self, Watch};
use crate::telemetry::metrics;

/// A node that starts waits so long for its Express zones to show what they are, and serves without those that do not.
const ZONES_PATIENCE: Duration = Duration::from_secs(2);

/// A worker that has released its channels refuses forwarded requests for this long, until the other nodes know of the
/// release. An append that is on a link when it closes has an unknown outcome.
const LINGER: Duration = Duration::from_millis(500);

/// How long a node that is to stop waits for another to lead.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Wal(#[from] millrace_wal::WalError),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error("failed to recover channel {channel}: {cause}")]
    Recovery {
        channel: ChannelId,
        cause: RecoveryError,
    },
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Loss(#[from] LossError),
    #[error(transparent)]
    Recovered(#[from] recover::RecoverError),
    #[error("{0}")]
    Channels(String),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("failed to listen on {addr}: {cause}")]
    Listen { addr: SocketAddr, cause: std::io::Error },
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("--otlp: {0}")]
    Traces(String),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error("--audit: {0}")]
    Audit(#[from] AuditError),
    #[error("--access-log: {0}")]
    AccessLog(String),
    #[error("--limits: {0}")]
    Limits(String),
    #[error("{0}")]
    Frontend(String),
    #[error("--express-replace: {0}")]
    Replace(#[from] ReplaceError),
    #[error(
        "superseded: a newer process has taken over this store; only one process can use it at a time, and \
         the newer one has everything that this one acknowledged"
    )]
    Superseded,
    #[error("the node was stopped while it started")]
    Interrupted,
}

/// How a node ended.
#[derive(Debug)]
pub enum Ended {
    /// Asked to: what was accepted is durable and answered.
    Stopped,
    /// It must not or cannot go on; the text says why and is meant for the operator.
    Failed(String),
}

/// A node that serves.
pub struct Node {
    _data_dir: Option<DataDir>,
    config: NodeConfig,
    meta: Meta,
    channels: Channels,
    frontend: Arc<Frontend>,
    usage: Arc<Reports>,
    express: Option<ExpressZones>,
    claims: Claims,
    backups: Backups,
    lifecycle: Lifecycle,
    http: Server,
    traffic: Traffic,
    /// For the owner of the data directory.
    socket: Option<Server>,
    ownership: JoinHandle<Result<(), ExitReason>>,
    stop: Stops,
    tasks: JoinSet<()>,
    /// `None` without a collector.
    traces: Option<Exports>,
}

/// What every part of a node is made with.
#[derive(Clone)]
pub(crate) struct Basis {
    pub node: NodeId,
    /// See [`Membership::in_cluster`].
    pub in_cluster: bool,
    pub env: Env,
    pub clock: CellClock,
    pub meta: Meta,
    pub space: Space,
    pub holds: Holds,
    pub certificates: Certificates,
}

/// They end in this order when the node stops.
#[derive(Clone, Default)]
struct Stops {
    tasks: CancellationToken,
    channels: CancellationToken,
    /// What other nodes ask of this one, and the ways to them.
    serving: CancellationToken,
    /// In a cluster, locked until the node's last registration has given its channels back.
    owning: Arc<tokio::sync::Mutex<()>>,
}

impl Node {
    /// Starts a node; it serves when this returns. What a former process acknowledged on the same data is there.
    pub fn start(config: NodeConfig, env: Env) -> BoxFuture<'static, Result<Self, NodeError>> {
        Self::start_unless(config, env, CancellationToken::new())
    }

    /// The same, but ends with [`NodeError::Interrupted`] after `interrupt`. A frontend or worker that has caught up with
    /// its cluster first gives its channels back and leaves, which it cannot do if this future is dropped.
    #[inline(never)]
    pub fn start_unless(
        config: NodeConfig,
        env: Env,
        interrupt: CancellationToken,
    ) -> BoxFuture<'static, Result<Self, NodeError>> {
        // Boxed, like `run`, so that the node's tasks are compiled once, here, and not by each caller.
        Box::pin(Self::start_parts(config, env, interrupt))
    }

    async fn start_parts(
        config: NodeConfig,
        mut env: Env,
        interrupt: CancellationToken,
    ) -> Result<Self, NodeError> {
        if config.is_cache() {
            return Err(ConfigError::Invalid("role = cache starts a cache, not a node".into()).into());
        }
        env.process.buffers = config.memory.buffers;
        check::check_files(&config, &env)?;
        let certificates = Certificates::load(&config, &env)?;
        let data_dir = match &config.data_dir {
            Some(path) => Some(lock_with_retry(path).await?.unless_restoring()?),
            None => None,
        };
        let port = Port::open(&config, certificates.clients.clone(), &env).await?;
        recover::refuse_fenced(&config, &env).await?;
        recover::refuse_abandoned(&config, data_dir.as_ref(), &env).await?;
        let space = Space::new(&config.space());
        let monitor = Monitor::start(space.clone(), env.clone()).await;
        let stop = Stops::default();
        let (meta, membership) = match (config.metadata, &data_dir, &config.store) {
            (MetadataMode::Disk, Some(data_dir), _) => {
                let metadata_dir = match &config.cluster {
                    Some(cluster) if cluster.is_transient() => data_dir.metadata_of_a_frontend()?,
                    _ if config.is_in_memory() => data_dir.metadata_in_memory()?,
                    _ => data_dir.metadata(),
                };
                let tls = certificates.cluster.clone();
                let opened = Membership::open(&config, tls, &env, metadata_dir, &stop.serving);
                interrupt
                    .run_until_cancelled(opened)
                    .await
                    .ok_or(NodeError::Interrupted)??
            }
            (MetadataMode::Store, _, Some(url)) => {
                let cache = data_dir.as_ref().map(DataDir::metadata_cache);
                in_store::open(url, cache, &config, &env).await?
            }
            _ => {
                let why = "the metadata has no place: set data-dir, or store with metadata = store";
                return Err(ConfigError::Invalid(why.into()).into());
            }
        };
        let basis = Basis {
            node: membership.node(),
            in_cluster: membership.in_cluster(),
            clock: membership.clock(&env, data_dir.as_ref()),
            env,
            meta: meta.clone(),
            holds: Holds::new(space.clone(), membership.in_cluster()),
            space,
            certificates,
        };
        let (role, lifecycle) = (membership.role(), port.lifecycle.clone());
        let (stops, channels_timeout) = (stop.clone(), config.appends.timeout);
        let mut started = tokio::select! {
            biased;
            started = Self::start_on(config, data_dir, basis, membership, monitor, stop, port) => started,
            // Nobody waits for a group that will not answer any more.
            why = meta.failed() => Err(MetaError::Closed(why).into()),
            () = lifecycle.left_cluster(), if role.is_transient() => Err(NodeError::Frontend(frontend::removed(role))),
            () = interrupt.cancelled() => Err(NodeError::Interrupted),
        };
        if started.is_err() {
            if in_store::is_superseded(&meta).await {
                started = Err(NodeError::Superseded);
            }
            if role.is_transient() {
                // The leader assigns channels to a registered worker before it is ready.
                lifecycle.drain();
                stops.channels.cancel();
                if tokio::time::timeout(channels_timeout, stops.owning.lock())
                    .await
                    .is_err()
                {
                    tracing::warn!(
                        "timed out releasing channels; they stay unavailable until the lease expires"
                    );
                }
                if !lifecycle.has_left_cluster() {
                    frontend::leave(&meta, meta.node(), role).await;
                }
                stops.serving.cancel();
            }
            meta.shutdown().await;
        }
        started
    }

    async fn start_on(
        config: NodeConfig,
        data_dir: Option<DataDir>,
        basis: Basis,
        membership: Membership,
        monitor: Monitor,
        stop: Stops,
        port: Port,
    ) -> Result<Self, NodeError> {
        let Port {
            http,
            lifecycle,
            traffic,
        } = port;
        let Basis { env, meta, space, .. } = &basis;
        let role = membership.role();
        let peers = membership.member().map(|member| member.peers.clone());
        let channels = Channels::new(basis.node, meta.clone(), peers.clone());
        let mut tasks = JoinSet::new();
        if let Some(peers) = peers.filter(|_| role.is_transient()) {
            tasks.spawn(removal::watch(
                meta.clone(),
                peers,
                channels.clone(),
                lifecycle.clone(),
            ));
        }
        if role.is_transient() {
            let place = frontend::must_have_a_place(meta, role);
            waiting::logged("waiting for a node to open the store", Vec::new, place).await?;
        }
        tasks.spawn(space::monitor(monitor, channels.clone(), meta.clone()));
        upkeep::finalizing(&basis, &config).begin().await;
        let root_before = audit::root_secret(meta)?;
        let (auth, security) =
            access::begin(&config, data_dir.as_ref(), &basis, &mut tasks, &stop.serving).await?;
        warnings::log(&config, auth.requires_tokens());
        let has_new_root = audit::root_secret(meta)?.is_some_and(|now| Some(now) != root_before);
        let (audit_basin, audit_retention) = match &security {
            Some(security) => (security.audit.clone(), security.audit_retention),
            None => (config.audit.clone(), config.audit_retention),
        };
        let log = zones::logs::settings(&config.flush, &config.trims, meta);
        tasks.spawn(zones::logs::follow_version(log.clone(), meta.clone()));
        let causes = || Vec::from_iter(space.shortage());
        let standard = standard_store(&config, &log, &basis, &membership);
        let standard = waiting::logged("opening the store", causes, standard).await?;
        let disks = membership.disks(data_dir.as_ref(), &log, space, &stop.serving);
        let mut stores = Stores::new(
            standard,
            disks,
            config.express.as_ref(),
            config.inflight_chunks,
            meta,
            env,
        )?;
        stores.segments = stores.segments.within(space);
        let cache_peers = membership.cache_peers(&stop.serving)?;
        let (storage, collector) = Storage::new(&stores, cache_peers, &config, &basis);
        let causes = || waiting::store_troubles(&stores.wals, space);
        let checked = refuse_losses(&stores, &storage.claims, &config, &basis);
        waiting::logged("checking the store", causes, checked).await?;
        let (tracer, mut traces) = trace(&config, &basis)?;
        let usage = Usage::new(meta.clone());
        let limits = match &config.limits {
            Some(file) => Limits::begin(file, meta.clone()).map_err(NodeError::Limits)?,
            None if basis.in_cluster => Limits::without_file(meta.clone()),
            None => Limits::default(),
        };
        let (audit, auditor) = match &audit_basin {
            Some(basin) => {
                let (audit, writer) = Audit::new(basin.clone(), basis.node, env.clone());
                (audit, Some(writer))
            }
            None => (Audit::default(), None),
        };
        let frontend = Arc::new(Frontend::new(ServiceParts {
            env: env.clone(),
            clock: basis.clock.clone(),
            meta: meta.clone(),
            channels: channels.clone(),
            wals: stores.wals.clone(),
            in_cluster: basis.in_cluster,
            location: config.location.clone(),
            chunks: storage.chunks.clone(),
            segments: storage.segments.clone(),
            appends: config.appends.clone(),
            memory: Memory::new(config.memory.clients),
            lifecycle: lifecycle.clone(),
            tracer: tracer.clone(),
            usage: usage.clone(),
            limits: limits.clone(),
            audit,
            space: space.clone(),
            read_links: config.read_links,
        }));
        let reloaded = limits.clone();
        tasks.spawn(env.process.reloads().for_each(move || reloaded.reload()));
        tasks.spawn(limits.run(stop.tasks.clone()));
        tasks.spawn(follow_version(meta.left_behind(), lifecycle.clone()));
        start_zones(&stores, &config, &basis, &mut tasks, &stop).await?;
        if basis.in_cluster && !role.is_transient() {
            if storage.claims.finds_fence().await {
                return Err(ClaimError::from(Fenced(basis.node)).into());
            }
            tasks.spawn(fence::watch(
                meta.clone(),
                storage.claims.clone(),
                channels.clone(),
            ));
            tasks.spawn(storage.claims.clone().renew_for_others());
        }
        if role == Role::Worker {
            let (wals, channels) = (stores.wals.clone(), channels.clone());
            tasks.spawn(fence::watch_voters(
                meta.clone(),
                wals,
                channels,
                lifecycle.clone(),
            ));
        }
        if !role.is_transient() {
            // Whoever takes a channel over waits for it; the first to do so may be in a hurry. What comes of it is known there.
            let claims = storage.claims.clone();
            tasks.spawn(async move { drop(claims.renew(Duration::MAX).await) });
            let (claims, wals) = (storage.claims.clone(), stores.wals.clone());
            tasks.spawn(zones::replace::claim_after_replacements(claims, wals));
        }
        let (backups, backup_orders) = Backups::new(stop.tasks.clone());
        let taking_over = TakingOver {
            backups: &backups,
            basis: &basis,
            config: &config,
            stores: &stores,
            storage: &storage,
            frontend: &frontend,
            lifecycle: &lifecycle,
            traffic: &traffic,
            tracer: &tracer,
            parts: parts(&config, &basis, &stores, &storage, &channels, &usage),
        };
        let (standalone, described_by) = match membership.member() {
            Some(member) => (
                None,
                Source::Cluster(Box::new(member.cluster.config().clone()), meta.clone()),
            ),
            None => {
                let parts = taking_over.admin_parts(None, MoveLog::new(env.clone()));
                let admin = Arc::new(AdminService::standalone(
                    meta,
                    crate::security::configured(&config),
                    parts,
                ));
                (Some(admin.clone()), Source::Standalone(admin, Totals::default()))
            }
        };
        let taken_over = taking_over.start(&membership, &mut tasks, &stop);
        let taken_over = waiting::logged("taking over channels", causes, taken_over).await;
        if let Some(traces) = traces.take_if(|_| taken_over.is_err()) {
            traces.finish().await;
        }
        let (ownership, control) = taken_over?;
        if let Some(basin) = &audit_basin {
            let deletion = upkeep::deletion(&basis, &config, &stores, &storage, &channels);
            audit::wait_for_deletion(meta, basin, deletion).await?;
        }
        if let Some(auditor) = auditor {
            auditor.prepare(&frontend, audit_retention).await?;
            tasks.spawn(auditor.run(frontend.clone(), stop.tasks.clone()));
        }
        let policy = security.as_ref().map(|security| security.policy.clone());
        if let Some(security) = security {
            security
                .start(&frontend, &lifecycle, &mut tasks, &stop.tasks)
                .await?;
        }
        if has_new_root {
            audit::note_root_secret(frontend.audit()).await;
        }
        if let Some(path) = &config.init_file {
            let converged = Declaration::read(path)?.apply(&frontend).await?;
            tracing::info!(?converged, path = %path.display(), "applied the init file");
        }
        if let Some(policy) = &policy {
            policy.record().await?;
        }
        let mut registry = Registry::default();
        metrics::register(&basis, &config, &mut registry);
        let stored = StoredBytes::new(meta.clone());
        stored.register(&mut registry);
        let indexing = Indexing::new(meta.clone(), basis.clock.clone(), config.index, space.clone());
        indexing.register(&mut registry);
        channels.register(&mut registry);
        stores.wals.register(&mut registry);
        storage.cache.register(&mut registry);
        storage.chunks.stats().register(&mut registry);
        frontend.admission().register(&mut registry);
        frontend.memory().register(&mut registry);
        frontend.limits().register(&mut registry);
        traffic.register(&mut registry);
        http.register(&mut registry);
        lifecycle.register(&mut registry);
        space.register(&mut registry);
        backups.register(config.backup.as_ref().map(|it| it.every), &mut registry);
        env.process.register(&mut registry);
        if let Some(express) = &stores.express {
            express.register(&mut registry);
        }
        if let Some(traces) = tracer.stats() {
            traces.register(&mut registry);
        }
        Control::register(control.clone(), &mut registry);
        let watched = conditions::Sources {
            node: basis.node,
            env: env.clone(),
            clock: basis.clock.clone(),
            meta: meta.clone(),
            lifecycle: lifecycle.clone(),
            channels: channels.clone(),
            wals: stores.wals.clone(),
            pages: storage.cache.clone(),
            express: stores.express.clone(),
            control,
            policy,
            space: space.clone(),
            limits: frontend.limits().clone(),
            backups: backups.clone(),
        };
        tasks.spawn(Watch::new(watched, basis.certificates.clone(), &config).run());
        let options = HttpOptions {
            cors: config.cors.clone(),
            local_domains: config.local_domains(),
            metrics_need_token: matches!(config.auth, AuthConfig::Tokens { metrics: true, .. }),
            auth,
            metrics: Arc::new(move |exposition| metrics::render(&registry, exposition)),
            overview: overview::provider(described_by, config.backup.clone(), env.clone()),
        };
        let api = |options: HttpOptions| {
            let grpc = grpc::router(frontend.clone(), options.auth.clone());
            let entrance = Entrance::new(frontend.clone(), options.auth.clone());
            let routes = http::router(
                entrance,
                config.basin_domain.as_deref(),
                basis.certificates.clients.is_some(),
            );
            web::router(routes, frontend.clone(), options).merge(grpc)
        };
        let for_owner = api(HttpOptions {
            auth: Auth::Open,
            metrics_need_token: false,
            local_domains: None,
            ..options.clone()
        });
        if let Some(member) = membership.member() {
            member.operators.relay_to(Relay::new(for_owner.clone()));
        }
        let socket =
            access::listen_for_owner(&config, data_dir.as_ref(), &basis, for_owner, standalone).await;
        http.switch_to(api(options).merge(millrace_server_console::router(config.console)));
        let (express, claims) = (stores.express.clone(), storage.claims.clone());
        tasks.spawn(collector.run(stop.tasks.clone()));
        let upkeep = Upkeep {
            basis: &basis,
            config: &config,
            stores,
            storage,
            channels: channels.clone(),
        };
        upkeep.spawn(&mut tasks, &stop.tasks);
        tasks.spawn(indexing.run(stop.tasks.clone()));
        upkeep.back_up(backup_orders, &mut tasks);
        let usage = upkeep.report_usage(usage, stored, &mut tasks, &stop.tasks);
        lifecycle.set_ready();
        let store = config.store.as_deref().map_or("none".to_owned(), zones::redacted);
        tracing::info!(http = %http.local_addr(), store, "serving");
        Ok(Self {
            _data_dir: data_dir,
            config,
            meta: basis.meta,
            channels,
            frontend,
            usage,
            express,
            claims,
            backups,
            lifecycle,
            http,
            traffic,
            socket,
            ownership,
            stop,
            tasks,
            traces,
        })
    }

    /// Where the HTTP API is; has the real port when the one asked for was 0.
    pub fn http_addr(&self) -> SocketAddr {
        self.http.local_addr()
    }

    /// The operations of the API without a network between.
    pub fn frontend(&self) -> &Arc<Frontend> {
        &self.frontend
    }

    /// What this node knows of the metadata group.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The channels that it serves.
    pub fn channels(&self) -> &Channels {
        &self.channels
    }

    /// Whether it is ready, cordoned or stopping.
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    /// The Express zones; `None` if the node has none.
    pub fn express(&self) -> Option<&ExpressZones> {
        self.express.as_ref()
    }

    /// Makes backups of the cell.
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    fn role(&self) -> Role {
        let cluster = self.config.cluster.as_ref();
        cluster.map_or(Role::Node, |cluster| cluster.role)
    }

    /// Serves until `stop` resolves, then stops gracefully; or until the node cannot go on.
    pub fn run<'a>(self, stop: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, Ended> {
        self.run_boxed(Box::pin(stop))
    }

    #[inline(never)]
    fn run_boxed(self, stop: BoxFuture<'_, ()>) -> BoxFuture<'_, Ended> {
        Box::pin(self.run_until(stop))
    }

    async fn run_until(mut self, stop: BoxFuture<'_, ()>) -> Ended {
        let role = self.role();
        let failure = tokio::select! {
            () = stop => None,
            ended = &mut self.ownership => Some(channel_failure(ended)),
            lost = self.claims.lost() => Some(lost.to_string()),
            why = self.meta.failed() => Some(format!("the metadata group failed: {why}")),
            () = self.lifecycle.left_cluster(), if role.is_transient() => Some(frontend::removed(role)),
        };
        match failure {
            None => {
                tracing::info!("stopping: rejecting new requests and finishing accepted ones");
                let clients_timeout = self.config.stop_timeout;
                self.end(clients_timeout).await;
                tracing::info!("stopped");
                Ended::Stopped
            }
            Some(mut why) => {
                if in_store::is_superseded(&self.meta).await {
                    why = NodeError::Superseded.to_string();
                }
                tracing::error!(why, "fatal error; stopping the node");
                self.end(Duration::from_secs(1)).await;
                Ended::Failed(why)
            }
        }
    }

    /// Sessions end once what they accepted is answered, then channels write out what they hold, then metadata.
    async fn end(mut self, clients_timeout: Duration) {
        let role = self.role();
        let leaves = role.is_transient() && !self.lifecycle.has_left_cluster();
        self.lifecycle.drain();
        self.stop.tasks.cancel();
        // The others need not find out by themselves that their leader has gone.
        match tokio::time::timeout(HAND_OVER_TIMEOUT, self.meta.hand_over()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::info!(%error, "failed to transfer leadership; the remaining voters will elect a leader");
            }
            Err(_) => {
                tracing::info!("leadership transfer timed out; the remaining voters will elect a leader");
            }
        }
        if let Some(socket) = self.socket {
            socket.stop(Duration::ZERO).await;
            if let Some(dir) = &self.config.data_dir {
                // Some tools fail to copy a directory that contains a socket. The next start replaces one that is left.
                let _ = std::fs::remove_file(socket_in(dir));
            }
        }
        self.http.stop(clients_timeout).await;
        self.stop.channels.cancel();
        if !self.ownership.is_finished()
            && tokio::time::timeout(self.config.appends.timeout, &mut self.ownership)
                .await
                .is_err()
        {
            tracing::warn!(
                "timed out writing the last chunks to storage; unacknowledged appends may be lost"
            );
            self.ownership.abort();
        }
        if leaves && role == Role::Worker {
            tokio::time::sleep(LINGER).await;
        }
        self.usage.finish().await;
        if leaves {
            frontend::leave(&self.meta, self.meta.node(), role).await;
        }
        // A canceled backup tells its target so.
        self.backups.stopped().await;
        self.stop.serving.cancel();
        self.tasks.shutdown().await;
        self.meta.shutdown().await;
        self.traffic.finish().await;
        if let Some(traces) = self.traces {
            traces.finish().await;
        }
    }
}

/// Nothing is traced, and nobody asked, without a collector.
fn trace(config: &NodeConfig, basis: &Basis) -> Result<(Tracer, Option<Exports>), NodeError> {
    let Some(traces) = &config.traces else {
        return Ok((Tracer::default(), None));
    };
    let cluster = config.cluster.as_ref().map(|cluster| cluster.name.as_str());
    let started = traces::start(traces, &basis.env, cluster, basis.node);
    let (tracer, exports) = started.map_err(|error| NodeError::Traces(error.to_string()))?;
    Ok((tracer, Some(exports)))
}

/// A former process that was killed may take a moment to end; the lock is its until then.
async fn lock_with_retry(path: &Path) -> Result<DataDir, DataDirError> {
    const PATIENCE: Duration = Duration::from_secs(3);
    const PAUSE: Duration = Duration::from_millis(50);
    let deadline = tokio::time::Instant::now() + PATIENCE;
    loop {
        match DataDir::lock(path) {
            Err(DataDirError::InUse { .. }) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(PAUSE).await;
            }
            done => return done,
        }
    }
}

/// Says when the cluster has gone on to a version that this node does not know.
async fn follow_version(mut left_behind: watch::Receiver<Option<TooNew>>, lifecycle: Lifecycle) {
    // An error: the metadata are closed, and the node stops.
    let why = left_behind
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|why| *why);
    if let Some(why) = why {
        lifecycle.leave_behind(why.to_string());
    }
}

/// The standard store, if the node has one; otherwise its cell has to be one without.
async fn standard_store(
    config: &NodeConfig,
    log: &LogSettings,
    basis: &Basis,
    membership: &Membership,
) -> Result<Option<Zone>, StoreError> {
    match (&config.store, membership) {
        (Some(url), Membership::InStore(store)) => {
            let marked = retry(|| standard::mark(url, store.clone(), &basis.meta, &basis.env));
            marked.await.map(Some)
        }
        (Some(url), _) => {
            let opened = standard::open(url, basis.in_cluster, log, &basis.meta, &basis.env);
            opened.await.map(Some)
        }
        (None, _) => {
            standard::none(&basis.meta).await?;
            Ok(None)
        }
    }
}

/// Ends the start of a standalone node whose store lacks chunks, before a recovery records anything. In a cluster the
/// channel waits for them instead.
async fn refuse_losses(
    stores: &Stores,
    claims: &Claims,
    config: &NodeConfig,
    basis: &Basis,
) -> Result<(), NodeError> {
    let wal = stores.wals.of_class(StorageClass::Standard);
    let (Some(url), Some(wal), false) = (&config.store, wal, basis.in_cluster) else {
        return Ok(());
    };
    // An old copy of the data directory misses chunks too, and has another remedy.
    claims.renew(Duration::MAX).await?;
    // The survey does not wait for a store that holds the metadata and is unavailable.
    retry(|| basis.meta.linearize()).await?;
    let options = wal.options();
    let survey = Survey {
        store: &*wal.stores()[0],
        name: &zones::redacted(url),
        meta: &basis.meta,
        window: (options.inflight_chunks * options.window_factor) as u64,
    };
    // A damaged object of another store holds up only its own channel, and can be restored while the node runs.
    Ok(survey.check(survey.store.has_log()).await?)
}

async fn start_zones(
    stores: &Stores,
    config: &NodeConfig,
    basis: &Basis,
    tasks: &mut JoinSet<()>,
    stop: &Stops,
) -> Result<(), ReplaceError> {
    let Some(zones) = &stores.express else {
        return Ok(());
    };
    let backups = config.backup.iter().map(|schedule| &schedule.url);
    zones.keep_apart_from(config.store.iter().chain(backups).cloned().collect());
    zones.report_to(&basis.space);
    zones.start(tasks, &stop.serving);
    // In a cluster nobody waits: the nodes' disks may be zones, and they may wait for this one.
    if !basis.in_cluster {
        zones.looked(ZONES_PATIENCE).await;
    }
    if let Some(number) = config.express.as_ref().and_then(|express| express.replace) {
        let replacement = Replacement::begin(zones.clone(), number).await?;
        let cell = Cell::new(&basis.meta, stores);
        tasks.spawn(replacement.tell_of_end(cell, stop.tasks.clone()));
    }
    Ok(())
}

async fn listen(
    config: &NodeConfig,
    tls: Option<Tls>,
    env: &Env,
    api: Router,
    traffic: Traffic,
) -> Result<Server, NodeError> {
    let addr = config.http_addr;
    let listener = env
        .network
        .listen(addr)
        .await
        .map_err(|cause| NodeError::Listen { addr, cause })?;
    Server::start_counting(listener, tls, api, config.connections, Some(traffic))
        .map_err(|cause| NodeError::Listen { addr, cause })
}
