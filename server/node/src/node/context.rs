//! What the steps of a node's start share.

use std::sync::Arc;

use millrace_api::id::NodeId;
use millrace_raft::group::Meta;
use millrace_server_backup::Backups;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::Limits;
use millrace_server_base::memory::Memory;
use millrace_server_base::runner::{Phase, Tasks};
use millrace_server_base::shared_settings::SharedSettings;
use millrace_server_base::space::Space;
use millrace_server_base::traces::Tracer;
use millrace_server_base::ttl::Ttls;
use millrace_server_base::usage::Usage;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_maintenance::erasure::status::ErasureStatus;
use millrace_server_service::audit::Audit;
use millrace_server_service::clusters::Clusters;
use millrace_server_service::operations::{Frontend, ServiceParts};
use millrace_server_service::traffic::Traffic;
use millrace_server_service::watches::WatchStats;
use millrace_server_stores::holds::Holds;
use millrace_server_stores::stores::Stores;

use super::certificates::Certificates;
use super::storage::Storage;
use super::{NodeError, availability};
use crate::config::{NodeConfig, Role};

/// What a node has once its metadata is open.
pub(crate) struct NodeContext {
    pub(super) old_member: super::OldMember,
    pub config: NodeConfig,
    pub shared_settings: SharedSettings,
    pub node: NodeId,
    pub role: Role,
    /// Whether there are other nodes, or may be.
    pub in_cluster: bool,
    pub env: Env,
    pub clock: CellClock,
    pub meta: Meta,
    pub space: Space,
    pub holds: Holds,
    pub certificates: Certificates,
    pub channels: Channels,
    pub clusters: Arc<Clusters>,
    pub lifecycle: Lifecycle,
    pub traffic: Traffic,
    pub tasks: Tasks,
    /// In a cluster, locked until the node's last registration has given its channels back.
    pub(super) owning: Arc<tokio::sync::Mutex<()>>,
}

/// What a node has once its stores are open. The later steps of the start are its methods.
pub(super) struct Components<'a> {
    pub context: &'a NodeContext,
    pub stores: Stores,
    pub storage: Storage,
    pub frontend: Arc<Frontend>,
    pub tracer: Tracer,
    pub usage: Usage,
    pub watch_stats: WatchStats,
    pub backups: Backups,
    pub erasure: ErasureStatus,
}

impl<'a> Components<'a> {
    /// Loads the limits, and builds the service that every protocol calls.
    pub fn new(
        context: &'a NodeContext,
        stores: Stores,
        storage: Storage,
        tracer: Tracer,
        audit: Audit,
        backups: Backups,
    ) -> Result<Self, NodeError> {
        let (config, env, meta) = (&context.config, &context.env, &context.meta);
        let usage = Usage::new(meta.clone());
        let limits = match &config.limits {
            Some(file) => Limits::begin(file, meta.clone()).map_err(NodeError::Limits)?,
            None if context.in_cluster => Limits::without_file(meta.clone()),
            None => Limits::default(),
        };
        let (ttls, ttl_task) = Ttls::new(meta.clone(), context.clock.clone());
        let availability = availability::check(meta.clone(), context.channels.clone(), stores.wals.clone());
        // It also runs while the node stops, for the requests that are still accepted.
        context.tasks.spawn("ttl", Phase::Last, |health| {
            ttl_task.run(
                env.clone(),
                context.lifecycle.clone(),
                context.in_cluster,
                availability,
                health,
            )
        });
        let frontend = Arc::new(Frontend::new(ServiceParts {
            env: env.clone(),
            clock: context.clock.clone(),
            ttls,
            meta: meta.clone(),
            channels: context.channels.clone(),
            wals: stores.wals.clone(),
            in_cluster: context.in_cluster,
            location: config.location.clone(),
            clusters: context.clusters.clone(),
            chunks: storage.chunks.clone(),
            segments: storage.segments.clone(),
            appends: config.appends.clone(),
            memory: Memory::new(config.memory.clients),
            lifecycle: context.lifecycle.clone(),
            tracer: tracer.clone(),
            usage: usage.clone(),
            limits: limits.clone(),
            audit,
            space: context.space.clone(),
            read_links: config.read_links,
        }));
        let reloaded = limits.clone();
        let reloads = env.process.reloads().for_each(move || reloaded.reload());
        context.tasks.spawn("limits", Phase::Drain, async |_| {
            tokio::join!(reloads, limits.run());
        });
        let flusher = storage.flusher.clone();
        Ok(Self {
            context,
            stores,
            storage,
            frontend,
            tracer,
            usage,
            watch_stats: WatchStats::default(),
            backups,
            erasure: ErasureStatus {
                meta: meta.clone(),
                clock: context.clock.clone(),
                settings: context.shared_settings.clone(),
                own: config.erasure(),
                holds: context.holds.clone(),
                flusher,
                tasks: context.tasks.runner().clone(),
                needed_tasks: super::upkeep::ERASURE_TASKS,
                rewritten: Default::default(),
            },
        })
    }
}
