//! Answers operators, on every node.
//!
//! It knows the cluster as soon as the metadata are open, so that a node that waits for others can say so. Requests
//! that need the complete node are refused until it has started.

mod audited;
mod backup;
mod check;
pub mod erase;
pub mod maintenance;
mod moves;
pub mod relay;
mod retire;
mod view;
mod zones;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use futures::TryFutureExt;
use millrace_api::id::{ChannelId, NodeId};
use millrace_api::limits::LIST_PAGE_MAX;
use millrace_api::name::BasinName;
use millrace_metadata::command::SetSecurity;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{View as StateView, is_transient};
use millrace_metadata::record::Security;
use millrace_raft::error::MetaError;
use millrace_raft::group::{MemberSlot, Meta, Role};
use millrace_server_backup::Backups;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::lifecycle::fitness::NodeState;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_cluster::conditions::told;
use millrace_server_cluster::leader::Control;
use millrace_server_cluster::leader::balance::{Change, MoveLog, Outcome};
use millrace_server_service::audit::Audit;
use millrace_server_service::traffic::Traffic;
use millrace_server_stores::express::{ExpressZones, ZoneView};
use millrace_server_stores::redacted;
use millrace_server_stores::replace::unsettled;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use self::audited::Audited;
use self::backup::BackupEvents;
use self::erase::{EraseEvents, Erasure};
use self::maintenance::{Maintenance, SweepEvents, VerifyEvents};
use self::relay::Relay;
use self::view::{Led, View};
use super::pb::{self, admin_server};

/// Time for a leader to confirm that it leads. Otherwise it says that it cannot.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Characters of an address that the audit keeps. No host name with a port is longer.
const ADDRESS_LEN_MAX: usize = 260;
/// The same for the URL of a store.
const URL_LEN_MAX: usize = 1024;

/// The parts of a started node that answer more than the metadata can.
pub struct AdminParts {
    /// `None` on a standalone node.
    pub control: Option<Control>,
    /// Set in a cluster, once the API serves.
    pub relay: OnceLock<Relay>,
    pub lifecycle: Lifecycle,
    pub storage: Maintenance,
    pub erasure: Erasure,
    pub express: Option<ExpressZones>,
    pub channels: Channels,
    pub moves: MoveLog,
    pub audit: Audit,
    pub traffic: Traffic,
    pub backups: Backups,
}

/// How the service finds the node. Empty while the node starts, and after it has stopped.
#[derive(Clone, Default)]
pub struct AdminSlot {
    parts: Arc<ArcSwapOption<AdminParts>>,
}

impl AdminSlot {
    /// Provides the node until `stop`. Nothing of it is kept alive afterwards.
    pub fn fill(&self, parts: AdminParts, stop: CancellationToken) {
        self.parts.store(Some(Arc::new(parts)));
        let slot = self.clone();
        tokio::spawn(async move {
            stop.cancelled().await;
            slot.parts.store(None);
        });
    }

    /// Lets operators reach the API through the cluster port.
    pub fn relay_to(&self, relay: Relay) {
        if let Some(parts) = self.parts.load_full() {
            parts.relay.get_or_init(|| relay);
        }
    }
}

/// The service for operators.
pub struct AdminService {
    /// The cluster's name.
    pub cluster: String,
    /// The settings that this node was started with.
    pub security: Security,
    pub member: MemberSlot,
    pub node: AdminSlot,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl AdminService {
    /// The service of a standalone node that has started. It keeps `parts` alive.
    pub fn standalone(meta: &Meta, security: Security, parts: AdminParts) -> Self {
        let node = AdminSlot::default();
        node.parts.store(Some(Arc::new(parts)));
        Self {
            cluster: String::new(),
            security,
            member: MemberSlot::of(meta),
            node,
        }
    }

    fn is_standalone(&self) -> bool {
        let parts = self.node.parts.load_full();
        parts.is_some_and(|parts| parts.control.is_none())
    }

    /// Refuses a call that only makes sense in a cluster.
    fn needs_cluster(&self) -> Result<(), Status> {
        if self.is_standalone() {
            return Err(Status::failed_precondition(
                "this command needs a cluster, but the node is standalone (it has no --cluster-addr)",
            ));
        }
        Ok(())
    }

    fn meta(&self) -> Result<Meta, Status> {
        let member = self.member.member();
        member.ok_or_else(|| Status::unavailable("the node is starting or stopping"))
    }

    pub(crate) fn node(&self) -> Result<Arc<AdminParts>, Status> {
        let parts = self.node.parts.load_full();
        parts.ok_or_else(|| Status::unavailable("the node is starting or stopping"))
    }

    /// A node that is still starting has no audit.
    fn audited<R>(&self, request: &Request<R>) -> Audited {
        let audit = self.node.parts.load_full().map(|parts| parts.audit.clone());
        Audited::new(audit.unwrap_or_default(), request)
    }

    fn own(&self) -> Result<NodeId, Status> {
        let identity = self.member.identity();
        let identity = identity.ok_or_else(|| Status::unavailable("the node is starting"))?;
        Ok(identity.node)
    }

    /// What this node knows as the leader. Call it after its leadership was confirmed.
    fn led(&self, meta: &Meta, own: NodeId, view: &View) -> Led {
        let parts = self.node.parts.load_full();
        let observed = parts.and_then(|parts| parts.control.as_ref()?.observed_nodes(&view.records));
        let members = || view.members.iter().map(|member| member.node);
        Led {
            observed: observed.unwrap_or_default(),
            answering: members()
                .filter(|node| *node == own || meta.answers(*node))
                .collect(),
            lags: members()
                .filter(|node| *node != own)
                .filter_map(|node| Some((node, meta.lag(node)?)))
                .collect(),
        }
    }

    async fn describe_now(&self) -> Result<pb::DescribeResponse, Status> {
        let (meta, own) = (self.meta()?, self.own()?);
        let mut metrics = meta.metrics();
        let mut remark = waiting(&meta, own);
        let mut leads = false;
        if metrics.role == Role::Leader {
            match tokio::time::timeout(CONFIRM_TIMEOUT, meta.confirm_leadership()).await {
                Ok(Ok(_)) => leads = true,
                Ok(Err(_)) | Err(_) => {
                    remark = "it considers itself the leader, but no quorum confirms this".into();
                }
            }
            metrics = meta.metrics();
        }
        let state = meta.state();
        let (records, channels) = state
            .at_once(|state| Ok((state.nodes()?, state.channels()?)))
            .map_err(|error: MetaError| status(error))?;
        let active = channels
            .iter()
            .filter(|channel| channel.owner.is_some() && channel.activated)
            .count();
        let mut view = View {
            members: meta.members(),
            records,
            owners: channels
                .iter()
                .filter(|channel| !channel.phase.is_retired())
                .map(|channel| channel.owner.map(|owner| owner.node))
                .collect(),
            conditions: BTreeMap::new(),
            led: None,
        };
        let parts = self.node.parts.load_full();
        let control = parts.as_ref().and_then(|parts| parts.control.as_ref());
        let leading = control.filter(|_| leads);
        if let Some(parts) = &parts {
            let heard = leading.and_then(Control::observed_conditions);
            view.conditions = heard.unwrap_or_default();
            view.conditions.insert(own, told(&parts.lifecycle.conditions()));
            // A follower goes on naming its last leader, also when that one has been gone for long.
            if !leads && remark.is_empty() && !parts.channels.may_answer() {
                remark = "no leader grants it a lease".into();
            }
        }
        if leads {
            view.led = Some(self.led(&meta, own, &view));
        }
        let mut nodes = view.nodes();
        if self.is_standalone() {
            // It sends no heartbeats.
            for node in &mut nodes {
                node.set_state(pb::State::Alive);
            }
        }
        let recorded = state.security().map_err(|error| status(error.into()))?;
        let account = state.account().map_err(|error| status(error.into()))?;
        let account = account.filter(|it| it.is_connected());
        let others = account.iter().flat_map(|it| {
            it.roster
                .clusters
                .iter()
                .filter(|other| other.location != it.location)
        });
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let caches = leading.map(|control| control.caches().heard(metrics.term));
        Ok(pb::DescribeResponse {
            caches: view::caches(caches.unwrap_or_default()),
            cluster: self.cluster.clone(),
            cluster_id: cluster_id(&meta),
            node: own.0,
            term: metrics.term,
            // A leader that cannot confirm it counts as none.
            leader: metrics.leader.filter(|leader| leads || *leader != own.0),
            leads,
            applied_index: meta.applied_index(),
            // After the index: a sum is listed before its entry counts as applied.
            state_sums: check::sums(&meta),
            nodes,
            channels: count(view.owners.len()),
            channels_owned: count(view.owners.iter().flatten().count()),
            channels_active: count(active),
            serving: parts.is_some(),
            remark,
            location: account
                .as_ref()
                .map(|it| it.location.to_string())
                .unwrap_or_default(),
            other_locations: others.map(|it| it.location.to_string()).collect(),
            configured_security: Some(pb::Security::from(&self.security)),
            recorded_security: recorded.as_ref().map(pb::Security::from),
            workers_wanted: control.and_then(Control::workers_wanted),
        })
    }

    /// The number of voters that would be left without the node, and how many of them answer this leader.
    fn left_without(&self, meta: &Meta, own: NodeId, node: NodeId) -> (usize, usize) {
        let members = meta.members();
        let left = members
            .iter()
            .filter(|member| member.voter && member.node != node)
            .map(|member| member.node);
        left.fold((0, 0), |(all, answering), left| {
            let answers = left == own || meta.answers(left);
            (all + 1, answering + usize::from(answers))
        })
    }

    /// The next leader: the one that the operator named, or else the fittest. Fails if it would hand the leadership back.
    fn next_leader(&self, meta: &Meta, named: Option<NodeId>) -> Result<NodeId, Status> {
        if named.is_none() && meta.metrics().role != Role::Leader {
            return Err(Status::unavailable(
                "only the leader can choose a successor; specify a voter or send the request to the leader",
            ));
        }
        let node = named.or_else(|| meta.successor());
        let node =
            node.ok_or_else(|| Status::failed_precondition("no other voter is reachable from the leader"))?;
        let parts = self.node.parts.load_full();
        let is_voter = meta.members().iter().any(|it| it.node == node && it.voter);
        let state = parts.and_then(|parts| parts.control.as_ref()?.keeps_from_leading(node));
        match state.filter(|_| is_voter && meta.answers(node)) {
            None => Ok(node),
            Some(NodeState::Drained) => Err(Status::failed_precondition(format!(
                "node {node} is drained; run `millrace cluster resume {node}` first"
            ))),
            Some(NodeState::CrashLoop) => Err(Status::failed_precondition(format!(
                "node {node} is in a crash loop; fix the cause and restart it first"
            ))),
            Some(_) => Err(Status::unavailable(format!(
                "node {node} is starting, stopping or behind; see `millrace cluster status`"
            ))),
        }
    }
}

#[async_trait]
impl admin_server::Admin for AdminService {
    async fn describe(&self, _: Request<pb::DescribeRequest>) -> RpcResult<pb::DescribeResponse> {
        Ok(Response::new(self.describe_now().await?))
    }

    async fn list_channels(
        &self,
        request: Request<pb::ListChannelsRequest>,
    ) -> RpcResult<pb::ListChannelsResponse> {
        let meta = self.meta()?;
        let parts = self.node.parts.load_full();
        let all = request.into_inner().all;
        let spare = parts
            .as_ref()
            .and_then(|parts| parts.channels.spare())
            .unwrap_or_default();
        let loads = parts.and_then(|parts| parts.control.as_ref()?.observed_loads());
        let state = meta.state();
        let listed = blocking(move || {
            state.at_once(|state| {
                let channels = state.channels()?;
                let listed = channels
                    .iter()
                    .filter(|channel| all || !channel.phase.is_retired());
                let described = listed.map(|channel| {
                    let open = state.open_streamlets_count(channel.channel)?;
                    Ok(view::channel(channel, open, loads.as_ref(), &spare))
                });
                described.collect::<Result<Vec<_>, MetaError>>()
            })
        });
        Ok(Response::new(pb::ListChannelsResponse {
            channels: listed.await?,
        }))
    }

    async fn list_streams(
        &self,
        request: Request<pb::ListStreamsRequest>,
    ) -> RpcResult<pb::ListStreamsResponse> {
        let meta = self.meta()?;
        let request = request.into_inner();
        let basin = BasinName::new(request.basin.clone())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let state = meta.state();
        let entry = state
            .directory_entry(&basin)
            .map_err(|error| status(error.into()))?;
        let listed = blocking(move || state.at_once(|state| streams(&state, &basin, &request)));
        let listed = listed.await?;
        let listed = listed.ok_or_else(|| match entry.filter(|it| it.is_active()) {
            Some(it) => Status::failed_precondition(format!(
                "the basin is in location {}; run this command there",
                it.location
            )),
            None => Status::not_found("basin not found"),
        })?;
        Ok(Response::new(listed))
    }

    async fn move_stream(
        &self,
        request: Request<pb::MoveStreamRequest>,
    ) -> RpcResult<pb::MoveStreamResponse> {
        self.needs_cluster()?;
        let (meta, node) = (self.meta()?, self.node()?);
        let audited = self.audited(&request);
        let request = request.into_inner();
        let to = ChannelId(request.channel);
        let (stream, from) = moves::find(&meta.state(), &request)?;
        if from == to {
            let from = from.0;
            return Ok(Response::new(pb::MoveStreamResponse {
                from,
                stood_still_us: 0,
            }));
        }
        let arguments = json!({"basin": request.basin, "stream": request.stream, "channel": to.0});
        let moved = node
            .channels
            .move_stream(stream, from, to)
            .map_err(moves::refused);
        let moved = audited.change("cluster-move", arguments, moved).await?;
        let stood_still = moved.stood_still;
        tracing::info!(%stream, %from, %to, ?stood_still, "stream moved by an operator");
        let change = Change::Stream {
            stream,
            from,
            to,
            outcome: Outcome::Moved(stood_still),
        };
        node.moves.note(change, "requested by an operator");
        Ok(Response::new(pb::MoveStreamResponse {
            from: from.0,
            stood_still_us: u64::try_from(stood_still.as_micros()).unwrap_or(u64::MAX),
        }))
    }

    async fn retire_channel(
        &self,
        request: Request<pb::RetireChannelRequest>,
    ) -> RpcResult<pb::RetireChannelResponse> {
        self.needs_cluster()?;
        let (meta, node, audited) = (self.meta()?, self.node()?, self.audited(&request));
        retire::retire(&meta, &node, audited, request.into_inner().channel).await?;
        Ok(Response::new(pb::RetireChannelResponse {}))
    }

    async fn reopen_channel(
        &self,
        request: Request<pb::ReopenChannelRequest>,
    ) -> RpcResult<pb::ReopenChannelResponse> {
        self.needs_cluster()?;
        let (meta, node, audited) = (self.meta()?, self.node()?, self.audited(&request));
        retire::reopen(&meta, &node, audited, request.into_inner().channel).await?;
        Ok(Response::new(pb::ReopenChannelResponse {}))
    }

    async fn top(&self, request: Request<pb::TopRequest>) -> RpcResult<pb::TopResponse> {
        super::top::answer(&self.node()?.traffic, request.into_inner()).map(Response::new)
    }

    async fn list_moves(&self, _: Request<pb::ListMovesRequest>) -> RpcResult<pb::ListMovesResponse> {
        let (meta, node) = (self.meta()?, self.node()?);
        let entries = node.moves.entries();
        let named = blocking(move || {
            let named = entries
                .into_iter()
                .map(|entry| moves::named(&meta.state(), entry));
            named.collect::<Result<_, StoreError>>().map_err(MetaError::from)
        });
        Ok(Response::new(pb::ListMovesResponse { moves: named.await? }))
    }

    async fn add(&self, request: Request<pb::AddRequest>) -> RpcResult<pb::AddResponse> {
        self.needs_cluster()?;
        let audited = self.audited(&request);
        let pb::AddRequest { node, address } = request.into_inner();
        let meta = self.meta()?;
        let arguments = json!({"node": node, "address": format!("{address:.ADDRESS_LEN_MAX$}")});
        let added = meta.add_learner(NodeId(node), &address).map_err(status);
        audited.change("cluster-add", arguments, added).await?;
        if is_transient(NodeId(node), None) {
            tracing::info!(node, address, "a frontend or worker joined");
        } else {
            tracing::info!(node, address, "node added by an operator");
        }
        Ok(Response::new(pb::AddResponse {}))
    }

    async fn promote(&self, request: Request<pb::PromoteRequest>) -> RpcResult<pb::PromoteResponse> {
        self.needs_cluster()?;
        let audited = self.audited(&request);
        let pb::PromoteRequest { node } = request.into_inner();
        let meta = self.meta()?;
        let record = meta
            .state()
            .node(NodeId(node))
            .map_err(|error| status(error.into()))?;
        if is_transient(NodeId(node), record.as_ref()) {
            let why = format!(
                "node {node} is a frontend or worker and cannot be a voter, because it may leave at any time"
            );
            return Err(Status::failed_precondition(why));
        }
        let promoted = meta.promote(NodeId(node)).map_err(status);
        audited
            .change("cluster-promote", json!({"node": node}), promoted)
            .await?;
        tracing::info!(node, "node promoted to voter by an operator");
        Ok(Response::new(pb::PromoteResponse {}))
    }

    async fn remove(&self, request: Request<pb::RemoveRequest>) -> RpcResult<pb::RemoveResponse> {
        self.needs_cluster()?;
        let audited = self.audited(&request);
        let pb::RemoveRequest { node } = request.into_inner();
        let (meta, own) = (self.meta()?, self.own()?);
        if meta.metrics().role == Role::Leader {
            let (left, answering) = self.left_without(&meta, own, NodeId(node));
            if left == 0 {
                return Err(Status::failed_precondition(format!(
                    "node {node} is the last voter: promote another node first"
                )));
            }
            if answering <= left / 2 {
                return Err(Status::failed_precondition(format!(
                    "without node {node}, only {answering} of the {left} remaining voters would be \
                     reachable, which is not a quorum; restore a voter first, or add a node and promote it"
                )));
            }
        }
        let removed = meta.remove(NodeId(node)).map_err(status);
        audited
            .change("cluster-remove", json!({"node": node}), removed)
            .await?;
        tracing::info!(node, "node removed by an operator");
        Ok(Response::new(pb::RemoveResponse {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> RpcResult<pb::TransferLeaderResponse> {
        self.needs_cluster()?;
        let meta = self.meta()?;
        let audited = self.audited(&request);
        let to = self.next_leader(&meta, request.into_inner().to.map(NodeId))?;
        let transferred = meta.transfer_leader(to).map_err(status);
        audited
            .change("cluster-transfer-leader", json!({"node": to.0}), transferred)
            .await?;
        tracing::info!(%to, "leadership transferred by an operator");
        Ok(Response::new(pb::TransferLeaderResponse { leader: to.0 }))
    }

    async fn set_aside(&self, request: Request<pb::SetAsideRequest>) -> RpcResult<pb::SetAsideResponse> {
        self.needs_cluster()?;
        let audited = self.audited(&request);
        let pb::SetAsideRequest { node, aside } = request.into_inner();
        let own = self.own()?;
        if node != own.0 {
            return Err(Status::failed_precondition(format!(
                "this is node {own}, not node {node}"
            )));
        }
        let parts = self.node()?;
        let operation = if aside { "cluster-drain" } else { "cluster-resume" };
        let set = async {
            parts.lifecycle.set_cordoned(aside);
            Ok(())
        };
        audited.change(operation, json!({"node": node}), set).await?;
        tracing::info!(aside, "drain state changed by an operator");
        Ok(Response::new(pb::SetAsideResponse {}))
    }

    async fn compare_state(
        &self,
        _: Request<pb::CompareStateRequest>,
    ) -> RpcResult<pb::CompareStateResponse> {
        let meta = self.meta()?;
        let compared = check::compare(&meta).await;
        compared.map(Response::new).map_err(status)
    }

    type VerifyStream = VerifyEvents;

    async fn verify(&self, request: Request<pb::VerifyRequest>) -> RpcResult<VerifyEvents> {
        let audited = self.audited(&request);
        let pb::VerifyRequest { repair } = request.into_inner();
        let begun = async { self.node()?.storage.verify(repair).map(Response::new) };
        if repair {
            audited
                .change("storage-verify", json!({"repair": true}), begun)
                .await
        } else {
            begun.await
        }
    }

    type CreateBackupStream = BackupEvents;

    async fn create_backup(&self, request: Request<pb::CreateBackupRequest>) -> RpcResult<BackupEvents> {
        let (node, own) = (self.node()?, self.own()?);
        let audited = self.audited(&request);
        let pb::CreateBackupRequest { url } = request.into_inner();
        let arguments = json!({"to": format!("{:.URL_LEN_MAX$}", redacted(&url))});
        let begun = async { backup::create(&node.backups, own, &url).map(Response::new) };
        audited.change("backup-create", arguments, begun).await
    }

    type EraseStream = EraseEvents;

    async fn erase(&self, request: Request<pb::EraseRequest>) -> RpcResult<EraseEvents> {
        let asked = *request.get_ref();
        let begun = async {
            let node = self.node()?;
            node.erasure
                .clone()
                .start(&node.storage, asked)
                .map(Response::new)
        };
        let details =
            json!({"confirm_wiped": asked.confirm_wiped, "delete_unrecovered": asked.delete_unrecovered});
        self.audited(&request)
            .change("storage-erase", details, begun)
            .await
    }

    type SweepStream = SweepEvents;

    async fn sweep(&self, request: Request<pb::SweepRequest>) -> RpcResult<SweepEvents> {
        let audited = self.audited(&request);
        let pb::SweepRequest { dry_run } = request.into_inner();
        let begun = async { self.node()?.storage.sweep(dry_run).map(Response::new) };
        if dry_run {
            begun.await
        } else {
            audited.change("storage-sweep", json!({}), begun).await
        }
    }

    async fn list_zones(&self, request: Request<pb::ListZonesRequest>) -> RpcResult<pb::ListZonesResponse> {
        let pb::ListZonesRequest { count_segments_of } = request.into_inner();
        let (meta, node) = (self.meta()?, self.node()?);
        let state = meta.state();
        let unsettled = blocking(move || Ok(state.at_once(|view| unsettled(&view))?)).await?;
        let views = node.express.as_ref().map(ExpressZones::views).unwrap_or_default();
        Ok(Response::new(pb::ListZonesResponse {
            zones: views.iter().map(zone).collect(),
            unsettled_channels: u32::try_from(unsettled.len()).unwrap_or(u32::MAX),
            lacking_segments: match count_segments_of {
                // Until then, what they flush goes to the former stores.
                Some(zone) if unsettled.is_empty() => node.storage.lacking_segments(zone).await?,
                _ => 0,
            },
        }))
    }

    async fn replace_zone(
        &self,
        request: Request<pb::ReplaceZoneRequest>,
    ) -> RpcResult<pb::ReplaceZoneResponse> {
        let audited = self.audited(&request);
        let pb::ReplaceZoneRequest { zone } = request.into_inner();
        let node = self.node()?;
        let express = node.express.as_ref().ok_or_else(zones::no_zones)?;
        let replaced = express.replace(zone).map_err(zones::refused);
        let zone_gen = audited
            .change("cluster-zones-replace", json!({"zone": zone}), replaced)
            .await?;
        let r#gen = zone_gen.to_string();
        Ok(Response::new(pb::ReplaceZoneResponse { r#gen }))
    }

    async fn relocate_zone(
        &self,
        request: Request<pb::RelocateZoneRequest>,
    ) -> RpcResult<pb::ReplaceZoneResponse> {
        let r#gen = self.relocate(request).await?.to_string();
        Ok(Response::new(pb::ReplaceZoneResponse { r#gen }))
    }

    async fn check_zone_store(
        &self,
        request: Request<pb::CheckZoneStoreRequest>,
    ) -> RpcResult<pb::CheckZoneStoreResponse> {
        self.check_store(request.into_inner()).await?;
        Ok(Response::new(pb::CheckZoneStoreResponse {}))
    }

    async fn set_security(
        &self,
        request: Request<pb::SetSecurityRequest>,
    ) -> RpcResult<pb::SetSecurityResponse> {
        self.needs_cluster()?;
        let audited = self.audited(&request);
        let security = request.into_inner().security;
        let security =
            security.ok_or_else(|| Status::invalid_argument("the security settings are missing"))?;
        let security = security
            .settings()
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let meta = self.meta()?;
        let arguments = json!({"security": security.to_string()});
        let set = meta.propose(SetSecurity(security.clone())).map_err(status);
        audited.change("cluster-security-apply", arguments, set).await?;
        tracing::warn!(%security, "the cluster's security settings were replaced by an operator");
        Ok(Response::new(pb::SetSecurityResponse {}))
    }

    async fn call_api(&self, request: Request<pb::CallApiRequest>) -> RpcResult<pb::CallApiResponse> {
        self.needs_cluster()?;
        let node = self.node()?;
        let relay = node.relay.get();
        let relay = relay.ok_or_else(|| Status::unavailable("the node is starting"))?;
        relay.call(request).await.map(Response::new)
    }

    async fn describe_upgrade(
        &self,
        _: Request<pb::DescribeUpgradeRequest>,
    ) -> RpcResult<pb::DescribeUpgradeResponse> {
        let upgrade = self.meta()?.upgrade().await.map_err(status)?;
        Ok(Response::new(view::upgrade(&upgrade)))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<pb::FinalizeUpgradeRequest>,
    ) -> RpcResult<pb::FinalizeUpgradeResponse> {
        let (meta, audited) = (self.meta()?, self.audited(&request));
        let finalized = meta.finalize().map_err(status);
        let version = audited
            .change("cluster-upgrade-finalize", json!({}), finalized)
            .await?;
        tracing::info!(%version, "upgrade finalized by an operator");
        Ok(Response::new(pb::FinalizeUpgradeResponse { version: version.0 }))
    }
}

fn zone(view: &ZoneView) -> pb::Zone {
    pb::Zone {
        zone: view.number,
        store: view.store.clone(),
        r#gen: view
            .zone_gen
            .map(|zone_gen| zone_gen.to_string())
            .unwrap_or_default(),
        state: view.state.name().into(),
        why: view.state.why().into(),
        lagging_bytes: view.lagging_bytes,
        repair_backlog: view.backlog,
        repaired: view.repaired,
    }
}

/// What a node waits for that has no group, or cannot follow it.
fn waiting(meta: &Meta, own: NodeId) -> String {
    if let Some(why) = *meta.left_behind().borrow() {
        return why.to_string();
    }
    let said = meta.introduction();
    match (said.initialized, said.peers.is_empty()) {
        (true, _) => String::new(),
        (false, true) => {
            format!("its data directory is new; waiting for `millrace cluster add {own} HOST:PORT`")
        }
        (false, false) => "its data directory is new; waiting for the other nodes in --peers".into(),
    }
}

fn cluster_id(meta: &Meta) -> String {
    let cluster = meta.introduction().identity.cluster;
    cluster.map(|cluster| cluster.to_string()).unwrap_or_default()
}

/// One page; `None` if the basin does not exist.
fn streams(
    state: &StateView<'_>,
    basin: &BasinName,
    request: &pb::ListStreamsRequest,
) -> Result<Option<pb::ListStreamsResponse>, MetaError> {
    let Some(basin) = state.basin(basin)? else {
        return Ok(None);
    };
    let limit = (request.limit as usize).min(LIST_PAGE_MAX);
    let page = state.list_streams(basin.id, &request.prefix, &request.start_after, limit)?;
    let mut owners = BTreeMap::new();
    let mut streams = Vec::with_capacity(page.items.len());
    for entry in page.items {
        let open = state.stream_by_id(entry.id)?.and_then(|stream| stream.open);
        let owner = match open {
            None => None,
            Some(open) => match owners.get(&open.channel) {
                Some(owner) => *owner,
                None => {
                    let owner = state.channel(open.channel)?.and_then(|channel| channel.owner);
                    *owners
                        .entry(open.channel)
                        .or_insert(owner.map(|owner| owner.node))
                }
            },
        };
        let kind = match (entry.deleted_at_ms, open) {
            (Some(_), _) => pb::StreamState::Deleting,
            (None, Some(_)) => pb::StreamState::Active,
            (None, None) => pb::StreamState::Dormant,
        };
        streams.push(pb::Stream {
            name: entry.name.to_string(),
            id: entry.id.to_string(),
            state: kind.into(),
            channel: open.map(|open| open.channel.0),
            owner: owner.map(|owner| owner.0),
            streamlet: open.map(|open| open.streamlet.0),
        });
    }
    Ok(Some(pb::ListStreamsResponse {
        streams,
        has_more: page.has_more,
    }))
}

/// Reads many rows, away from the threads that consensus needs.
async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, MetaError> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(read).await {
        Ok(read) => read.map_err(status),
        Err(_) => Err(Status::unavailable("the node is stopping")),
    }
}

fn status(error: MetaError) -> Status {
    let text = error.to_string();
    match error {
        MetaError::Refused(_) => Status::failed_precondition(text),
        MetaError::Retry(_) | MetaError::Closed(_) => Status::unavailable(text),
        MetaError::Unknown(_) => Status::unknown(text),
        MetaError::Invalid(_) | MetaError::Unusable(_) | MetaError::Store(_) => Status::internal(text),
    }
}
