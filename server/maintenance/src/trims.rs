//! Drops the segments below each stream's trim point, once readers that began earlier have had time to finish.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::{NodeId, StreamId};
use millrace_api::position::SeqNum;
use millrace_raft::error::MetaError;
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::Task;
use millrace_server_segments::manifest::Chains;
use tokio::time::{Instant, sleep};

use crate::drops::{Drops, finish_all, tolerate_unread};
use crate::runner::{BackgroundTask, Round, RoundResult};
use crate::share::Share;
use crate::young_trims::YoungTrims;

const INTERVAL: Duration = Duration::from_secs(1);
/// Streams that are worked on together, so that their commands share a commit.
const PAGE: usize = if cfg!(test) { 2 } else { 512 };

pub struct Trims {
    node: NodeId,
    clock: CellClock,
    chains: Chains,
    young: YoungTrims,
}

impl Trims {
    pub fn new(node: NodeId, clock: CellClock, chains: Chains, reader_grace: Duration) -> Self {
        Self {
            node,
            clock,
            chains,
            young: YoungTrims::new(reader_grace),
        }
    }
}

#[async_trait]
impl BackgroundTask for Trims {
    const NAME: &'static str = "trim";

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        self.clock.remember_step().await;
        let meta = &self.chains.meta;
        let Some(share) = Share::of_task(Task::Retention, self.node, &meta.state())? else {
            return Ok(());
        };
        let (mut after, mut all) = (None, BTreeSet::new());
        let drops = Drops::new(meta, round);
        loop {
            let page = meta.state().trimmed_streams(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(*last);
            let mut jobs = Vec::new();
            for stream in page.into_iter().filter(|stream| share.has_stream(*stream)) {
                all.insert(stream);
                let now = Instant::now();
                if self.young.waits(stream, now) {
                    continue;
                }
                let Some(record) = meta.state().stream_by_id(stream)? else {
                    continue;
                };
                if let Some(point) = self.young.settled(stream, record.trim, now) {
                    jobs.push(drop_below(&self.chains, stream, point, &drops));
                }
            }
            finish_all(jobs).await?;
        }
        self.young.keep(&all);
        Ok(())
    }
}

async fn drop_below(
    chains: &Chains,
    stream: StreamId,
    point: SeqNum,
    drops: &Drops<'_>,
) -> Result<(), MetaError> {
    let _turn = drops.turn(stream, |link| link.first_seq() < point).await?;
    tolerate_unread(stream, chains.drop_below(stream, point).await, drops.round).map(drop)
}
