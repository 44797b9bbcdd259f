//! The state of the node: starting, ready, draining; and what is not as it should be.

pub mod condition;
pub mod fitness;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::condition::{Condition, LEFT_BEHIND, RULES, Rule, STARTING, STOPPING};
use crate::metrics::Registry;

/// Threads that have not got on for so long are stuck, and only a restart helps.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// Clones share the state.
#[derive(Clone, Default)]
pub struct Lifecycle {
    ready: CancellationToken,
    draining: CancellationToken,
    refusing: CancellationToken,
    /// Why.
    left_behind: Arc<OnceLock<String>>,
    cordoned: Arc<AtomicBool>,
    tokens_required: Arc<AtomicBool>,
    read_links_off: Arc<AtomicBool>,
    removed: CancellationToken,
    found: Arc<ArcSwap<Vec<Condition>>>,
    /// When the node's threads were last seen to get on; `None` before anybody looks.
    ran: Arc<Mutex<Option<Instant>>>,
    crash_loop: Arc<OnceLock<CrashLoop>>,
}

/// The node has crashed several times within a short time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashLoop {
    pub crashes: usize,
    /// From the first of them to the last.
    pub within: Duration,
    /// It counts as a crash loop until then.
    pub until: Instant,
}

impl Lifecycle {
    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "Active health conditions, named as in /readyz: the number of affected zones, disks or nodes, or 0 \
             if inactive";
        metrics.gauges("condition", help, |lifecycle| {
            let conditions = lifecycle.conditions();
            let mut samples = Vec::new();
            for rule in RULES {
                let holding = conditions.iter().filter(|seen| seen.holds && seen.rule == rule);
                samples.push((vec![("name", rule.name.to_owned())], holding.count() as u64));
            }
            samples
        });
    }

    /// Call it when every channel of the node serves.
    pub fn set_ready(&self) {
        self.ready.cancel();
    }

    /// Begins the stop. Sessions end once their accepted inputs are acknowledged, and long polls stop waiting. All other
    /// requests are still served.
    pub fn drain(&self) {
        self.draining.cancel();
    }

    /// The time for clients is over: new requests and those that still wait get `server_draining`.
    pub fn refuse_requests(&self) {
        self.drain();
        self.refusing.cancel();
    }

    pub fn is_refusing(&self) -> bool {
        self.refusing.is_cancelled()
    }

    /// Resolves after [`Self::refuse_requests`]. Cancel safe.
    pub async fn refusing(&self) {
        self.refusing.cancelled().await;
    }

    pub fn is_ready(&self) -> bool {
        self.ready.is_cancelled() && !self.is_draining() && self.left_behind.get().is_none()
    }

    pub fn is_draining(&self) -> bool {
        self.draining.is_cancelled()
    }

    /// The cluster has gone on without this node, whose metadata stand still. It is not ready any more.
    pub fn leave_behind(&self, why: String) {
        // The first reason holds.
        let _ = self.left_behind.set(why);
    }

    /// A cordoned node gets no channels. It still serves requests, by way of other nodes.
    pub fn set_cordoned(&self, cordoned: bool) {
        self.cordoned.store(cordoned, Relaxed);
    }

    pub fn is_cordoned(&self) -> bool {
        self.cordoned.load(Relaxed)
    }

    /// Call it once, before the node registers.
    pub fn set_crash_loop(&self, found: CrashLoop) {
        self.crash_loop.get_or_init(|| found);
    }

    pub fn crash_loop(&self) -> Option<CrashLoop> {
        self.crash_loop
            .get()
            .copied()
            .filter(|it| Instant::now() < it.until)
    }

    /// Whether `/readyz` fails for another reason than the start or the stop.
    pub fn is_unfit_for_clients(&self) -> bool {
        self.left_behind.get().is_some() || self.found.load().iter().any(|it| it.holds && it.unready)
    }

    /// Takes from a heartbeat whether the cluster requires access tokens. This node's metadata may not show it yet.
    pub fn hear_tokens_required(&self, required: bool) {
        self.tokens_required.store(required, Relaxed);
    }

    pub fn leader_requires_tokens(&self) -> bool {
        self.tokens_required.load(Relaxed)
    }

    /// Takes from a heartbeat whether the leader has turned read links off. Only nodes without a vote follow that.
    pub fn hear_read_links_off(&self, is_off: bool) {
        self.read_links_off.store(is_off, Relaxed);
    }

    pub fn leader_refuses_read_links(&self) -> bool {
        self.read_links_off.load(Relaxed)
    }

    /// The leader says that the node is no member of the cluster any more. No such node becomes one again.
    pub fn leave_cluster(&self) {
        self.removed.cancel();
    }

    pub fn has_left_cluster(&self) -> bool {
        self.removed.is_cancelled()
    }

    /// Resolves when the node is no member any more. Cancel safe.
    pub async fn left_cluster(&self) {
        self.removed.cancelled().await;
    }

    /// Resolves when every channel serves. Cancel safe.
    pub async fn readied(&self) {
        self.ready.cancelled().await;
    }

    /// Resolves when draining begins. Cancel safe.
    pub async fn drained(&self) {
        self.draining.cancelled().await;
    }

    /// What is not as it should be now.
    pub fn conditions(&self) -> Vec<Condition> {
        let own = |rule: &'static Rule, why: &str| Condition {
            rule,
            why: why.to_owned(),
            holds: true,
            unready: true,
        };
        let mut conditions = Vec::new();
        if self.is_draining() {
            conditions.push(own(&STOPPING, "the node is stopping"));
        } else if !self.ready.is_cancelled() {
            conditions.push(own(&STARTING, "the node is starting"));
        }
        conditions.extend(self.left_behind.get().map(|why| own(&LEFT_BEHIND, why)));
        conditions.extend_from_slice(&self.found.load());
        conditions
    }

    /// Takes what else is not as it should be, from whoever looks for it.
    pub fn set_found(&self, conditions: Vec<Condition>) {
        self.found.store(Arc::new(conditions));
    }

    /// The node's threads get on.
    pub fn runs(&self) {
        *self.ran.lock() = Some(Instant::now());
    }

    /// Whether they have not for so long that only a restart helps.
    pub fn is_stuck(&self) -> bool {
        self.ran.lock().is_some_and(|at| at.elapsed() >= STUCK_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(lifecycle: &Lifecycle) -> Vec<&'static str> {
        let conditions = lifecycle.conditions();
        conditions.iter().map(|condition| condition.rule.name).collect()
    }

    #[test]
    fn a_node_says_at_once_why_it_is_not_ready() {
        let node = Lifecycle::default();
        assert_eq!(names(&node), ["starting"]);
        node.set_ready();
        assert_eq!((names(&node), node.is_ready()), (vec![], true));
        node.leave_behind("it is too old".into());
        assert_eq!((names(&node), node.is_ready()), (vec!["left_behind"], false));
        assert_eq!(node.conditions()[0].why, "it is too old");
        node.drain();
        assert_eq!(names(&node), ["stopping", "left_behind"]);
    }

    #[tokio::test(start_paused = true)]
    async fn threads_are_stuck_when_nobody_has_seen_them_run_for_long() {
        let node = Lifecycle::default();
        assert!(!node.is_stuck(), "nobody has looked yet");
        node.runs();
        tokio::time::advance(STUCK_AFTER - Duration::from_millis(1)).await;
        assert!(!node.is_stuck());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(node.is_stuck());
        node.runs();
        assert!(!node.is_stuck());
    }
}
