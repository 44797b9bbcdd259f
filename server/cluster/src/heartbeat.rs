//! The node's heartbeat: asks the leader for the right to answer, hears which channels to own, and registers again
//! when this one is over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, NodeId};
use millrace_metadata::command::RenewStream;
use millrace_raft::group::{Leadership, Meta};
use millrace_server_base::clock::{CellClock, MedianClock};
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::Limits;
use millrace_server_base::space::Space;
use millrace_server_base::ttl::Ttls;
use millrace_server_channel::claims::VoterClaims;
use millrace_server_channel::flusher::Flusher;
use millrace_server_channel::lease::Lease;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::peer::directory::Peers;
use millrace_server_channel::peer::pb::{self, heartbeat_response::Answer};
use millrace_server_channel::peer::serve::Heartbeats;
use millrace_server_stores::holds::Holds;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use crate::conditions::told;
use crate::handicaps::{ReplicaWatch, votes};
use crate::leader::{Control, limited};
use crate::offers::Offers;
use crate::ownership::Registration;
use crate::{disks, give_way, uptime};

/// A heartbeat that was not granted is tried again after this part of the interval.
const RETRIES_PER_BEAT: u32 = 4;
/// The interval of heartbeats while a starting node waits for the cluster time.
const CLOCK_RETRY: Duration = Duration::from_millis(100);
/// The first heartbeat waits so long for a probe. Without one, the node's free channels would go to others and back.
const PROBE_WAIT: Duration = Duration::from_millis(200);

/// What was written longer ago counts little in the rate that is told.
const AVERAGED_OVER: Duration = Duration::from_secs(4);

/// One registration of the node.
pub struct HeartbeatTask {
    pub registration: Registration,
    pub env: Env,
    pub meta: Meta,
    /// Asked without a network when this node leads itself.
    pub control: Control,
    pub peers: Peers,
    pub channels: Channels,
    pub lease: Lease,
    pub clock: CellClock,
    pub ttls: Ttls,
    pub lifecycle: Lifecycle,
    pub limits: Limits,
    pub space: Space,
    pub holds: Holds,
    pub voter_claims: Option<VoterClaims>,
    pub flusher: Flusher,
}

/// The group has expired this registration, or another process has it.
#[derive(Debug)]
pub struct Over;

impl HeartbeatTask {
    /// Beats until `stop`, or until this registration is over. A node that the cluster has left behind cannot see which channels
    /// are its own. It falls silent, so that the leader frees all of them.
    pub async fn run(self, stop: CancellationToken) -> Result<(), Over> {
        let probes = self.control.probes();
        let offers = Offers::new(&self.meta, &self.registration);
        tokio::select! {
            biased;
            ended = self.beat(&offers, stop) => ended,
            never = offers.run() => match never {},
            never = probes.run(&self.meta, &self.peers) => match never {},
            never = give_way::while_serving(&self.meta, &self.peers, &self.control) => match never {},
        }
    }

    async fn beat(&self, offers: &Offers<'_>, stop: CancellationToken) -> Result<(), Over> {
        let probes = self.control.probes();
        let mut is_unprobed =
            probes.is_unprobed(&self.meta) && timeout(PROBE_WAIT, probes.probed()).await.is_err();
        let mut replica = ReplicaWatch::default();
        let every = self.control.heartbeat_interval();
        let mut beats = interval(every);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut rates = Rates::default();
        let mut silent = false;
        let (mut channels, mut leadership) = (self.meta.channels_changed(), self.meta.leadership());
        let mut left_behind = self.meta.left_behind();
        let mut draining = false;
        // Asked instead of the leader that this node knows.
        let mut whom = None;
        // After a failure, only the retry timer or news of a leader cause the next attempt.
        let mut was_granted = false;
        loop {
            if left_behind.borrow().is_some() {
                stop.cancelled().await;
                return Ok(());
            }
            let mut is_early = false;
            tokio::select! {
                _ = beats.tick() => {}
                () = self.lease.wants_heartbeat(), if was_granted => is_early = true,
                // There may be a channel to take over, or another leader that knows nothing of this node yet.
                Ok(()) = channels.changed() => {}
                Ok(()) = leadership.changed() => whom = None,
                () = self.lifecycle.drained(), if !draining => {}
                () = probes.probed(), if is_unprobed => {}
                Ok(()) = left_behind.changed() => {}
                () = stop.cancelled() => return Ok(()),
            }
            was_granted = false;
            draining = self.lifecycle.is_draining();
            is_unprobed = is_unprobed && probes.is_unprobed(&self.meta);
            // This task has threads of its own. If those of the channels hang, the lease must run out, so that other nodes
            // take the channels over.
            if self.lifecycle.is_stuck() {
                continue;
            }
            let asked = self.lease.ask();
            let renewals = if is_early {
                // The leader would commit them before it answers.
                Vec::new()
            } else {
                // Without them, the report shows a backlog.
                self.ttls.overdue_renewals().unwrap_or_default()
            };
            let request = self.request(&mut rates, is_unprobed, &replica, offers, &renewals);
            let tells = draining;
            let answer = tokio::select! {
                answer = self.ask(whom, request, every * 2) => answer,
                () = stop.cancelled() => return Ok(()),
            };
            match answer {
                Some(Answer::Granted(mut granted)) => {
                    self.lease.grant(asked, Duration::from_millis(granted.ttl_ms));
                    // After a suspension the answer is old, and its time would make new records look old.
                    granted.clocks = granted.clocks.filter(|_| self.lease.is_valid());
                    replica.compare(self.meta.applied_index(), granted.applied_index, Instant::now());
                    if granted.renewed {
                        self.ttls.renewed_by_leader(&renewals);
                    }
                    self.act_upon(granted, offers);
                    if self.clock.earlier_ms().is_none() {
                        beats.reset_after(every.min(CLOCK_RETRY));
                    }
                    (silent, was_granted) = (false, true);
                    if tells {
                        self.registration.departure_is_known();
                    }
                }
                Some(Answer::Ended(ended)) => {
                    self.lease.give_up();
                    if ended.removed {
                        self.lifecycle.leave_cluster();
                    }
                    return Err(Over);
                }
                Some(Answer::NotLeader(_)) | None => {
                    whom = if self.lease.is_valid() {
                        None
                    } else {
                        self.other_than(whom, answer)
                    };
                    beats.reset_after(every / RETRIES_PER_BEAT);
                    if !silent && !self.lease.is_valid() {
                        silent = true;
                        tracing::info!(
                            "no leader has granted this node a lease; reads and tail checks are waiting"
                        );
                    }
                }
            }
        }
    }

    /// Whom to ask next, after somebody who did not grant a lease: a node that was removed is told of no new leader, and
    /// only the leader tells it that it was removed. `None` is whoever leads as far as this node knows.
    fn other_than(&self, asked: Option<NodeId>, answer: Option<Answer>) -> Option<NodeId> {
        if let Some(Answer::NotLeader(pb::NotLeader { leader: Some(leader) })) = answer {
            return Some(NodeId(leader));
        }
        let members = self.meta.members().into_iter().map(|member| member.node);
        let others: BTreeSet<_> = members
            .filter(|node| *node != self.registration.owner.node)
            .collect();
        match asked {
            Some(asked) => others.into_iter().find(|node| *node > asked),
            None => others.into_iter().next(),
        }
    }

    /// Gives up when another leader is known: whoever led may be gone without a word, and the next one expires nodes that
    /// it does not hear soon.
    async fn ask(
        &self,
        whom: Option<NodeId>,
        request: pb::HeartbeatRequest,
        timeout: Duration,
    ) -> Option<Answer> {
        let mut leadership = self.meta.leadership();
        let known = leadership.borrow().leader;
        let leader = whom.or(known)?;
        let replaced = async {
            let other = |now: &Leadership| now.leader.is_some() && now.leader != known;
            if leadership.wait_for(other).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            answer = self.ask_leader(leader, request, timeout) => answer,
            () = replaced => None,
        }
    }

    async fn ask_leader(
        &self,
        leader: NodeId,
        request: pb::HeartbeatRequest,
        timeout: Duration,
    ) -> Option<Answer> {
        if leader == self.registration.owner.node {
            return self.control.heartbeat(request).await.answer;
        }
        match self.peers.heartbeat(leader, request, timeout).await {
            Ok(response) => response.answer,
            Err(error) => {
                tracing::debug!(%leader, %error, "heartbeat to the leader failed");
                None
            }
        }
    }

    fn request(
        &self,
        rates: &mut Rates,
        unprobed: bool,
        replica: &ReplicaWatch,
        offers: &Offers<'_>,
        renewals: &[RenewStream],
    ) -> pb::HeartbeatRequest {
        let report = self.ttls.report();
        let handicap = if replica.is_stalled() && !planted(Bug::StalledKeeps) {
            pb::Handicap::ReplicaStalled
        } else if self.flusher.is_failing() {
            pb::Handicap::FlushFailing
        } else {
            pb::Handicap::None
        };
        let (owned, now) = (self.channels.owned(), Instant::now());
        let loads = owned.iter().map(|(channel, owned)| {
            let loads = owned.stats.loads.lock().clone();
            let streams = loads.streams.iter().map(|(stream, load)| pb::StreamLoad {
                stream: stream.to_bytes().to_vec().into(),
                load: *load,
            });
            pb::ChannelLoad {
                channel: channel.0,
                epoch: owned.epoch.0,
                bytes_per_second: rates.of(*channel, owned.stats.metered_bytes.get(), now),
                load: loads.sum,
                streams: streams.collect(),
            }
        });
        pb::HeartbeatRequest {
            node: self.registration.owner.node.0,
            incarnation: self.registration.owner.incarnation.to_bytes().to_vec().into(),
            channels: loads.collect(),
            avoid: self.registration.excluded().iter().map(|it| it.0).collect(),
            lagging: offers.declines(),
            draining: self.lifecycle.is_draining() || self.lifecycle.is_cordoned(),
            now_ms: self.env.now_ms(),
            conditions: told(&self.lifecycle.conditions()),
            demands: limited::told(self.limits.demands()),
            limits: Some(self.limits.digest()),
            disk: disks::told(self.registration.owner.node, &self.space),
            hold: self.holds.own(),
            workers_wanted: self.control.workers_wanted(),
            claim_wanted: self.voter_claims.as_ref().and_then(VoterClaims::wanted),
            claimed_through: self.voter_claims.as_ref().and_then(VoterClaims::claimed),
            handicap: handicap.into(),
            unreachable: self.control.probes().unreachable(),
            unprobed,
            crash_loop: self.lifecycle.crash_loop().is_some(),
            uptime: report.period.map(uptime::encode_period),
            availability: Some(uptime::encode_availability(report)),
            renewals: renewals.iter().map(uptime::encode_renewal).collect(),
            wants_limits: !self.limits.has_file() && !votes(&self.meta, self.meta.node()),
        }
    }

    fn act_upon(&self, granted: pb::Granted, offers: &Offers<'_>) {
        let periods = uptime::decode_periods(&granted);
        self.control.caches().hear(&granted);
        self.lifecycle.hear_tokens_required(granted.tokens_required);
        self.control.hear_workers_wanted(granted.workers_wanted);
        self.control.hear_sidelined(granted.sidelined);
        let follows = !votes(&self.meta, self.meta.node());
        self.lifecycle
            .hear_read_links_off(follows && granted.read_links_off);
        self.limits.adopt(granted.limits);
        if let Some(claims) = &self.voter_claims {
            claims.hear(granted.claim_wanted, granted.claimed_through);
        }
        let loads: BTreeMap<ChannelId, u64> = granted
            .loads
            .iter()
            .map(|load| (ChannelId(load.channel), load.bytes_per_second))
            .collect();
        self.channels.set_loads(loads);
        if let Some(spare) = &granted.spare {
            self.channels
                .set_spare(spare.channels.iter().copied().map(ChannelId).collect());
        }
        if let Some(clocks) = granted.clocks {
            self.clock.hear(MedianClock {
                earlier_ms: clocks.earlier_ms,
                later_ms: clocks.later_ms,
            });
        }
        self.ttls.add_uptime(periods, granted.ttl_ms);
        self.holds
            .hear(granted.hold, Duration::from_millis(granted.ttl_ms));
        self.limits.hear(limited::heard(&granted.demands));
        self.space
            .hear(self.registration.owner.node, disks::heard(&granted.disks));
        // A channel stamps its segments with the cluster time.
        if !self.lifecycle.is_draining() && self.clock.earlier_ms().is_some() {
            let assigned = granted.wanted.into_iter().map(ChannelId);
            offers.hear(assigned.collect(), granted.applied_index);
        }
    }
}

/// Bytes a second from counters that only grow. Streams write in bursts, and one more or less must not double the rate.
#[derive(Default)]
struct Rates(BTreeMap<ChannelId, Rate>);

struct Rate {
    at: Instant,
    total: u64,
    bytes_per_second: f64,
}

impl Rates {
    fn of(&mut self, channel: ChannelId, total: u64, now: Instant) -> u64 {
        let rate = self.0.entry(channel).or_insert(Rate {
            at: now,
            total,
            bytes_per_second: 0.0,
        });
        let passed = now.duration_since(rate.at).as_secs_f64();
        if passed > 0.0 {
            let since = total.saturating_sub(rate.total) as f64 / passed;
            let weight = 1.0 - (-passed / AVERAGED_OVER.as_secs_f64()).exp();
            rate.bytes_per_second += weight * (since - rate.bytes_per_second);
            (rate.at, rate.total) = (now, total);
        }
        rate.bytes_per_second as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_does_not_follow_single_bursts() {
        let (mut rates, start) = (Rates::default(), Instant::now());
        // 7,500 bytes a second, and sometimes two bursts between two beats.
        let seen = (0..300).map(|beat| {
            let now = beat * 200;
            rates.of(ChannelId(1), now / 133 * 1000, start + Duration::from_millis(now))
        });
        let settled: Vec<u64> = seen.skip(100).collect();
        assert!(
            settled.iter().all(|rate| (7000..8000).contains(rate)),
            "{settled:?}"
        );
    }
}
