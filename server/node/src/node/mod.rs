//! Starts and stops a node. `Node::start_on` lists the steps of a start, and the child modules implement them.

mod access;
mod audit;
mod availability;
pub mod cache;
pub(crate) mod certificates;
mod channels;
mod check;
mod context;
mod crashes;
mod frontend;
pub mod in_store;
pub mod init_file;
mod membership;
mod monitoring;
mod port;
mod proxy;
pub mod recover;
mod routes;
mod shared_settings;
mod space;
mod storage;
mod stores;
mod upkeep;
mod version;
mod waiting;
mod warnings;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_api::id::ChannelId;
use millrace_metadata::version::TooNew;
use millrace_raft::error::MetaError;
use millrace_raft::group::{MemberSlot, Meta};
use millrace_server_backup::Backups;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::runner::{Phase, TaskRunner, Tasks};
use millrace_server_base::space::{Monitor, Space};
use millrace_server_base::tls::TlsError;
use millrace_server_base::traces::Exports;
use millrace_server_base::usage::reports::Reports;
use millrace_server_channel::claims::{ClaimError, Claims};
use millrace_server_channel::losses::LossError;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::recovery::RecoveryError;
use millrace_server_cluster::ClusterError;
use millrace_server_cluster::ownership::ExitReason;
use millrace_server_protocols::listener::Server;
use millrace_server_service::audit::Run;
use millrace_server_service::audit_writer::AuditError;
use millrace_server_service::clusters::Clusters;
use millrace_server_service::operations::Frontend;
use millrace_server_service::traffic::Traffic;
use millrace_server_stores::express::ExpressZones;
use millrace_server_stores::holds::Holds;
use millrace_server_stores::replace::ReplaceError;
use millrace_server_stores::standard::StoreError;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub use self::access::AccessError;
use self::certificates::Certificates;
use self::channels::channel_failure;
pub use self::check::check;
use self::context::Components;
pub(crate) use self::context::NodeContext;
use self::init_file::{Declaration, InitError, Pending};
use self::membership::Membership;
use self::port::Port;
use self::proxy::Proxy;
use self::storage::Storage;
use self::upkeep::MeteredTasks;
use self::version::OldMember;
pub use self::warnings::warnings;
use crate::config::{ConfigError, MetadataMode, NodeConfig, Role};
use crate::data_dir::{DataDir, DataDirError, socket_in};

/// A node that starts waits so long for its Express zones to show what they are, and serves without those that do not.
const ZONES_PATIENCE: Duration = Duration::from_secs(2);

/// A node that has released its channels refuses forwarded requests for this long, until the other nodes know of the
/// release. An append that is on a link when it closes has an unknown outcome.
const LINGER: Duration = Duration::from_millis(500);

/// Time for clients to receive the refusals of their requests, before their connections are closed.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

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
    #[error("failed to listen on {addr}: {cause}{}", port::remedy(.addr, .cause))]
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
    #[error("{0}")]
    OldMember(String),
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
    data_dir: Option<DataDir>,
    config: NodeConfig,
    meta: Meta,
    channels: Channels,
    frontend: Arc<Frontend>,
    usage: Arc<Reports>,
    audit_run: Run,
    express: Option<ExpressZones>,
    claims: Claims,
    backups: Backups,
    lifecycle: Lifecycle,
    http: Arc<Server>,
    traffic: Traffic,
    /// For the owner of the data directory.
    socket: Option<Server>,
    ownership: JoinHandle<Result<(), ExitReason>>,
    old_member: OldMember,
    tasks: Tasks,
    /// `None` without a collector.
    traces: Option<Exports>,
}

/// What a start opens before its port.
struct Files {
    data_dir: Option<DataDir>,
    certificates: Certificates,
    declaration: Option<Declaration>,
    init_text: Option<String>,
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
        access::check_new_data_dir(&config)?;
        let init_file = config.init_file.as_deref().map(Declaration::read_with_text);
        let (declaration, init_text) = init_file.transpose()?.unzip();
        let certificates = Certificates::load(&config, &env)?;
        let data_dir = match &config.data_dir {
            Some(path) => Some(lock_with_retry(path).await?.unless_restoring()?),
            None => None,
        };
        let port = Port::open(&config, certificates.clients.clone(), &env).await?;
        let http = port.http.clone();
        let crashes = data_dir.as_ref().map(DataDir::crashes);
        if let Some(found) = crashes
            .as_ref()
            .and_then(|file| crashes::note_start(file, env.now_ms()))
        {
            port.lifecycle.set_crash_loop(found);
        }
        // Requests that were passed on to another node get the time of any stop.
        let stop_timeout = config
            .cluster
            .as_ref()
            .map_or(REFUSAL_TIME, |_| config.stop_timeout);
        let slot = MemberSlot::default();
        let proxy = config.cluster.is_some().then(|| Proxy {
            slot: slot.clone(),
            tls: certificates.cluster.clone(),
            env: env.clone(),
            needs_tokens: config.auth.requires_tokens(),
            clients_use_tls: certificates.clients.is_some(),
        });
        let pass_requests_on = async {
            if let Some(proxy) = proxy {
                interrupt.run_until_cancelled(proxy.run(&http)).await;
            }
            std::future::pending().await
        };
        let files = Files {
            data_dir,
            certificates,
            declaration,
            init_text,
        };
        // Held requests get their refusals also while the start waits for a store.
        let refuse_when_interrupted = async {
            interrupt.cancelled().await;
            http.stop(stop_timeout).await;
            std::future::pending().await
        };
        let started = tokio::select! {
            biased;
            started = Box::pin(Self::start_behind(port, files, slot, config, env, &interrupt)) => started,
            never = pass_requests_on => never,
            never = refuse_when_interrupted => never,
        };
        if started.is_err() {
            if let Some(file) = &crashes {
                crashes::note_stop(file);
            }
            http.stop(stop_timeout).await;
        }
        started
    }

    /// The steps from an open port on.
    async fn start_behind(
        port: Port,
        Files {
            data_dir,
            certificates,
            declaration,
            init_text,
        }: Files,
        slot: MemberSlot,
        mut config: NodeConfig,
        env: Env,
        interrupt: &CancellationToken,
    ) -> Result<Self, NodeError> {
        recover::refuse_fenced(&config, &env).await?;
        recover::refuse_abandoned(&config, data_dir.as_ref(), &env).await?;
        let space = Space::new(&config.space());
        let monitor = Monitor::start(space.clone(), env.clone()).await;
        let (runner, owning) = (
            TaskRunner::new(env.clone()),
            Arc::<tokio::sync::Mutex<()>>::default(),
        );
        let serving = runner.token(Phase::Last);
        let (meta, membership) = match (config.metadata, &data_dir, &config.store) {
            (MetadataMode::Disk, Some(data_dir), _) => {
                let metadata_dir = match &config.cluster {
                    Some(cluster) if cluster.is_transient() => data_dir.metadata_of_a_frontend()?,
                    _ if config.is_in_memory() => data_dir.metadata_in_memory()?,
                    _ => data_dir.metadata(),
                };
                let tls = certificates.cluster.clone();
                let opened = Membership::open(&config, tls, &env, metadata_dir, slot, &serving);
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
        if let Err(error) = access::settle_unset(&mut config, &meta) {
            meta.shutdown().await;
            return Err(error.into());
        }
        let (role, lifecycle, channels_timeout) = (membership.role(), port.lifecycle, config.appends.timeout);
        let peers = membership.member().map(|member| member.peers.clone());
        let clock = membership.clock(&env, data_dir.as_ref());
        let clusters = Clusters::new(
            meta.clone(),
            env.clone(),
            clock.clone(),
            config.locations.clone(),
            config.memory.clients,
        );
        let old_member = version::old_member(meta.clone());
        let context = NodeContext {
            old_member: old_member.clone(),
            clusters: Arc::new(clusters),
            tasks: Tasks::new(runner.clone()),
            shared_settings: shared_settings::new(&config, init_text.as_deref(), meta.clone()),
            config,
            node: membership.node(),
            role,
            in_cluster: membership.in_cluster(),
            clock,
            env,
            meta: meta.clone(),
            holds: Holds::new(space.clone(), membership.in_cluster()),
            space,
            certificates,
            channels: Channels::new(membership.node(), meta.clone(), peers),
            lifecycle: lifecycle.clone(),
            traffic: port.traffic,
            owning: owning.clone(),
        };
        let (mut unused_run, give_way) = (None, membership.give_way());
        let mut started = tokio::select! {
            biased;
            started = Self::start_on(data_dir, context, membership, monitor, port.http, declaration, &mut unused_run) => started,
            never = give_way => match never {},
            why = old_member => Err(NodeError::OldMember(why)),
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
                lifecycle.refuse_requests();
                runner.begin_stop(Phase::Channels);
                if tokio::time::timeout(channels_timeout, owning.lock())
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
                runner.begin_stop(Phase::Last);
            } else if let Some(run) = &unused_run {
                audit::abandon(run).await;
            }
            meta.shutdown().await;
        }
        started
    }

    /// The steps from open metadata to a serving node. `unused_run` is set while the start has done nothing to audit.
    async fn start_on(
        data_dir: Option<DataDir>,
        context: NodeContext,
        membership: Membership,
        monitor: Monitor,
        http: Arc<Server>,
        declaration: Option<Declaration>,
        unused_run: &mut Option<Run>,
    ) -> Result<Self, NodeError> {
        let (config, meta, tasks) = (&context.config, &context.meta, &context.tasks);

        // The cluster's version and security settings.
        frontend::wait_for_cluster(&context, &membership).await?;
        tasks.spawn("disk-space", Phase::Last, |_| {
            space::monitor(monitor, context.channels.clone(), meta.clone())
        });
        upkeep::finalizing(&context).begin().await;
        version::raise_to_minimum(meta).await?;
        let audit_run = audit::begin_run(&context).await?;
        let root_before = audit::root_secret(meta)?;
        let (auth, security) = access::begin(&context, data_dir.as_ref()).await?;
        warnings::log(config, auth.requires_tokens());
        let has_new_root = audit::root_secret(meta)?.is_some_and(|now| Some(now) != root_before);
        *unused_run = (!has_new_root).then(|| audit_run.clone());
        tasks.spawn("account-mirror", Phase::Last, |health| {
            context.clusters.clone().run(health)
        });

        // Stores and caches.
        let stores = stores::open(&context, &membership, data_dir.as_ref()).await?;
        let cache_peers = membership.cache_peers(&tasks.runner().token(Phase::Last))?;
        let (storage, collector) = Storage::new(&stores, cache_peers, &context);
        stores::check(&context, &stores, &storage.claims).await?;

        // The service.
        let (tracer, mut traces) = monitoring::start_tracing(&context)?;
        let (audit, audit_log) = audit::new(&context, security.as_ref());
        let (backups, backup_orders) = Backups::new(tasks.runner().token(Phase::Drain));
        let node = Components::new(&context, stores, storage, tracer, audit, backups)?;
        tasks.spawn("version", Phase::Last, |_| {
            follow_version(meta.left_behind(), context.lifecycle.clone())
        });

        // Channels.
        node.start_express_zones().await?;
        node.claim_stores().await?;
        *unused_run = None;
        let taken_over = node.take_over_channels(&membership).await;
        if let Some(traces) = traces.take_if(|_| taken_over.is_err()) {
            traces.finish().await;
        }
        let (ownership, control) = taken_over?;

        // What must exist before the first request.
        node.declare_settings().await?;
        let policy = security.as_ref().map(|security| security.policy.clone());
        node.start_audit(audit_log, security, &audit_run, has_new_root)
            .await?;
        if let (Some(path), Some(mut declaration)) = (&config.init_file, declaration) {
            declaration.drop_contested(&context.shared_settings, meta)?;
            let settings = context.shared_settings.clone();
            let mut pending = Pending::new(declaration, node.frontend.clone(), settings, meta.clone());
            let applied = pending.apply_at_start().await;
            tracing::info!(?applied, pending = pending.count(), path = %path.display(), "applied the init file");
            if pending.count() > 0 {
                tasks.spawn_rounds(pending);
            }
        }
        if let Some(policy) = &policy {
            policy.record().await?;
        }

        context.clusters.confirm_membership().await;

        // Monitoring and the API.
        let metered = MeteredTasks::new(&context);
        let registry = node.register_metrics(&metered, &http, control.clone());
        tasks.spawn("conditions", Phase::Last, |_| {
            node.watch_conditions(control, policy).run()
        });
        let routes = node.routes(&membership, auth.clone(), registry);
        let socket = access::listen_for_owner(&context, data_dir.as_ref(), routes.owner).await;
        http.switch_to(routes.public, Some(routes.shortcut));
        // A standalone node's clients have nowhere else to go.
        if let Some(member) = membership.member() {
            let serves_others = member
                .proxy
                .serve_with(&http, auth.clone(), context.lifecycle.clone());
            let shed = port::shed_clients(
                Arc::downgrade(&http),
                context.lifecycle.clone(),
                context.clusters.clone(),
            );
            tasks.spawn("client-port", Phase::Last, async move |_| {
                let _serves_others = serves_others;
                shed.await;
            });
        }

        // Background work.
        node.keep_account(auth);
        let usage = node.start_upkeep(metered, collector, backup_orders);

        context.lifecycle.set_ready();
        let store = config
            .store
            .as_deref()
            .map_or("none".to_owned(), millrace_server_stores::redacted);
        tracing::info!(http = %http.local_addr(), store, "serving");
        Ok(Self {
            data_dir,
            frontend: node.frontend,
            express: node.stores.express,
            claims: node.storage.claims,
            backups: node.backups,
            config: context.config,
            meta: context.meta,
            channels: context.channels,
            lifecycle: context.lifecycle,
            traffic: context.traffic,
            old_member: context.old_member,
            usage,
            audit_run,
            http,
            socket,
            ownership,
            tasks: context.tasks,
            traces,
        })
    }

    /// Where the HTTP API is; has the real port when the one asked for was 0.
    pub fn http_addr(&self) -> SocketAddr {
        self.http.local_addr()
    }

    /// Whether its own settings or data require access tokens.
    pub fn requires_tokens(&self) -> bool {
        self.config.auth.requires_tokens()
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
            why = self.old_member.clone() => Some(why),
            lost = self.claims.lost() => Some(lost.to_string()),
            why = self.meta.failed() => Some(format!("the metadata group failed: {why}")),
            () = self.lifecycle.left_cluster(), if role.is_transient() => Some(frontend::removed(role)),
        };
        match failure {
            None => {
                if self.frontend.audit().is_on() {
                    // Background deletions cause events by the hundred.
                    self.tasks.stop(Phase::Maintenance).await;
                    audit::flush(self.frontend.audit()).await;
                }
                tracing::info!("stopping: refusing new connections and finishing accepted requests");
                let clients_timeout = self.config.stop_timeout;
                if let Some(dir) = &self.data_dir {
                    crashes::note_stop(&dir.crashes());
                }
                self.end(clients_timeout).await;
                tracing::info!("stopped");
                Ended::Stopped
            }
            Some(mut why) => {
                if in_store::is_superseded(&self.meta).await {
                    why = NodeError::Superseded.to_string();
                }
                tracing::error!(why, "fatal error; stopping the node");
                self.lifecycle.refuse_requests();
                self.end(REFUSAL_TIME).await;
                Ended::Failed(why)
            }
        }
    }

    /// Answers the requests of the open connections. Those that still wait shortly before the timeout are refused.
    async fn finish_clients(&self, timeout: Duration) {
        let mut stopped = std::pin::pin!(self.http.stop(timeout));
        let patience = timeout.saturating_sub(REFUSAL_TIME).max(timeout / 2);
        let is_late = tokio::time::timeout(patience, &mut stopped).await.is_err();
        self.lifecycle.refuse_requests();
        if is_late {
            stopped.await;
        }
    }

    /// The others need not find out by themselves that their leader has gone.
    async fn step_down(&self) {
        self.frontend.clock.remember().await;
        let uptime = self.frontend.ttls.record_uptime(self.frontend.in_cluster);
        // Without it, TTLs only end later.
        let _ = tokio::time::timeout(Duration::from_secs(1), uptime).await;
        match tokio::time::timeout(HAND_OVER_TIMEOUT, self.meta.hand_over()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::info!(%error, "failed to transfer leadership; the remaining voters will elect a leader");
            }
            Err(_) => {
                tracing::info!("leadership transfer timed out; the remaining voters will elect a leader");
            }
        }
    }

    /// Waits until the channels have written out what they hold.
    async fn release_channels(&mut self) {
        self.tasks.runner().begin_stop(Phase::Channels);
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
        if self.frontend.in_cluster && self.role() != Role::Frontend && !self.lifecycle.has_left_cluster() {
            tokio::time::sleep(LINGER).await;
        }
    }

    async fn close_socket(&mut self) {
        if let Some((socket, dir)) = self.socket.take().zip(self.config.data_dir.as_ref()) {
            socket.stop(Duration::ZERO).await;
            // Some tools fail to copy a directory that contains a socket. The next start replaces one that is left.
            let _ = std::fs::remove_file(socket_in(dir));
        }
    }

    /// Ends the clients, then the channels, then the metadata. Each background task ends at its [`Phase`].
    async fn end(mut self, clients_timeout: Duration) {
        let leaves = self.role().is_transient() && !self.lifecycle.has_left_cluster();
        self.lifecycle.drain();
        self.tasks.runner().begin_stop(Phase::Drain);
        futures::future::join(self.finish_clients(clients_timeout), self.step_down()).await;
        self.close_socket().await;
        audit::finish(self.frontend.audit(), &self.audit_run).await;

        self.release_channels().await;
        self.tasks.stop(Phase::Channels).await;
        self.usage.finish().await;
        if leaves {
            frontend::leave(&self.meta, self.meta.node(), self.role()).await;
        }

        self.tasks.stop_all().await;
        self.meta.shutdown().await;
        self.traffic.finish().await;
        if let Some(traces) = self.traces {
            traces.finish().await;
        }
    }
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
