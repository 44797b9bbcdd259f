//! The overview of the cell that the console shows. It reads what `millrace cluster` and `millrace top` read, and changes
//! nothing.

mod backups;
mod conditions;
mod report;
mod source;

use std::sync::Arc;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use self::backups::BackupList;
pub use self::source::{Source, Totals};
use millrace_server_backup::Schedule;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_protocols::web::CellOverview;

/// A report is reused for this long, so that the number of viewers does not matter to the cluster.
const FRESH: Duration = Duration::from_secs(1);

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
        let result = self.report().await.map_err(|error| {
            ServiceError::new(
                ErrorCode::Unavailable,
                format!("failed to describe the cluster: {error:#}"),
            )
        });
        self.last = Some((Instant::now(), result.clone()));
        result
    }

    async fn report(&mut self) -> anyhow::Result<Vec<u8>> {
        let answers = self.source.ask(&self.env).await?;
        let name = matches!(self.source, Source::Cluster(..)).then(|| answers.status.best().cluster.clone());
        let backups = self.backups.as_mut().map(|list| list.get(&self.env));
        Ok(report::render(answers, name, backups, self.env.now_ms()))
    }
}
