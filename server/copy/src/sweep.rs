//! One pass over streams, several at once.

use std::sync::Arc;

use millrace_api::name::{BasinName, StreamName};
use millrace_http_client::{Error, Result};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::Mode;
use crate::basins::Basin;
use crate::copier::Copier;
use crate::decide;
use crate::listing::{Listing, Pair};
use crate::stream::{self, Step, Visited};

/// Stopped streams that a pass lists. The others are only counted.
const PROBLEMS_MAX: usize = 100;
/// Busy streams that `--follow` visits between passes.
const BUSY_MAX: usize = 1000;
/// Multiplies `--jobs` for steps that move no records. Imports that end together share a flush.
const LIGHT_STEP_FACTOR: usize = 8;

/// Why a stream is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub basin: BasinName,
    pub stream: StreamName,
    pub reason: String,
}

#[derive(Clone)]
pub struct Job {
    pub basin: Arc<Basin>,
    pub pair: Pair,
}

/// What a pass found.
#[derive(Clone, Default)]
pub struct Tally {
    pub streams: u64,
    pub open: u64,
    pub behind: u64,
    pub stopped: u64,
    pub problems: Vec<Problem>,
    /// Streams that had new records.
    pub busy: Vec<Job>,
}

/// Visits every selected stream that either side has in these basins.
pub async fn all(copier: &Arc<Copier>, basins: &[Arc<Basin>], step: Step) -> Result<Tally> {
    if step == Step::Copy && copier.args.recopy {
        // A deleted name stays reserved for a while; deleting all first overlaps these waits. The copy reports any problem.
        listed(copier, basins, Step::Discard).await?;
    }
    listed(copier, basins, step).await
}

async fn listed(copier: &Arc<Copier>, basins: &[Arc<Basin>], step: Step) -> Result<Tally> {
    let mut sweep = Sweep::new(copier, step);
    for basin in basins {
        let mut listing = match step {
            Step::Abandon => Listing::of_target(copier, &basin.name),
            _ => Listing::of_both(copier, &basin.name),
        };
        while let Some(pair) = listing.next_pair().await? {
            if copier.selection.has_stream(&basin.name, &pair.name) {
                let basin = basin.clone();
                sweep.start(Job { basin, pair }).await?;
            } else if step == Step::Open
                && copier.selection.only_stream.is_none()
                && pair.target.as_ref().and_then(decide::unfinished).is_some()
            {
                copier
                    .progress
                    .left_closed(&format!("{}/{}", basin.name, pair.name));
            } else if step == Step::Open
                && copier.selection.only_stream.is_none()
                && pair.target.is_some()
                && pair.source.as_ref().is_some_and(|it| it.queue.is_some())
            {
                copier.progress.note(&format!(
                    "warning: the queue {}/{} is excluded, so it delivers none of the copied records; to have them \
                     handled, set their streams' positions with `millrace seek`",
                    basin.name, pair.name
                ));
            }
        }
    }
    sweep.finish().await
}

/// Visits only these streams.
pub async fn some(copier: &Arc<Copier>, jobs: &[Job], step: Step) -> Result<Tally> {
    let mut sweep = Sweep::new(copier, step);
    for job in jobs {
        sweep.start(job.clone()).await?;
    }
    sweep.finish().await
}

struct Sweep<'a> {
    copier: &'a Arc<Copier>,
    step: Step,
    running: JoinSet<(Job, Result<Visited>)>,
    tally: Tally,
}

impl<'a> Sweep<'a> {
    fn new(copier: &'a Arc<Copier>, step: Step) -> Self {
        Self {
            copier,
            step,
            running: JoinSet::new(),
            tally: Tally::default(),
        }
    }

    async fn start(&mut self, job: Job) -> Result<()> {
        let factor = match self.step {
            Step::Check | Step::Copy | Step::CatchUp => 1,
            Step::Discard | Step::Confirm | Step::Open | Step::Abandon => LIGHT_STEP_FACTOR,
        };
        if self.running.len() >= usize::from(self.copier.args.jobs) * factor {
            self.collect().await?;
        }
        let (copier, step) = (self.copier.clone(), self.step);
        self.running.spawn(async move {
            let visited = stream::visit(&copier, &job, step).await;
            if job.pair.source.is_some() && !matches!(step, Step::CatchUp | Step::Discard) {
                copier.progress.count(|counts| counts.visited += 1);
            }
            (job, visited)
        });
        Ok(())
    }

    async fn finish(mut self) -> Result<Tally> {
        while !self.running.is_empty() {
            self.collect().await?;
        }
        Ok(self.tally)
    }

    /// Waits for one stream. Fails if its error ends the whole pass.
    async fn collect(&mut self) -> Result<()> {
        let Some(joined) = self.running.join_next().await else {
            return Ok(());
        };
        let (job, visited) = joined.map_err(|error| Error::Permanent(format!("internal error: {error}")))?;
        let tally = &mut self.tally;
        match visited {
            Ok(Visited::Absent) => {}
            Ok(Visited::Open) => {
                tally.streams += 1;
                tally.open += 1;
            }
            Ok(Visited::Pending { behind }) => {
                tally.streams += 1;
                tally.behind = tally.behind.saturating_add(behind);
                if behind > 0 && tally.busy.len() < BUSY_MAX {
                    tally.busy.push(job);
                }
            }
            Err(error @ Error::OtherSource) => {
                return Err(Error::Permanent(format!("basin {}: {error}", job.basin.name)));
            }
            Err(error) if error.status() == Some(401) => return Err(error),
            Err(error) => {
                let gives_up = error.is_temporary() && self.copier.mode != Mode::Follow;
                // While streams are being opened, any error must keep the remaining ones closed.
                if gives_up || self.step == Step::Open {
                    return Err(Error::Permanent(format!(
                        "{}/{}: {error}",
                        job.basin.name, job.pair.name
                    )));
                }
                tally.streams += u64::from(job.pair.source.is_some());
                tally.stopped += 1;
                if tally.problems.len() < PROBLEMS_MAX {
                    tally.problems.push(Problem {
                        basin: job.basin.name.clone(),
                        stream: job.pair.name,
                        reason: error.to_string(),
                    });
                }
            }
        }
        Ok(())
    }
}
