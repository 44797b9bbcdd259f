//! The work of the metadata group's leader for the cluster: it grants leases, expires silent nodes, and assigns
//! channels.
//!
//! ```text
//!  node: heartbeat (load, exclusions, draining?, clock) ─► Control::answer ─► leadership confirmed by a majority?
//!  node ◄─ lease, assigned channels, loads, median clock ◄─────────────────────┘
//!
//!  six times in a lease, and at a suspicion:  silent too long? ─► ExpireNode ─► too few channels? ─► supply ─► place
//! ```
//!
//! All of this is in memory only, for one term. A new leader begins without knowledge, and waits until every lease that
//! an earlier one may have granted has run out. Voters tell it from when on that counts. [`leases`], [`placement`] and
//! `sidelines` decide, as plain functions of state and time; this module asks the group.

pub mod balance;
pub mod leases;
pub mod limited;
pub mod observed;
pub mod placement;
mod roles;
mod scaling;
mod sidelines;
mod standby;
pub mod supply;
mod time;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Incarnation, NodeId};
use millrace_metadata::command::ExpireNode;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::NodeRecord;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::{Meta, Role, Suspect};
use millrace_server_base::config::{BalanceConfig, LeaseTiming};
use millrace_server_base::lifecycle::condition::STOPPING;
use millrace_server_base::lifecycle::fitness::{NodeState, Rank};
use millrace_server_base::limits::Limits;
use millrace_server_base::limits::meter::Demand;
use millrace_server_base::ttl::Meter;
use millrace_server_channel::peer::pb::{self, heartbeat_response::Answer};
use millrace_server_channel::peer::serve::Heartbeats;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::leases::{Leases, Registration};
use self::placement::{Candidate, Placement, place};
use self::scaling::Pace;
use self::sidelines::{Said, Sidelines};
use crate::caches::Caches;
use crate::handicaps::{Probes, votes};
use crate::uptime::encode_period;

/// Heartbeats, and looks at the channels, in the time of a lease.
const TICKS_PER_TTL: u32 = 6;
/// A node gets no channels after so many missed heartbeats.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// The storage classes. Each has channels of its own.
const CLASSES: [StorageClass; 2] = [StorageClass::Standard, StorageClass::Express];

/// Runs on every node, and acts on the one that leads.
#[derive(Clone)]
pub struct Control {
    shared: Arc<Shared>,
}

struct Shared {
    meta: Meta,
    timing: LeaseTiming,
    balance: BalanceConfig,
    /// What a leader last told this node.
    workers_wanted: Mutex<Option<u32>>,
    sidelined: Mutex<Option<pb::Sidelined>>,
    probes: Probes,
    caches: Caches,
    /// The settings that nodes without a vote take from the leader.
    limits: Limits,
    read_links_off: bool,
    term: Mutex<Option<Term>>,
}

/// The knowledge of this node as the leader of one term.
struct Term {
    number: u64,
    /// This node led the term before, too, and had not noticed the end of that: it may have granted leases in this one that
    /// it noted there.
    follows_own: bool,
    since: Instant,
    leases: Leases,
    placement: Placement,
    /// The value of [`Meta::channels_changed`] when channels were last assigned.
    placed_at: u64,
    reports: BTreeMap<NodeId, Report>,
    /// Of frontends and workers that are still members.
    silent_since: BTreeMap<NodeId, Instant>,
    /// `None` until the nodes have had the time to say what the last leader wanted.
    pace: Option<Pace>,
    /// As [`balance`] last decided.
    spare: Option<pb::SpareChannels>,
    sidelines: Sidelines,
    uptime: Meter,
}

/// A node's last heartbeat.
struct Report {
    at: Instant,
    loads: Vec<pb::ChannelLoad>,
    /// Channels that the node is excluded from for a while, because it could not write them.
    avoid: BTreeSet<ChannelId>,
    is_lagging: bool,
    draining: bool,
    /// Those that the node knows by itself.
    states: Vec<NodeState>,
    /// The node's wall clock at that time; 0 if it was not sent.
    now_ms: u64,
    conditions: Vec<pb::Condition>,
    demands: HashMap<u64, Demand>,
    /// The digest of its limits.
    limits: Option<u64>,
    disk: Option<pb::ZoneDisk>,
    /// See [`millrace_server_stores::holds`].
    hold: Option<u64>,
    workers_wanted: Option<u32>,
    /// See [`VoterClaims`](millrace_server_channel::claims::VoterClaims).
    claim_wanted: Option<u64>,
    claimed_through: Option<u64>,
    handicap: pb::Handicap,
    unreachable: Vec<u64>,
    uptime: Option<pb::Period>,
    availability: Option<pb::Availability>,
}

impl Report {
    fn new(request: &pb::HeartbeatRequest, at: Instant) -> Self {
        let states = [
            (
                request.conditions.iter().any(|it| it.name == STOPPING.name),
                NodeState::Stopping,
            ),
            (request.draining, NodeState::Drained),
            (request.unprobed, NodeState::Unprobed),
            (request.crash_loop, NodeState::CrashLoop),
        ];
        Self {
            states: states
                .into_iter()
                .filter_map(|(is, state)| is.then_some(state))
                .collect(),
            at,
            loads: request.channels.clone(),
            avoid: request.avoid.iter().copied().map(ChannelId).collect(),
            is_lagging: request.lagging,
            draining: request.draining,
            now_ms: request.now_ms,
            conditions: request.conditions.clone(),
            demands: limited::heard(&request.demands),
            limits: request.limits,
            disk: request.disk,
            hold: request.hold,
            workers_wanted: request.workers_wanted,
            claim_wanted: request.claim_wanted,
            claimed_through: request.claimed_through,
            handicap: request.handicap(),
            unreachable: request.unreachable.clone(),
            uptime: request.uptime,
            availability: request.availability,
        }
    }

    /// Whether both reports lead to the same assignment.
    fn places_as(&self, other: &Self) -> bool {
        self.states == other.states && self.avoid == other.avoid && self.is_lagging == other.is_lagging
    }

    /// The present time on the node's wall clock.
    fn clock_ms(&self, now: Instant) -> Option<u64> {
        let since = now.duration_since(self.at).as_millis();
        (self.now_ms > 0).then(|| {
            self.now_ms
                .saturating_add(u64::try_from(since).unwrap_or(u64::MAX))
        })
    }
}

impl Control {
    pub fn new(
        meta: Meta,
        timing: LeaseTiming,
        balance: BalanceConfig,
        caches: Caches,
        limits: Limits,
        read_links_off: bool,
    ) -> Self {
        Self {
            shared: Arc::new(Shared {
                meta,
                timing,
                balance,
                workers_wanted: Mutex::new(None),
                sidelined: Mutex::new(None),
                probes: Probes::default(),
                caches,
                limits,
                read_links_off,
                term: Mutex::new(None),
            }),
        }
    }

    pub fn caches(&self) -> &Caches {
        &self.shared.caches
    }

    pub fn probes(&self) -> &Probes {
        &self.shared.probes
    }

    /// Whether this node leads, and is to leave that to `other`.
    pub fn gives_way_to(&self, other: NodeId) -> bool {
        // A new leader may not have heard its own heartbeat yet.
        let is_new = self
            .term()
            .as_ref()
            .is_some_and(|term| term.since.elapsed() < self.patience());
        let ranks = self.leader_ranks(other);
        ranks.is_some_and(|(own, other)| own.gives_way_to(other) && (own > Rank::Unfit || !is_new))
    }

    /// Why `other` would hand the leadership back to this leader.
    pub fn keeps_from_leading(&self, other: NodeId) -> Option<NodeState> {
        let (_, rank) = self
            .leader_ranks(other)
            .filter(|(own, it)| it.gives_way_to(*own))?;
        let states = self.term().as_ref()?.sidelines.states(other, Instant::now());
        states.into_iter().find(|it| it.fitness().leader == rank)
    }

    /// The ranks of this node and of `other`. `None` if this node does not lead.
    fn leader_ranks(&self, other: NodeId) -> Option<(Rank, Rank)> {
        let term = self.term();
        let sidelines = &term.as_ref()?.sidelines;
        let rank = |node| sidelines.fitness(node, Instant::now()).leader;
        Some((rank(self.shared.meta.node()), rank(other)))
    }

    pub fn hear_sidelined(&self, sidelined: Option<pb::Sidelined>) {
        *self.shared.sidelined.lock() = sidelined;
    }

    /// Why the leader keeps channels from this node, as it last said.
    pub fn sidelined(&self) -> Option<pb::Sidelined> {
        *self.shared.sidelined.lock()
    }

    /// Does the work of the leader while this node leads, until it is dropped.
    pub async fn run(self) {
        let interval = self.heartbeat_interval();
        let mut leadership = self.shared.meta.leadership();
        let mut channels = self.shared.meta.channels_changed();
        let mut suspects = self.shared.meta.suspects();
        loop {
            if self.leads()
                && let Err(error) = self.tick().await
            {
                tracing::warn!(%error, "cluster maintenance on the leader failed; will retry");
            }
            tokio::select! {
                () = tokio::time::sleep_until(self.next_look(interval)) => {}
                Ok(()) = leadership.changed() => {}
                Ok(()) = channels.changed() => {}
                Ok(()) = suspects.changed() => {}
            }
        }
    }

    /// After `interval`, or when a lease runs out.
    fn next_look(&self, interval: Duration) -> Instant {
        let now = Instant::now();
        let end = self.term().as_ref().and_then(|term| term.leases.next_end(now));
        end.map_or(now + interval, |end| end.min(now + interval))
    }

    /// Whether this node leads. Begins a new [`Term`] if it has just become the leader.
    fn leads(&self) -> bool {
        let metrics = self.shared.meta.metrics();
        let mut term = self.term();
        if metrics.role != Role::Leader {
            *term = None;
            self.shared.meta.rank_successors(BTreeMap::new());
            return false;
        }
        if term.as_ref().is_none_or(|term| term.number != metrics.term) {
            tracing::info!(term = metrics.term, "this node leads the metadata group");
            *term = Some(Term {
                number: metrics.term,
                follows_own: term.is_some(),
                since: Instant::now(),
                leases: Leases::new(self.shared.timing, Instant::now()),
                placement: Placement::new(),
                placed_at: 0,
                reports: BTreeMap::new(),
                silent_since: BTreeMap::new(),
                pace: None,
                spare: None,
                sidelines: Sidelines::default(),
                uptime: Meter::new(self.patience()),
            });
        }
        true
    }

    async fn tick(&self) -> Result<(), MetaError> {
        let meta = &self.shared.meta;
        if self.is_new() {
            // A majority has answered then, and said until when others led. This state knows whom they registered.
            meta.confirm_leadership().await?;
        }
        let suspects = self.suspects().await?;
        let (term, ended) = self.ended(suspects.clone())?;
        if planted(Bug::CondemnedGranted) && !ended.is_empty() {
            // The group is slow to hear of it.
            tokio::time::sleep(self.shared.timing.ttl).await;
        }
        // Together, so that many lost frontends do not delay the release of channels.
        let mut expiries = Vec::new();
        for (node, incarnation) in ended {
            if suspects.contains(&(node, incarnation)) {
                tracing::warn!(%node, %incarnation, "the node does not answer; releasing its channels");
            } else {
                tracing::warn!(%node, %incarnation, "the node stopped sending heartbeats and its lease expired; releasing its channels");
            }
            let expire = ExpireNode {
                node,
                incarnation,
                term,
                leader: meta.node(),
            };
            expiries.push(meta.propose(expire));
        }
        futures::future::try_join_all(expiries).await?;
        let nodes = meta.state().nodes()?;
        self.supply_channels(&nodes).await?;
        if let Some(term) = self.term().as_mut() {
            self.place(term)?;
            self.count_workers(term, &nodes);
        }
        self.let_transients_go(&nodes).await
    }

    /// Whether nobody has looked for silent nodes in this term.
    fn is_new(&self) -> bool {
        self.term().as_ref().is_some_and(|term| term.leases.is_new())
    }

    /// The suspected registrations that may be expired early.
    async fn suspects(&self) -> Result<BTreeSet<Registration>, MetaError> {
        let (meta, suspects) = (&self.shared.meta, self.shared.meta.suspects());
        let is_empty = suspects.borrow().is_empty();
        // A leader that is cut off suspects everyone.
        if is_empty || meta.confirm_leadership().await.is_err() {
            return Ok(BTreeSet::new());
        }
        let version = meta.version()?;
        // Each says itself what it runs, because a node of the previous release can still hold a lease after an upgrade.
        let may_hurry = |it: &&Suspect| {
            version.min(it.version_max).has(Feature::FreshLeases) || planted(Bug::ShortWaitBeforeVersion)
        };
        let suspects = suspects.borrow();
        let suspects = suspects.iter().filter(may_hurry);
        Ok(suspects
            .filter_map(|it| Some((it.node, it.incarnation?)))
            .collect())
    }

    /// The registrations to expire, and the term in which that holds. They get no lease from now on.
    fn ended(&self, suspects: BTreeSet<Registration>) -> Result<(u64, Vec<Registration>), StoreError> {
        let now = Instant::now();
        // Locked while the state is read: otherwise a lease that is granted in between would be forgotten.
        let mut term = self.term();
        let Some(term) = term.as_mut() else {
            return Ok((0, Vec::new()));
        };
        if !term.follows_own
            && let Some(until) = self.others_led_until(term.number)
        {
            term.leases.others_led_until(until, now);
        }
        let state = self.shared.meta.state();
        let (nodes, channels) = (state.nodes()?, state.channels()?);
        let living: BTreeSet<Registration> = nodes
            .iter()
            .filter(|node| !node.expired)
            .map(|node| (node.node, node.incarnation))
            .collect();
        let owners: BTreeSet<Registration> = channels
            .iter()
            .filter_map(|channel| channel.owner)
            .map(|owner| (owner.node, owner.incarnation))
            .collect();
        // Clients return no sooner after an early expiry, so the outage lasts for TTLs until the lease has run out. The
        // previous leader may have expired a node a moment ago.
        if term.leases.is_new() && nodes.iter().any(|it| it.expired && !it.frontend) {
            term.uptime
                .interrupt_until(term.since + self.shared.timing.expires_after());
        }
        term.leases.suspect(suspects);
        let mut ended = term.leases.condemn_silent(living.iter().copied(), now);
        for registration in &ended {
            term.uptime
                .interrupt_until(term.leases.valid_until(*registration));
        }
        // A replaced registration may still own channels and answer for them.
        let replaced = owners.difference(&living);
        ended.extend(replaced.filter(|registration| term.leases.retire(**registration, now)));
        term.leases.forget(&living.union(&owners).copied().collect());
        Ok((term.number, ended))
    }

    fn others_led_until(&self, term: u64) -> Option<Instant> {
        let Shared { meta, timing, .. } = &*self.shared;
        meta.others_led_until(term, timing.drift)
    }

    /// Judges the fitness of all nodes, and assigns all channels anew.
    fn place(&self, term: &mut Term) -> Result<(), StoreError> {
        let meta = &self.shared.meta;
        let placed_at = *meta.channels_changed().borrow();
        let (nodes, channels) = (meta.state().nodes()?, meta.state().channels()?);
        let now = Instant::now();
        let patience = self.patience();
        let spoke = |report: &&Report| now.duration_since(report.at) < patience;
        let said = nodes.iter().filter(|it| !it.expired).map(|it| {
            let report = term.reports.get(&it.node).filter(spoke);
            Said {
                node: it.node,
                votes: votes(meta, it.node),
                states: report.map_or(&[NodeState::Starting], |report| &report.states),
                handicap: report.map_or(pb::Handicap::None, |report| report.handicap),
                unreachable: report.map_or(&[], |report| &report.unreachable),
            }
        });
        term.sidelines.hear(&said.collect::<Vec<_>>(), now);
        let rank = |it: &NodeRecord| (it.node, term.sidelines.fitness(it.node, now).leader as u8);
        meta.rank_successors(nodes.iter().map(rank).collect());
        let mut all = Vec::new();
        let mut unheard = 0;
        for node in &nodes {
            if node.expired
                || node.frontend
                || term.leases.is_condemned((node.node, node.incarnation))
                || !is_member(meta, node.node)
                || self.waits_for_claims(node, &channels, term)
            {
                continue;
            }
            let may_own = term.sidelines.fitness(node.node, now).channels > Rank::Unfit;
            match term.reports.get(&node.node).filter(spoke) {
                Some(report) if may_own => all.push(Candidate {
                    node: node.node,
                    zone: node.zone.clone(),
                    avoid: report.avoid.clone(),
                    could_serve: BTreeSet::new(),
                    is_lagging: report.is_lagging,
                    is_taking_over: channels
                        .iter()
                        .any(|it| it.is_unserved() && it.owner.is_some_and(|owner| owner.node == node.node)),
                }),
                Some(report) if report.draining => {}
                _ => unheard += 1,
            }
        }
        // A new leader leaves their share to the nodes that it has not heard yet, or that wait for a probe.
        let early = now.duration_since(term.since) < patience;
        let share_of = |count: usize| {
            if early && unheard > 0 {
                count.div_ceil(all.len() + unheard)
            } else {
                usize::MAX
            }
        };
        // Each class by itself: a node that cannot reach the stores of one may still reach those of the other.
        let mut placement = Placement::new();
        for class in CLASSES {
            let of_class = channels
                .iter()
                .filter(|channel| channel.class == class && !channel.phase.is_retired());
            let held: Vec<_> = of_class.clone().map(|it| standby::Held::of(it, term)).collect();
            let owners: Vec<_> = of_class
                .map(|channel| (channel.channel, channel.owner.map(|owner| owner.node)))
                .collect();
            let is_of_class = |channel: &ChannelId| owners.iter().any(|(of_class, _)| of_class == channel);
            let mut candidates = all.clone();
            for candidate in &mut candidates {
                candidate.avoid.retain(is_of_class);
            }
            term.sidelines.apply(&mut candidates, &owners, now);
            let kept = standby::set_aside(&mut candidates, &nodes, &held, self.shared.balance.channel_load);
            let before: Placement = term
                .placement
                .iter()
                .map(|(node, wanted)| (*node, wanted.iter().copied().filter(is_of_class).collect()))
                .collect();
            let placed = place(&candidates, &owners, &before, share_of(owners.len()));
            for (node, wanted) in placed.into_iter().chain(kept) {
                placement.entry(node).or_default().extend(wanted);
            }
        }
        let owns = |node| {
            channels
                .iter()
                .any(|it| it.owner.is_some_and(|owner| owner.node == node))
        };
        term.sidelines.watch_releases(owns, now);
        term.placement = placement;
        term.placed_at = placed_at;
        Ok(())
    }

    /// Answers a heartbeat. Grants a lease if the registration is valid, and if this node was confirmed as the leader
    /// after the heartbeat had arrived.
    async fn answer(&self, request: &pb::HeartbeatRequest) -> Result<Answer, MetaError> {
        let meta = &self.shared.meta;
        let node = NodeId(request.node);
        let Some(incarnation) = incarnation(&request.incarnation) else {
            self.shared.probes.note_probe(node);
            return Ok(Answer::Ended(pb::Ended::default()));
        };
        if !self.leads() {
            return Ok(not_leader(meta));
        }
        meta.heard_from(node, incarnation);
        let Some(number) = self.term().as_ref().map(|term| term.number) else {
            return Ok(not_leader(meta));
        };
        let renewed = self.renew_for_node(&request.renewals).await;
        // A linearizable read would not do: on a former leader, the new one would answer it.
        if !planted(Bug::GrantUnconfirmed) {
            meta.confirm_leadership().await?;
        }
        let registration = (node, incarnation);
        let mut term = self.term();
        let Some(term) = term.as_mut().filter(|term| term.number == number) else {
            return Ok(not_leader(meta));
        };
        // Read under the lock, so that no registration is expired and forgotten meanwhile.
        let record = meta.state().node(node)?;
        // A node that was removed from the group no longer hears what it decides.
        let removed = !is_member(meta, node);
        let alive = record.is_some_and(|record| record.incarnation == incarnation && !record.expired);
        if alive && !removed && term.sidelines.is_overdue(node, Instant::now()) {
            return Ok(not_leader(meta));
        }
        if removed || !alive || term.leases.grant(registration, Instant::now()).is_err() {
            return Ok(Answer::Ended(pb::Ended { removed }));
        }
        let now = Instant::now();
        let before = term.reports.insert(node, Report::new(request, now));
        let before = before.filter(|before| now.duration_since(before.at) < self.patience());
        if before.is_none() {
            term.uptime.interrupt();
        }
        // A node that was silent may have no assignment. It would give back the channels that it still owns.
        let as_before = before.is_some_and(|before| before.places_as(&term.reports[&node]));
        if !as_before || planted(Bug::CondemnedGranted) || term.placed_at != *meta.channels_changed().borrow()
        {
            self.place(term)?;
        }
        let mut living = meta.state().nodes()?;
        living.retain(|node| !node.expired);
        let clocks = term.clocks(meta, &living, now);
        let channels = meta.state().cached_channels()?;
        let uptime = clocks.map(|clocks| term.observe_uptime(&living, &channels, clocks.later_ms, now));
        let uptime = uptime.unwrap_or_default();
        let others = term.reports.iter().filter(|(other, _)| **other != node);
        let others = others.filter(|(_, report)| now.duration_since(report.at) < self.patience());
        let others = others.filter(|_| !planted(Bug::RateUnshared));
        let others = others.map(|(_, report)| &report.demands);
        let demands = limited::of_others(&term.reports[&node].demands, others);
        // A hold ends with its node's lease.
        let recent = term.reports.values();
        let recent = recent.filter(|report| now.duration_since(report.at) < self.shared.timing.ttl);
        let hold = recent.filter_map(|report| report.hold).min();
        let (claim_wanted, claimed_through) = self.claims_for(node, term);
        let wanted = term.placement.get(&node).into_iter().flatten();
        let (caches, caches_complete) = self.shared.caches.for_node(meta, node, number)?;
        Ok(Answer::Granted(pb::Granted {
            caches,
            caches_complete,
            uptime: uptime.full.map(encode_period),
            standard_uptime: uptime.standard.map(encode_period),
            express_uptime: uptime.express.map(encode_period),
            renewed,
            ttl_ms: u64::try_from(self.shared.timing.ttl.as_millis()).unwrap_or(u64::MAX),
            wanted: wanted.map(|channel| channel.0).collect(),
            loads: term
                .reports
                .values()
                .flat_map(|report| &report.loads)
                .map(|load| pb::ChannelLoad {
                    channel: load.channel,
                    epoch: load.epoch,
                    bytes_per_second: load.bytes_per_second,
                    ..pb::ChannelLoad::default()
                })
                .collect(),
            clocks: clocks.map(|clocks| pb::Clocks {
                earlier_ms: clocks.earlier_ms,
                later_ms: clocks.later_ms,
            }),
            demands: limited::told(demands),
            disks: term.reports.values().filter_map(|report| report.disk).collect(),
            hold,
            workers_wanted: term.pace.as_ref().map(Pace::wanted),
            claim_wanted,
            claimed_through,
            spare: term.spare.clone(),
            applied_index: meta.applied_index(),
            sidelined: term.sidelines.of(node, now),
            limits: limited::for_node(&self.shared.limits, request),
            read_links_off: self.shared.read_links_off,
            tokens_required: meta.state().security()?.is_some_and(|security| security.tokens),
        }))
    }

    fn term(&self) -> MutexGuard<'_, Option<Term>> {
        self.shared.term.lock()
    }

    /// A node gets no channels after this time without a heartbeat.
    fn patience(&self) -> Duration {
        self.heartbeat_interval() * HEARTBEATS_MISSED_MAX
    }

    /// Time between two heartbeats of a node.
    pub fn heartbeat_interval(&self) -> Duration {
        self.shared.timing.ttl / TICKS_PER_TTL
    }
}

#[async_trait]
impl Heartbeats for Control {
    async fn heartbeat(&self, request: pb::HeartbeatRequest) -> pb::HeartbeatResponse {
        let answer = match self.answer(&request).await {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!(%error, "heartbeat did not renew the lease");
                not_leader(&self.shared.meta)
            }
        };
        pb::HeartbeatResponse { answer: Some(answer) }
    }
}

fn is_member(meta: &Meta, node: NodeId) -> bool {
    meta.members().iter().any(|member| member.node == node)
}

fn not_leader(meta: &Meta) -> Answer {
    Answer::NotLeader(pb::NotLeader {
        leader: meta.metrics().leader,
    })
}

fn incarnation(bytes: &[u8]) -> Option<Incarnation> {
    Some(Incarnation::from_bytes(bytes.try_into().ok()?))
}
