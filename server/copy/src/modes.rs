//! The modes of the command, as sequences of passes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use millrace_api::json::{BasinConfig, BasinInfo, Rfc3339};
use millrace_api::name::BasinName;
use millrace_http_client::{Error, Resend, if_found};
use tokio::time::{Instant, sleep};

use crate::args::Mode;
use crate::basins::{self, Basin};
use crate::copier::Copier;
use crate::report::{self, Outcome};
use crate::select::Name;
use crate::stream::Step;
use crate::sweep::{self, Tally};
use crate::{queues, watches};

/// Between two visits of busy streams.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
/// `--follow` waits as long between passes as the last one took, within these bounds.
const PASS_PAUSE_MIN: Duration = Duration::from_secs(2);
const PASS_PAUSE_MAX: Duration = Duration::from_secs(30);

pub async fn run(copier: &Arc<Copier>) -> Result<Outcome> {
    check_names(copier).await?;
    if copier.mode == Mode::Abandon {
        return abandon(copier).await;
    }
    let basins = check(copier).await?;
    match copier.mode {
        Mode::Follow => follow(copier).await,
        Mode::Finish => finish(copier, &basins).await,
        Mode::Once => {
            prepare(copier, &basins).await?;
            pass(copier, &basins, Step::Copy, "copying", "the others are copied").await?;
            Ok(Outcome::Copied)
        }
        Mode::Status | Mode::Abandon => Ok(Outcome::Checked),
    }
}

/// Looks for misspelled names in `--exclude` and `--keys`.
async fn check_names(copier: &Copier) -> Result<()> {
    let sides = match copier.mode {
        Mode::Abandon => vec![&copier.target],
        _ => vec![&copier.source, &copier.target],
    };
    let mut existing = HashSet::new();
    for side in &sides {
        let listed = copier.retry(|| side.basins()).await?;
        existing.extend(listed.into_iter().map(|basin| basin.name));
    }
    for Name { basin, stream } in &copier.selection.excluded {
        let mut shown = basin.to_string();
        let mut is_found = existing.contains(basin);
        if let Some(stream) = stream {
            shown = format!("{basin}/{stream}");
            is_found = false;
            for side in &sides {
                is_found = is_found || copier.retry(|| side.stream_info(basin, stream)).await?.is_some();
            }
        }
        if !is_found {
            let why = if looks_like_prefix(&shown) {
                " (it takes exact names, not prefixes)"
            } else {
                ""
            };
            let problem = format!("--exclude {shown} matches no basin or stream{why}");
            // A follower may be started before the name exists.
            ensure!(copier.mode == Mode::Follow, "{problem}; correct or remove it");
            copier.progress.note(&format!("warning: {problem}"));
        }
    }
    for Name { basin, stream } in copier.keys.names() {
        if let Some(stream) = stream.as_ref().filter(|it| looks_like_prefix(it)) {
            copier.progress.note(&format!(
                "warning: --keys takes {basin}/{stream} as an exact name, not a prefix; the key of a basin applies to all its streams"
            ));
        }
    }
    for basin in copier.keys.basins() {
        if !existing.contains(basin) {
            copier.progress.note(&format!(
                "warning: --keys names basin {basin}, which does not exist"
            ));
        }
    }
    Ok(())
}

fn looks_like_prefix(name: &str) -> bool {
    name.ends_with(['*', '/'])
}

/// Looks for mistakes before anything is changed. Returns the basins to copy.
async fn check(copier: &Arc<Copier>) -> Result<Vec<Arc<Basin>>> {
    copier.progress.phase("checking", 0);
    let basins = basins::of_source(copier).await?;
    let at_source = |name: &BasinName| basins.iter().find(|basin| basin.name == *name);
    for name in &copier.selection.basins {
        let is_missing = copier.selection.has_basin(name) && at_source(name).is_none();
        ensure!(!is_missing, "the source has no basin {name}");
    }
    let is_one_stream = copier.selection.only_stream.is_some();
    if is_one_stream {
        copier.in_use.lock().extend(copier.selection.basins.clone());
    }
    for info in target_basins(copier).await? {
        let name = &info.name;
        match at_source(name) {
            // A restored basin has the creation time of its original.
            Some(basin) if basin.created_at == info.created_at && !is_one_stream => {
                ensure!(
                    copier.imports && basins::differs(copier, basin).await?,
                    "FROM and TO are the same service, or one is restored from the other and no stream is missing: \
                     basin {name} has the same creation time at both"
                );
                copier.in_use.lock().insert(name.clone());
            }
            None if copier.mode == Mode::Finish && copier.imports => ensure!(
                !copier.retry(|| basins::hold(copier, name)).await?.importing,
                "the target has an unfinished copy of basin {name}, which the source does not have. Check that \
                 FROM is right and has its data; then delete that basin at the target, or pass --exclude {name}"
            ),
            _ => {}
        }
    }
    ensure!(
        !basins.is_empty() || copier.mode == Mode::Follow,
        "the source has no basins to copy; check FROM and the scope of its token"
    );
    pass(copier, &basins, Step::Check, "checking", "nothing was changed").await?;
    Ok(basins)
}

async fn target_basins(copier: &Copier) -> Result<Vec<BasinInfo>> {
    let mut basins = copier.retry(|| copier.target.basins()).await?;
    basins.retain(|basin| copier.selection.has_basin(&basin.name));
    Ok(basins)
}

async fn prepare(copier: &Copier, basins: &[Arc<Basin>]) -> Result<()> {
    for basin in basins {
        let prepared = copier.retry(|| basins::prepare(copier, basin)).await;
        prepared.with_context(|| format!("failed to create basin {}", basin.name))?;
    }
    Ok(())
}

/// One pass over all streams. If any is stopped it fails, and says what the `consequence` is.
async fn pass(
    copier: &Arc<Copier>,
    basins: &[Arc<Basin>],
    step: Step,
    phase: &str,
    consequence: &str,
) -> Result<()> {
    let expected = copier.tally.lock().streams;
    copier.progress.phase(phase, expected);
    let tally = sweep::all(copier, basins, step).await?;
    let (stopped, unlisted) = (tally.stopped, tally.stopped - tally.problems.len() as u64);
    record(copier, tally);
    if unlisted > 0 {
        copier.progress.note(&format!("and {unlisted} more"));
    }
    match stopped {
        0 => Ok(()),
        1 => bail!("1 stream has a problem; {consequence}"),
        _ => bail!("{stopped} streams have problems; {consequence}"),
    }
}

/// Keeps the result of a pass, and reports the problems that the pass before it did not have.
fn record(copier: &Copier, tally: Tally) {
    let mut last = copier.tally.lock();
    for problem in tally
        .problems
        .iter()
        .filter(|problem| !last.problems.contains(problem))
    {
        let line = format!("{}/{}: {}", problem.basin, problem.stream, problem.reason);
        copier.progress.note(&line);
    }
    *last = tally;
}

/// The cut-over. Nothing opens unless every stream is copied and verified, and the source has stopped changing.
async fn finish(copier: &Arc<Copier>, basins: &[Arc<Basin>]) -> Result<Outcome> {
    const REFUSED: &str = "the cut-over is refused and opened no stream";
    prepare(copier, basins).await?;
    pass(copier, basins, Step::Copy, "copying the rest", REFUSED).await?;
    sleep(copier.args.quiet_for).await;

    let current = basins::of_source(copier).await?;
    ensure!(
        current.iter().map(identity).eq(basins.iter().map(identity)),
        "basins were created or deleted at the source; {REFUSED}"
    );
    pass(copier, &current, Step::Confirm, "comparing tails", REFUSED).await?;

    for basin in &current {
        copier.retry(|| basins::configure(copier, basin)).await?;
    }
    let queues = queues::create_pending(copier).await.context(REFUSED)?;
    let opened = pass(copier, &current, Step::Open, "opening", "").await;
    opened.context("the cut-over is incomplete; run --finish again")?;
    queues::transfer(copier, &queues).await?;
    watches::create_pending(copier).await?;
    for basin in &current {
        copier.retry(|| basins::release(copier, &basin.name)).await?;
    }

    let late = "the streams are open, but the source changed during the cut-over";
    let confirmed = pass(copier, &current, Step::Confirm, "comparing tails again", late).await;
    confirmed.context("the last comparison after the cut-over failed")?;
    for basin in basins::of_source(copier).await? {
        ensure!(
            current.iter().any(|known| identity(known) == identity(&basin)),
            "{late}: basin {} was created and is not copied; stop all writes to the source, then run --finish again",
            basin.name
        );
    }
    for info in copier.retry(|| copier.target.basins()).await? {
        let is_excluded = copier.imports && copier.selection.excludes(&info.name, None);
        if is_excluded && copier.retry(|| basins::hold(copier, &info.name)).await?.importing {
            copier.progress.left_closed(&info.name);
        }
    }
    let mut tally = copier.tally.lock();
    tally.open = tally.streams;
    Ok(Outcome::Finished)
}

fn identity(basin: &Arc<Basin>) -> (BasinName, Rfc3339) {
    (basin.name.clone(), basin.created_at)
}

/// Copies until another process has cut over.
async fn follow(copier: &Arc<Copier>) -> Result<Outcome> {
    let mut prepared = HashSet::new();
    let mut phase = "copying".to_owned();
    loop {
        let started = Instant::now();
        let expected = copier.tally.lock().streams;
        copier.progress.phase(&phase, expected);
        let tally = match follow_pass(copier, &mut prepared).await {
            Err(error) if Resend::Idempotent.allows(&error) => {
                copier.progress.retrying(&error);
                sleep(PASS_PAUSE_MIN).await;
                continue;
            }
            tally => tally?,
        };
        let (busy, stopped) = (tally.busy.clone(), tally.stopped);
        let is_cut_over = tally.open > 0 && tally.open + stopped >= tally.streams;
        let took = started.elapsed();
        phase = format!(
            "following (last pass: {} new records, {:.1} s",
            tally.behind,
            took.as_secs_f64()
        );
        if tally.stopped > 0 {
            phase += &format!(", {} streams stopped", tally.stopped);
        }
        phase += ")";
        copier.progress.rename(&phase);
        record(copier, tally);
        if is_cut_over && are_released(copier, &prepared).await? {
            ensure!(
                stopped == 0,
                "the cut-over has happened, and {stopped} streams have problems"
            );
            return Ok(Outcome::Finished);
        }
        report::print(copier, Outcome::Following, None)?;

        let next_pass = Instant::now() + took.clamp(PASS_PAUSE_MIN, PASS_PAUSE_MAX);
        while Instant::now() < next_pass {
            sleep(BUSY_PAUSE).await;
            // The next pass reports any stream that has stopped.
            sweep::some(copier, &busy, Step::CatchUp).await?;
        }
    }
}

/// Whether all these basins are released. A cut-over may have been killed after opening the streams.
async fn are_released(copier: &Copier, basins: &HashSet<BasinName>) -> Result<bool, Error> {
    for basin in basins {
        match if_found(basins::hold(copier, basin).await) {
            Err(error) if error.is_temporary() => return Ok(false),
            Err(error) => return Err(error),
            Ok(Some(state)) if state.importing => return Ok(false),
            Ok(_) => {}
        }
    }
    Ok(true)
}

async fn follow_pass(copier: &Arc<Copier>, prepared: &mut HashSet<BasinName>) -> Result<Tally, Error> {
    let basins = basins::of_source(copier).await?;
    for basin in &basins {
        if !prepared.contains(&basin.name) {
            copier.retry(|| basins::prepare(copier, basin)).await?;
            prepared.insert(basin.name.clone());
        }
    }
    sweep::all(copier, &basins, Step::Copy).await
}

async fn abandon(copier: &Arc<Copier>) -> Result<Outcome> {
    ensure!(
        copier.imports,
        "--abandon works only for imports; streams that were copied with ordinary appends are deleted like any other"
    );
    // Only their names are used.
    let basin = |info: BasinInfo| {
        Arc::new(Basin {
            name: info.name,
            created_at: info.created_at,
            config: BasinConfig::default(),
        })
    };
    let basins: Vec<_> = target_basins(copier).await?.into_iter().map(basin).collect();
    pass(
        copier,
        &basins,
        Step::Abandon,
        "deleting",
        "the basins are not released",
    )
    .await?;
    for basin in &basins {
        let name = &basin.name;
        if copier
            .selection
            .excluded
            .iter()
            .any(|excluded| excluded.basin == *name)
        {
            let line = format!("basin {name} is left as it is, because some of its streams are excluded");
            copier.progress.note(&line);
        } else {
            copier.retry(|| basins::release(copier, name)).await?;
        }
    }
    Ok(Outcome::Abandoned)
}
