//! Drops the segments below each stream's trim point, once readers that began earlier have had time to finish.
//! Streams that lose only a few segments share one entry.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::{NodeId, StreamId};
use millrace_api::position::SeqNum;
use millrace_metadata::command::{BULK_STREAMS_MAX, DropSegments, DropTrimmedSegments};
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::Task;
use millrace_server_segments::manifest::Chains;
use tokio::time::{Instant, sleep};

use crate::drops::{Drops, Size, finish_all, tolerate_unread};
use crate::runner::{BackgroundTask, Round, RoundResult};
use crate::share::{Crew, is_among};
use crate::young_trims::YoungTrims;

const INTERVAL: Duration = Duration::from_secs(1);
/// Streams that are worked on together, in one entry or at least one commit.
const PAGE: usize = if cfg!(test) { 2 } else { BULK_STREAMS_MAX };

pub struct Trims {
    node: NodeId,
    clock: CellClock,
    chains: Chains,
    young: YoungTrims,
    grace_ms: u64,
}

impl Trims {
    pub fn new(node: NodeId, clock: CellClock, chains: Chains, reader_grace: Duration) -> Self {
        Self {
            node,
            clock,
            chains,
            young: YoungTrims::new(reader_grace),
            grace_ms: u64::try_from(reader_grace.as_millis()).unwrap_or(u64::MAX),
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
        // A repeated drop could take the segments of a later trim. So a stand-in ends before the holder can begin.
        let crew = Crew::read(&meta.state())?;
        let shares =
            crew.shares_standing_in_for(self.grace_ms, Task::Retention, self.node, self.clock.later_ms());
        if shares.is_empty() {
            return Ok(());
        }
        let (mut after, mut all) = (None, BTreeSet::new());
        let drops = Drops::new(meta, round);
        let may_batch = meta.version()?.has(Feature::BatchedTrims);
        loop {
            let page = meta.state().trimmed_streams(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(*last);
            let (mut jobs, mut streams) = (Vec::new(), Vec::new());
            for stream in page.into_iter().filter(|stream| is_among(*stream, &shares)) {
                all.insert(stream);
                let now = Instant::now();
                if self.young.waits(stream, now) {
                    continue;
                }
                let Some(record) = meta.state().stream_by_id(stream)? else {
                    continue;
                };
                let Some(point) = self.young.settled(stream, record.trim, now) else {
                    continue;
                };
                let links = drops.first_links(stream)?;
                let size = Size::of(&links, |link| link.first_seq() < point);
                let limit = links.iter().filter(|link| link.end_seq() <= point).count() as u32;
                if !may_batch || size == Size::Large {
                    jobs.push(drop_below(&self.chains, stream, point, size, &drops));
                } else if limit > 0 {
                    let now_ms = self.chains.env.now_ms();
                    streams.push(DropSegments {
                        stream,
                        limit,
                        now_ms,
                    });
                }
            }
            if !streams.is_empty() {
                meta.propose(DropTrimmedSegments { streams }).await?;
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
    size: Size,
    drops: &Drops<'_>,
) -> Result<(), MetaError> {
    let _turn = drops.turn(size).await;
    tolerate_unread(stream, chains.drop_below(stream, point).await, drops.round).map(drop)
}

#[cfg(test)]
mod tests {
    use millrace_server_base::env::Env;
    use millrace_server_stores::fixture::{Fixture, STREAM};

    use super::*;

    #[tokio::test]
    async fn a_node_stands_in_only_within_the_grace_after_a_restart() {
        let fixture = Fixture::new().await;
        fixture.flush_a_trim(1, 1).await;
        let node = fixture.stand_in().await;
        for (grace, stands_in) in [(Duration::from_secs(3600), true), (Duration::ZERO, false)] {
            let clock = CellClock::alone(Env::system().ambient);
            let mut trims = Trims::new(node, clock, fixture.chains(), grace);
            trims.run(&Round::default()).await.unwrap();
            assert_eq!(trims.young.waits(STREAM, Instant::now()), stands_in);
            assert_eq!(
                fixture.cell.meta.state().trimmed_streams(None, 0).unwrap(),
                [STREAM]
            );
        }
    }
}
