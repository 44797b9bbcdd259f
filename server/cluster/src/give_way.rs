//! Hands the leadership over when this node is not [fit](millrace_server_base::lifecycle::fitness) for it. An election
//! looks only at the log, so any voter can win one.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use millrace_api::bug::{Bug, planted};
use millrace_raft::group::Meta;
use millrace_server_channel::peer::directory::Peers;
use millrace_server_channel::peer::heartbeats::HeartbeatService;
use tokio::time::{Instant, sleep};

use crate::handicaps::{LASTS, PROBE_INTERVAL, PROBE_TIMEOUT, votes};
use crate::leader::Control;

/// Nodes that start together are ready within this time of each other, unless one has a problem.
const START_GRACE: Duration = Duration::from_secs(1);
const START_PAUSE: Duration = Duration::from_millis(100);
const RANK_INTERVAL: Duration = Duration::from_millis(250);

/// Until a node has opened its stores, it grants no leases. A voter that answers on its forward port is past that point.
pub async fn while_starting(meta: &Meta, peers: &Peers, heartbeats: &HeartbeatService) -> Infallible {
    let mut leadership = meta.leadership();
    sleep(START_GRACE).await;
    while leadership.wait_for(|it| it.leads).await.is_ok()
        && !heartbeats.has_begun()
        && !planted(Bug::StartingLeads)
    {
        let others = meta
            .members()
            .into_iter()
            .filter(|it| it.voter && it.node != meta.node());
        let probes = others.map(async |it| peers.answers(it.node, PROBE_TIMEOUT).await.then_some(it.node));
        let started = FuturesUnordered::from_iter(probes).filter_map(ready).next().await;
        if let Some(to) = started.filter(|_| !heartbeats.has_begun()) {
            match meta.transfer_leader(to).await {
                Ok(()) => {
                    tracing::info!(%to, "handed the leadership over, because this node is still starting");
                }
                Err(error) => tracing::debug!(%to, %error, "failed to hand the leadership over; will retry"),
            }
        }
        sleep(START_PAUSE).await;
    }
    pending().await
}

pub(crate) async fn while_serving(meta: &Meta, peers: &Peers, control: &Control) -> Infallible {
    tokio::select! {
        biased;
        never = if_outranked(meta, control) => never,
        never = if_cut_off(meta, peers) => never,
    }
}

/// Without delay, because a node in a crash loop tends to win the election that its own crash has caused.
async fn if_outranked(meta: &Meta, control: &Control) -> Infallible {
    let mut leadership = meta.leadership();
    while leadership.wait_for(|it| it.leads).await.is_ok() {
        if meta.successor().is_some_and(|it| control.gives_way_to(it)) {
            tracing::info!("handing the leadership over to a node that is in a better state");
            hand_over(meta).await;
        }
        sleep(RANK_INTERVAL).await;
    }
    pending().await
}

async fn if_cut_off(meta: &Meta, peers: &Peers) -> Infallible {
    let mut since = None;
    loop {
        sleep(PROBE_INTERVAL).await;
        since = misses_heartbeats(meta, peers)
            .await
            .then(|| since.unwrap_or_else(Instant::now));
        if since.take_if(|since| since.elapsed() >= LASTS).is_some() {
            tracing::warn!(
                "the other voters run, but their heartbeats do not arrive; handing the leadership over. Check that they \
                 can reach this node's cluster-advertise"
            );
            hand_over(meta).await;
        }
    }
}

async fn hand_over(meta: &Meta) {
    if let Err(error) = meta.hand_over().await {
        tracing::warn!(%error, "failed to hand the leadership over; will retry");
        // Writes pause during each attempt.
        sleep(LASTS).await;
    }
}

/// Whether the other voters cannot reach this leader's cluster port. They still follow it, because its own connections
/// work, but their heartbeats and commands do not arrive. So they run, and yet stay expired.
async fn misses_heartbeats(meta: &Meta, peers: &Peers) -> bool {
    let mut expired = meta.state().nodes().unwrap_or_default();
    let leads = meta.leadership().borrow().leads;
    expired.retain(|it| leads && it.expired && it.node != meta.node() && votes(meta, it.node));
    let answers = join_all(expired.iter().map(|it| peers.answers(it.node, PROBE_TIMEOUT))).await;
    let running = answers.into_iter().filter(|answered| *answered).count();
    2 * running > meta.members().iter().filter(|member| member.voter).count()
}
