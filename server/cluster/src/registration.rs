//! The registrations of a node in its cluster, one after the other.
//!
//! ```text
//!  register ─► heartbeat ──── assigned channels ───► ownership ─► released ─┐
//!     ▲            ◄───────── excluded channels ─────                       │
//!     └───────── the group has ended it, or all of it has stopped ◄─────────┘
//! ```

use std::time::Duration;

use millrace_api::id::Incarnation;
use millrace_api::id::NodeId;
use millrace_metadata::command::{RegisterFrontend, RegisterNode, RegisterWorker, SetDuties};
use millrace_metadata::query::Duties;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::{GroupRuntime, Meta};
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::{LeaseTiming, Role};
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::Limits;
use millrace_server_base::space::Space;
use millrace_server_base::ttl::Ttls;
use millrace_server_channel::lease::Lease;
use millrace_server_channel::peer::directory::Peers;
use millrace_server_stores::holds::Holds;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::heartbeat::HeartbeatTask;
use crate::leader::Control;
use crate::ownership::{Ownership, Parts, Registration};

/// How long a node that is to stop tries to tell the leader so, before it gives its channels back all the same.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(1);
/// Before the group is asked again for a registration that it did not take.
const PAUSE: Duration = Duration::from_millis(200);

/// The incarnation of the node that the group knows.
pub async fn incarnation_before(meta: &Meta, node: NodeId) -> Result<Incarnation, MetaError> {
    meta.linearize().await?;
    let known = meta.state().node(node)?;
    Ok(known.map_or(Incarnation::NONE, |known| known.incarnation))
}

/// Asks until the group takes a registration, and returns its incarnation.
///
/// A question is repeated under its incarnation, since it may have been decided. If it was, and the node stood still
/// long enough to expire before it heard of that, the group never takes that incarnation again.
async fn until_registered<F>(env: &Env, register: impl Fn(Incarnation) -> F) -> Incarnation
where
    F: Future<Output = Result<(), MetaError>>,
{
    let mut incarnation = Incarnation(env.random_u128());
    while let Err(error) = register(incarnation).await {
        tracing::warn!(%error, "failed to register this node with the metadata group; will retry");
        if matches!(error, MetaError::Refused(Refused::IncarnationEnded { .. })) {
            incarnation = Incarnation(env.random_u128());
        }
        sleep(PAUSE).await;
    }
    incarnation
}

/// The node's registrations, one after the other, each with its ownership of channels.
pub struct Registrations {
    pub node: NodeId,
    pub zone: String,
    pub role: Role,
    pub duties: Duties,
    /// Under which other nodes reach this one.
    pub address: String,
    pub env: Env,
    pub control: Control,
    pub peers: Peers,
    /// Runs the heartbeat, so that clients cannot delay it.
    pub runtime: GroupRuntime,
    pub lifecycle: Lifecycle,
    pub limits: Limits,
    pub space: Space,
    pub holds: Holds,
    pub margin: Duration,
    pub clock: CellClock,
    pub ttls: Ttls,
    /// What channels are made with; each registration has a lease of its own.
    pub parts: Parts,
    /// Set while the node is registered.
    pub registered: watch::Sender<bool>,
}

impl Registrations {
    /// Until `stop`; then every channel has stopped and was given back.
    pub async fn run(self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let incarnation = tokio::select! {
                incarnation = until_registered(&self.env, |incarnation| self.register(incarnation)) => incarnation,
                () = stop.cancelled() => return,
            };
            self.registered.send_replace(true);
            if self.live(incarnation, &stop).await {
                return;
            }
            self.registered.send_replace(false);
            tracing::warn!(
                "the metadata group revoked this node's channel ownership; registering again with no channels"
            );
        }
    }

    /// Whoever held this directory before has ended, and so have all channels of this process's former registration.
    async fn register(&self, incarnation: Incarnation) -> Result<(), MetaError> {
        let meta = &self.parts.meta;
        meta.remember_incarnation(incarnation).await?;
        let command = RegisterNode {
            node: self.node,
            incarnation,
            zone: self.zone.clone(),
            address: self.address.clone(),
            proves_old_dead: true,
            now_ms: self.env.now_ms(),
            replaces: Some(incarnation_before(meta, self.node).await?),
        };
        match self.role {
            Role::Node => meta.propose(command).await?,
            Role::Worker => meta.propose(RegisterWorker(command)).await?,
            Role::Frontend | Role::Cache => meta.propose(RegisterFrontend(command)).await?,
        };
        // Before the first heartbeat, so that the leader never assigns channels without knowing them.
        self.declare(incarnation).await
    }

    /// Records this node's duties.
    async fn declare(&self, incarnation: Incarnation) -> Result<(), MetaError> {
        let (meta, node, duties) = (&self.parts.meta, self.node, self.duties);
        if meta
            .state()
            .node(node)?
            .is_some_and(|own| !own.frontend && own.duties != Some(duties))
        {
            let command = SetDuties {
                node,
                incarnation,
                duties,
            };
            meta.propose(command).await?;
        }
        Ok(())
    }

    /// One registration. `true` when it ended because it was to stop.
    async fn live(&self, incarnation: Incarnation, stop: &CancellationToken) -> bool {
        // The leader relies on what the release says.
        let fresh_for = if self.env.release.version_max.has(Feature::FreshLeases) {
            LeaseTiming::FRESH
        } else {
            Duration::MAX
        };
        let lease = Lease::granted_by_leader(self.env.ambient.clone(), self.margin, fresh_for);
        self.parts.channels.set_lease(lease.clone());
        let registration = Registration::new(self.node, incarnation);
        let parts = Parts {
            lease: lease.clone(),
            ..self.parts.clone()
        };
        let heartbeat = HeartbeatTask {
            registration: registration.clone(),
            env: self.env.clone(),
            meta: self.parts.meta.clone(),
            control: self.control.clone(),
            peers: self.peers.clone(),
            channels: self.parts.channels.clone(),
            lease,
            clock: self.clock.clone(),
            ttls: self.ttls.clone(),
            lifecycle: self.lifecycle.clone(),
            limits: self.limits.clone(),
            space: self.space.clone(),
            holds: self.holds.clone(),
            voter_claims: self.parts.claims.voters().cloned(),
            flusher: self.parts.flusher.clone(),
        };
        // The heartbeat goes on until the channels have stopped: what they still answer needs the lease.
        let (stop_owning, stop_heartbeat) = (CancellationToken::new(), CancellationToken::new());
        let ownership = Ownership::new(parts, registration.clone()).run(stop_owning.clone());
        let ownership = async {
            let ended = ownership.await;
            stop_heartbeat.cancel();
            ended
        };
        let heartbeat = async {
            let beaten = self.runtime.run(heartbeat.run(stop_heartbeat.clone())).await;
            stop_owning.cancel();
            beaten
        };
        // A leader that does not know it would give the channels back to this node.
        let depart = async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = stop_owning.cancelled() => return,
            }
            // Whatever came of it: the node stops.
            let _ = timeout(DEPARTURE_TIMEOUT, registration.departure_known()).await;
            stop_owning.cancel();
        };
        let (owned, beaten, ()) = tokio::join!(ownership, heartbeat, depart);
        if let Err(trouble) = owned {
            tracing::error!(?trouble, "a channel failed; the node is registering again");
        }
        // `None`: the metadata group has been shut down, so there is nothing to register with.
        beaten.is_none_or(|beaten| beaten.is_ok() && stop.is_cancelled())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use millrace_metadata::command::ExpireNode;
    use millrace_raft::group::MetaOptions;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_question_that_may_have_been_decided_is_repeated_under_its_incarnation() {
        let asked = &RefCell::new(Vec::new());
        let register = |incarnation| async move {
            asked.borrow_mut().push(incarnation);
            if asked.borrow().len() < 3 {
                return Err(MetaError::Unknown("the answer was lost".into()));
            }
            Ok(())
        };
        let incarnation = until_registered(&Env::system(), register).await;
        assert_eq!(*asked.borrow(), [incarnation; 3]);
    }

    #[tokio::test]
    async fn a_node_that_expires_before_it_hears_of_its_registration_registers_anew() {
        let (dir, node) = (tempfile::tempdir().unwrap(), NodeId(1));
        let meta = Meta::open(MetaOptions::new(dir.path(), node)).await.unwrap();
        let (meta, questions) = (&meta, &Cell::new(0));
        let register = |incarnation| async move {
            questions.set(questions.get() + 1);
            assert!(questions.get() <= 3, "it asks again for what is refused for good");
            let command = RegisterNode {
                node,
                incarnation,
                zone: String::new(),
                address: String::new(),
                proves_old_dead: true,
                now_ms: 1,
                replaces: Some(incarnation_before(meta, node).await?),
            };
            meta.propose(command).await?;
            if questions.get() > 1 {
                return Ok(());
            }
            let expiry = ExpireNode {
                node,
                incarnation,
                term: 0,
                leader: NodeId(0),
            };
            meta.propose(expiry).await.unwrap();
            Err(MetaError::Unknown("the answer was lost".into()))
        };
        let incarnation = until_registered(&Env::system(), register).await;
        let known = meta.state().node(node).unwrap().unwrap();
        assert_eq!((known.incarnation, known.expired), (incarnation, false));
        assert_eq!(known.former.len(), 1, "the first was taken, and has ended");
    }
}
