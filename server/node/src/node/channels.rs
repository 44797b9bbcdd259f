//! How a node comes to own channels: all of them where it is alone, those that the leader assigns to it in a cluster.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::ChannelId;
use millrace_api::id::Incarnation;
use millrace_api::id::NodeId;
use millrace_metadata::command::{RegisterNode, ReopenChannel};
use millrace_metadata::query::Duties;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_base::patience::retry;
use millrace_server_base::runner::Phase;
use millrace_server_channel::lease::Lease;
use millrace_server_channel::peer::serve::Heartbeats;
use millrace_server_channel::peer::serve::PeerParts;
use millrace_server_channel::peer::serve::PeerService;
use millrace_server_channel::recovery::RecoveryError;
use millrace_server_channel::state::ChannelLimits;
use millrace_server_channel::task::looks_every;
use millrace_server_channel::wals::Wals;
use millrace_server_cluster::leader::Control;
use millrace_server_cluster::leader::balance::{Balancer, MoveLog};
use millrace_server_cluster::leader::supply::Addition;
use millrace_server_cluster::ownership::ClassLimits;
use millrace_server_cluster::ownership::ExitReason;
use millrace_server_cluster::ownership::Ownership;
use millrace_server_cluster::ownership::Parts;
use millrace_server_cluster::ownership::Registration;
use millrace_server_cluster::registration::Registrations;
use millrace_server_cluster::registration::incarnation_before;
use millrace_server_stores::class_is_there;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinError;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::admin::service::AdminParts;
use crate::admin::service::erase::Erasure;
use crate::admin::service::maintenance::Maintenance;
use crate::config::NodeConfig;
use crate::node::membership::{Member, Membership};
use crate::node::{Components, NodeError, ZONES_PATIENCE, waiting};

/// A node that is alone waits so long for its Express channels before it serves without them.
const EXPRESS_PATIENCE: Duration = Duration::from_secs(5);
/// How often a starting node checks whether it has received the cluster time.
const CLOCK_POLL: Duration = Duration::from_millis(10);

/// Owns the node's channels until they are stopped, and ends once it has released them.
type OwnershipTask = JoinHandle<Result<(), ExitReason>>;

/// What every channel of the node is made with.
fn parts(node: &Components<'_>) -> Parts {
    let (context, stores, storage) = (node.context, &node.stores, &node.storage);
    let config = &context.config;
    let classes = usize::from(config.store.is_some()) + usize::from(config.express.is_some());
    let expected = classes * config.channels.max(1) as usize;
    let standard = ChannelLimits {
        chunk_bytes: config.chunk_bytes,
        linger: config.linger,
        write_budget: config.write_budget(config.linger, config.is_store_billed),
        recent_bytes: config.recent_bytes / expected,
        keeps_flushed: config.keeps_flushed,
        flush: config.flush.clone(),
        trims: config.trims,
        disk: context.space.allowance(StorageClass::Standard),
    };
    let express = config.express.as_ref();
    let (linger, is_billed) = express.map_or((config.linger, false), |it| (it.linger, it.is_billed));
    let express = ChannelLimits {
        linger,
        write_budget: config.write_budget(linger, is_billed),
        disk: context.space.allowance(StorageClass::Express),
        ..standard.clone()
    };
    Parts {
        env: context.env.clone(),
        meta: context.meta.clone(),
        wals: stores.wals.clone(),
        claims: storage.claims.clone(),
        express: stores.express.clone(),
        flusher: storage.flusher.clone(),
        garbage: storage.garbage.clone(),
        limits: ClassLimits {
            standard,
            express,
            expected,
        },
        idle_timeout: config.idle_timeout,
        channels: context.channels.clone(),
        usage: node.usage.clone(),
        // In a cluster each registration brings its own.
        lease: context
            .meta
            .store_lease()
            .map_or_else(Lease::always, Lease::of_store),
        in_cluster: context.in_cluster,
    }
}

impl Components<'_> {
    /// Returns when the node can serve. A member of a cluster also starts its part of the leader's work.
    pub async fn take_over_channels(
        &self,
        membership: &Membership,
    ) -> Result<(OwnershipTask, Option<Control>), NodeError> {
        let causes = || waiting::store_troubles(&self.stores.wals, &self.context.space);
        let owned = self.start_ownership(membership);
        let owned = waiting::logged("taking over channels", causes, owned).await?;
        let has_time = async {
            while self.context.clock.earlier_ms().is_none() {
                sleep(CLOCK_POLL).await;
            }
        };
        waiting::logged(
            "waiting for the clocks of a majority of the voters",
            Vec::new,
            has_time,
        )
        .await;
        Ok(owned)
    }

    async fn start_ownership(
        &self,
        membership: &Membership,
    ) -> Result<(OwnershipTask, Option<Control>), NodeError> {
        let tasks = &self.context.tasks;
        let stop = tasks.runner().token(Phase::Channels);
        let Some(member) = membership.member() else {
            let ownership = own_all(parts(self), &self.context.config, stop).await?;
            return Ok((ownership, None));
        };
        let serving = tasks.runner().token(Phase::Last);
        let (control, balancer, registrations) = self.among_others(member, serving).await?;
        let runtime = member.cluster.runtime.clone();
        let leading = control.clone().run();
        tasks.spawn("leader", Phase::Drain, async move |_| {
            runtime.run(leading).await;
        });
        tasks.spawn("balancer", Phase::Drain, |_| Arc::new(balancer).run());
        let ownership = own_assigned(registrations, self.context.owning.clone(), stop).await;
        Ok((ownership, Some(control)))
    }

    /// What the admin service answers with, in a cluster and on a standalone node.
    pub fn admin_parts(&self, control: Option<Control>, moves: MoveLog) -> AdminParts {
        let cell = self.stores.cell(&self.context.meta);
        AdminParts {
            control,
            relay: OnceLock::new(),
            lifecycle: self.context.lifecycle.clone(),
            storage: Maintenance::new(
                cell,
                self.storage.claims.clone(),
                self.context.config.trims.readers,
            ),
            erasure: Erasure {
                status: self.erasure.clone(),
                ttls: self.frontend.ttls.clone(),
                backup_url: self.context.config.backup.as_ref().map(|it| it.url.clone()),
                data_dir: self.context.config.data_dir.clone(),
                env: self.context.env.clone(),
            },
            express: self.stores.express.clone(),
            channels: self.context.channels.clone(),
            moves,
            audit: self.frontend.audit().clone(),
            traffic: self.context.traffic.clone(),
            backups: self.backups.clone(),
        }
    }

    /// Opens the ways from and to other nodes, until `stop`.
    async fn among_others(
        &self,
        member: &Member,
        stop: CancellationToken,
    ) -> Result<(Control, Balancer, Registrations), NodeError> {
        let (cluster, peers) = (&member.cluster, &member.peers);
        let settings = cluster.config();
        let control = Control::new(
            cluster.meta.clone(),
            settings.lease,
            settings.balance,
            cluster.caches.clone(),
            self.frontend.limits().clone(),
            self.context.config.read_links == Some(false),
        );
        let heartbeats: Arc<dyn Heartbeats> = Arc::new(control.clone());
        cluster.heartbeats.answer_with(&heartbeats);
        let answering = PeerParts {
            meta: cluster.meta.clone(),
            channels: self.context.channels.clone(),
            admission: self.frontend.admission(),
            heartbeats,
            tracer: self.tracer.clone(),
        };
        let mut services = PeerService::new(answering, stop.clone())
            .router()
            .merge(cluster.disk.clone().router())
            .merge(member.proxy.router());
        if let Some(pages) = self
            .storage
            .cache
            .service(self.storage.chunks.clone(), stop.clone())
        {
            services = services.merge(pages);
        }
        let balancer = Balancer {
            config: settings.balance,
            meta: cluster.meta.clone(),
            control: control.clone(),
            channels: self.context.channels.clone(),
            log: MoveLog::new(self.context.env.clone()),
            looks_every: looks_every(self.context.config.idle_timeout),
        };
        let for_operators = self.admin_parts(Some(control.clone()), balancer.log.clone());
        member.operators.fill(for_operators, stop.clone());
        let address = cluster.serve(services, stop).await?;
        let registrations = Registrations {
            node: settings.node,
            zone: settings.zone.clone(),
            role: settings.role,
            duties: Duties {
                channels: self.context.config.channels,
                skipped_tasks: self.context.config.tasks.skipped,
            },
            address,
            env: self.context.env.clone(),
            control: control.clone(),
            peers: peers.clone(),
            runtime: cluster.runtime.clone(),
            lifecycle: self.context.lifecycle.clone(),
            limits: self.frontend.limits().clone(),
            space: self.context.space.clone(),
            holds: self.context.holds.clone(),
            margin: settings.lease.margin,
            clock: self.context.clock.clone(),
            ttls: self.frontend.ttls.clone(),
            parts: parts(self),
            registered: watch::Sender::new(false),
        };
        Ok((control, balancer, registrations))
    }
}

/// Takes over every channel, as a node does that is alone, and keeps them until `stop`. Answers when all are served.
async fn own_all(
    parts: Parts,
    config: &NodeConfig,
    stop: CancellationToken,
) -> Result<OwnershipTask, NodeError> {
    let incarnation = register(&parts.meta, &parts.env).await?;
    let (meta, wals) = (parts.meta.clone(), parts.wals.clone());
    let asked = config.channels;
    let ids = if wals.has_standard() {
        create_channels(&meta, StorageClass::Standard, asked).await?
    } else {
        BTreeSet::new()
    };
    let express = express_channels(&meta, asked).await?;
    let channels = parts.channels.clone();
    channels.set_lease(parts.lease.clone());
    let registration = Registration::new(NodeId::ALONE, incarnation);
    registration.assign(ids.union(&express).copied().collect());
    let ownership = Ownership::new(parts, registration.clone());
    let mut ownership = tokio::spawn(async move {
        tokio::select! {
            ended = ownership.run(stop) => ended,
            never = want_express(&meta, &wals, asked, &registration) => match never {},
        }
    });
    tokio::select! {
        () = channels.wait_owned(&ids) => {}
        ended = &mut ownership => return Err(not_owned(ended)),
    }
    if timeout(EXPRESS_PATIENCE, channels.wait_owned(&express))
        .await
        .is_err()
    {
        tracing::warn!("Express zones are unavailable; Express streams wait until two zones are reachable");
    }
    Ok(ownership)
}

/// Wants the Express channels, too, when there are zones for them.
async fn want_express(meta: &Meta, wals: &Wals, asked: u32, registration: &Registration) -> Infallible {
    let mut changed = wals.changed();
    loop {
        match express_channels(meta, asked).await {
            Ok(ids) => registration.assign_more(ids),
            Err(error) => {
                tracing::warn!(%error, "failed to create the Express channels; will retry");
                sleep(ZONES_PATIENCE).await;
                continue;
            }
        };
        if changed.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Owns the channels that the leader assigns to this node, until `stop`. Answers when the node is registered.
async fn own_assigned(
    registrations: Registrations,
    owning: Arc<Mutex<()>>,
    stop: CancellationToken,
) -> OwnershipTask {
    let owning = owning.lock_owned().await;
    let mut registered = registrations.registered.subscribe();
    let ownership = tokio::spawn(async move {
        registrations.run(stop).await;
        drop(owning);
        Ok(())
    });
    // An error: the registrations have ended, which is for the one who waits for them.
    let _ = registered.wait_for(|registered| *registered).await;
    ownership
}

/// Why a node does not start whose channels were not taken over.
fn not_owned(ended: Result<Result<(), ExitReason>, JoinError>) -> NodeError {
    match ended {
        Ok(Err(ExitReason::Recovery {
            cause: RecoveryError::Claim(error),
            ..
        })) => error.into(),
        Ok(Err(ExitReason::Recovery { channel, cause })) => NodeError::Recovery { channel, cause },
        ended => NodeError::Channels(channel_failure(ended)),
    }
}

/// Why the node stops when a channel has ended by itself.
pub(super) fn channel_failure(ended: Result<Result<(), ExitReason>, JoinError>) -> String {
    match ended {
        Ok(Err(ExitReason::Fenced { channel, by })) => format!(
            "fenced: another process has taken over channel {channel} ({by}); this node no longer \
             acknowledges appends"
        ),
        Ok(Err(ExitReason::Recovery { channel, cause })) => {
            format!("failed to recover channel {channel}: {cause}")
        }
        Ok(Err(ExitReason::Unflushable { channel, why })) => {
            format!("failed to flush channel {channel}: {why}")
        }
        Ok(Err(ExitReason::Panicked(panic))) => format!("a channel failed: {panic}"),
        Ok(Ok(())) => "the channels have stopped".into(),
        Err(panic) => format!("a channel failed: {panic}"),
    }
}

/// Of those that are there, and of those that are asked for once their zones are registered.
async fn express_channels(meta: &Meta, asked: u32) -> Result<BTreeSet<ChannelId>, MetaError> {
    let registered = meta.state().zones()?;
    let asked = if class_is_there(StorageClass::Express, &registered) {
        asked
    } else {
        0
    };
    create_channels(meta, StorageClass::Express, asked).await
}

/// The channels of the class that are asked for, and those that are in service already: streams are on them.
/// Metadata that come from a cluster may also have closing and retired ones.
async fn create_channels(
    meta: &Meta,
    class: StorageClass,
    asked: u32,
) -> Result<BTreeSet<ChannelId>, MetaError> {
    // A standalone node cannot move streams, so a closing channel would never become empty.
    for record in meta.state().channels()? {
        if record.class == class && record.phase.is_closing() {
            let channel = record.channel;
            retry(|| meta.propose(ReopenChannel { channel })).await?;
            tracing::info!(%channel, "reopened a closing channel, because this node is standalone");
        }
    }
    loop {
        let known = meta.state().channels()?;
        let open = known.iter().filter(|it| it.class == class && it.phase.is_open());
        let ids: BTreeSet<_> = open.map(|it| it.channel).collect();
        if ids.len() >= asked as usize {
            return Ok(ids);
        }
        let addition = Addition::of(&known, class);
        retry(|| meta.propose(addition.command())).await?;
    }
}

/// Begins a registration of this node. That the metadata directory is open here proves that the former process has ended.
/// With the metadata in the store, that process may still run, but it is fenced and its lease is over.
async fn register(meta: &Meta, env: &Env) -> Result<Incarnation, MetaError> {
    let incarnation = Incarnation(env.random_u128());
    let command = RegisterNode {
        node: NodeId::ALONE,
        incarnation,
        zone: String::new(),
        address: String::new(),
        proves_old_dead: true,
        now_ms: env.now_ms(),
        replaces: Some(retry(|| incarnation_before(meta, NodeId::ALONE)).await?),
    };
    retry(|| meta.propose(command.clone())).await?;
    Ok(incarnation)
}
