//! Judges a cluster with one node that runs, but is not fit for every role.
//!
//! Once the state has lasted a moment, the status names the node, the node neither leads nor owns a channel, and appends
//! and reads succeed at their first attempt. That includes those through the node itself, unless it crashes or
//! turns its clients away.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use millrace_client::{Basin, BasinConfig, Batch, Stream, StreamConfig};
use millrace_server_base::env::Env;
use millrace_server_node::admin::client::{Client, NO_TIMEOUT, Reach};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cluster::{CLUSTER_PORT, host};
use crate::faults::Kind;
use crate::findings::Findings;
use crate::trace;

pub const BASIN: &str = "unwell-basin";
/// From one crash of a crash loop to the next.
pub const LIFE: Duration = Duration::from_secs(4);
/// The node is made the leader so long after its state has begun.
pub const ELECTED_AFTER: Duration = Duration::from_secs(3);

const JUDGED_FOR: Duration = Duration::from_secs(12);
const BOUND: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(500);
/// Through each node, so that every channel is likely to have one.
const STREAMS: u64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnwellNode {
    pub kind: Kind,
    pub node: u64,
    pub since: Duration,
}

/// How long a node stays in this state.
pub fn lasts(kind: Kind) -> Duration {
    settles_within(kind) + JUDGED_FOR
}

fn settles_within(kind: Kind) -> Duration {
    match kind {
        Kind::CrashLoop => 3 * LIFE + PAUSE,
        Kind::Drain | Kind::StaysStarting => ELECTED_AFTER + Duration::from_secs(4),
        _ => Duration::from_secs(6),
    }
}

/// Clones share what is known of the fault.
#[derive(Clone)]
pub struct Unwell {
    pub current: Rc<Cell<Option<UnwellNode>>>,
    pub env: Env,
    pub findings: Findings,
}

impl Unwell {
    /// Runs until told to stop. `nodes` is the basin through each node.
    pub async fn run(&self, nodes: &[Basin], stop: &watch::Receiver<bool>) {
        while !*stop.borrow() {
            let settled = |it: &UnwellNode| trace::now() >= it.since + settles_within(it.kind);
            if let Some(unwell) = self.current.get().filter(settled) {
                let judged = self.judge(unwell, nodes).await;
                if let Some(why) = judged.err().filter(|_| self.current.get() == Some(unwell)) {
                    let UnwellNode { kind, node, .. } = unwell;
                    return self
                        .findings
                        .add(format!("unwell: with {kind:?} on node {node}, {why:#}"));
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn judge(&self, UnwellNode { kind, node, .. }: UnwellNode, nodes: &[Basin]) -> anyhow::Result<()> {
        let others = (1..=nodes.len() as u64).filter(|it| *it != node);
        let reach = Reach {
            cluster: "sim".into(),
            nodes: others.map(|it| format!("{}:{CLUSTER_PORT}", host(it))).collect(),
            tls: None,
        };
        let status = Client::new(reach, self.env.clone(), NO_TIMEOUT)?.status().await?;
        let verdict = status.verdict();
        ensure!(status.has_leader(), "the status is `{verdict}`");
        ensure!(
            verdict.to_string().contains(&format!("node {node}")),
            "the status `{verdict}` does not name it"
        );
        let may_pass = matches!(kind, Kind::Drain | Kind::CrashLoop);
        ensure!(may_pass || !verdict.is_healthy(), "the status is `{verdict}`");
        ensure!(status.best().node != node, "it leads");
        ensure!(
            status.node(node).is_some_and(|it| it.channels == 0),
            "it owns a channel"
        );
        let address = format!("{}:{CLUSTER_PORT}", host(node));
        ensure!(
            status.node(node).is_some_and(|it| it.cluster_address == address),
            "the membership has an address where it does not answer"
        );

        let serving = (1..)
            .zip(nodes)
            .filter(|(it, _)| *it != node || !matches!(kind, Kind::CrashLoop | Kind::WrongForward));
        let uses = serving.flat_map(|(through, basin)| {
            (0..STREAMS).map(move |number| async move {
                let stream = basin.stream(format!("through-{through}-{number}"))?;
                let used = timeout(BOUND, use_stream(basin, &stream))
                    .await
                    .context("no response in time");
                used.flatten()
                    .with_context(|| format!("a request through node {through} failed"))
            })
        });
        try_join_all(uses).await.map(drop)
    }
}

async fn use_stream(basin: &Basin, stream: &Stream) -> anyhow::Result<()> {
    basin.ensure(BasinConfig::default()).await?;
    stream.ensure(StreamConfig::default()).await?;
    stream.append(Batch::new([vec![b'x']])?).await?;
    stream.check_tail().await?;
    Ok(())
}
