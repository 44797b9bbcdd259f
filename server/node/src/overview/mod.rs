//! The overview of the cell that the console shows. It reads what `millrace cluster` and `millrace top` read, and changes
//! nothing.

mod backups;
mod conditions;
mod report;
mod source;

use std::sync::Arc;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::json::{self, Rfc3339};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use self::backups::BackupList;
use self::report::{Move, Node, Rates, Report};
pub use self::source::{Source, Totals};
use millrace_server_backup::Schedule;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::top::{ByMeasure, Estimates};
use millrace_server_protocols::web::CellOverview;

use crate::admin::top;
use crate::admin::verdict::verdict;

/// A report is reused for this long, so that the number of viewers does not matter to the cluster.
const FRESH: Duration = Duration::from_secs(1);
const MOVES_SHOWN: usize = 20;

struct Overview {
    source: Source,
    backups: Option<BackupList>,
    env: Env,
    /// Also holds after a request that was canceled, which leaves no report.
    not_before: Instant,
    last: Option<(Instant, Result<Vec<u8>, ServiceError>)>,
}

/// Does no work until it is called.
pub fn provider(source: Source, schedule: Option<Schedule>, env: Env) -> CellOverview {
    let overview = Arc::new(Mutex::new(Overview {
        source,
        backups: schedule.map(BackupList::new),
        env,
        not_before: Instant::now(),
        last: None,
    }));
    Arc::new(move || {
        let overview = overview.clone();
        Box::pin(async move { overview.lock().await.json().await })
    })
}

impl Overview {
    async fn json(&mut self) -> Result<Vec<u8>, ServiceError> {
        if let Some((at, result)) = &self.last
            && at.elapsed() < FRESH
        {
            return result.clone();
        }
        sleep_until(self.not_before).await;
        self.not_before = Instant::now() + FRESH;
        let result = self.report().await.map(|report| json::to_vec(&report));
        let result = result.map_err(|error| {
            ServiceError::new(
                ErrorCode::Unavailable,
                format!("failed to describe the cluster: {error:#}"),
            )
        });
        self.last = Some((Instant::now(), result.clone()));
        result
    }

    async fn report(&mut self) -> anyhow::Result<Report> {
        let answers = self.source.ask(&self.env).await?;
        let (cell, verdict) = (answers.seen.best(), verdict(&answers.seen));
        let mut load = ByMeasure::<Estimates>::default();
        for answer in answers.tops {
            for (sum, rates) in load.iter_mut().zip(top::rates(answer)) {
                sum.add(&rates);
            }
        }
        let nodes = cell.nodes.iter().filter(|node| node.member || node.channels > 0);
        let leader = cell.leader.filter(|_| cell.leads);
        let moves = answers.moves.into_iter().rev().filter_map(Move::new);
        Ok(Report {
            at: Rfc3339(self.env.now_ms()),
            cluster: matches!(self.source, Source::Cluster(..)).then(|| cell.cluster.clone()),
            verdict: verdict.name(),
            reasons: verdict.reasons(),
            conditions: conditions::of(cell, &verdict),
            nodes: nodes.map(|node| Node::new(node, leader)).collect(),
            zones: answers.zones.into_iter().map(Into::into).collect(),
            channels: answers.channels.into_iter().map(Into::into).collect(),
            moves: moves.take(MOVES_SHOWN).collect(),
            traffic: Rates::new(&load, |measure| measure.total),
            top_streams: report::top_streams(&load),
            backups: self.backups.as_mut().map(|list| list.get(&self.env)),
            incomplete: answers.failures,
        })
    }
}
