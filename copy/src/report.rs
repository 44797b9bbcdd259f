//! The result on standard output, as text or JSON.

use bytesize::ByteSize;
use millrace_api::printable;
use serde::Serialize;

use crate::copier::Copier;
use crate::sweep::Problem;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// `--status`.
    Checked,
    Copied,
    /// A pass of `--follow`.
    Following,
    /// The streams are open at the target.
    Finished,
    Abandoned,
    Interrupted,
    Failed,
}

#[derive(Serialize)]
struct Report {
    outcome: Outcome,
    /// Of the source, in the last complete pass.
    streams: u64,
    open: u64,
    /// Records that the target lacked when the last complete pass reached their streams.
    behind: u64,
    /// Copied in this run.
    records: u64,
    bytes: u64,
    removed: u64,
    /// Excluded streams and basins that were left closed.
    closed: u64,
    seconds: f64,
    stopped: u64,
    /// The first of the stopped streams.
    problems: Vec<Problem>,
}

pub fn print(copier: &Copier, outcome: Outcome) -> anyhow::Result<()> {
    let (tally, counts) = (copier.tally.lock().clone(), copier.progress.counts());
    let report = Report {
        outcome,
        streams: tally.streams,
        open: tally.open,
        behind: tally.behind,
        records: counts.records,
        bytes: counts.bytes,
        removed: counts.removed,
        closed: counts.closed,
        seconds: copier.progress.started.elapsed().as_millis() as f64 / 1000.0,
        stopped: tally.stopped,
        problems: tally.problems,
    };
    let line = if copier.args.json {
        printable::json(&serde_json::to_string(&report)?)
    } else if let Some(text) = text(&report) {
        text
    } else {
        return Ok(());
    };
    copier.progress.clear();
    (copier.console.print)(&format!("{line}\n"))
}

fn text(report: &Report) -> Option<String> {
    let Report {
        streams,
        open,
        behind,
        removed,
        ..
    } = report;
    let copied = format!(
        "Copied {} records ({}) in {:.1} s.",
        report.records,
        ByteSize(report.bytes),
        report.seconds
    );
    Some(match report.outcome {
        Outcome::Following | Outcome::Failed => return None,
        Outcome::Checked => format!(
            "The source has {streams} streams; {open} are open at the target. {behind} records are left to copy."
        ),
        Outcome::Copied if open == streams && *open > 0 => {
            format!("{copied} All {open} streams are already open.")
        }
        Outcome::Copied => format!(
            "{copied} {streams} streams are verified.\nTo cut over, stop all writes to the source and run this \
             command with --finish."
        ),
        Outcome::Finished if *removed > 0 => {
            format!("{copied} {open} streams are open at the target; {removed} obsolete copies were removed.")
        }
        Outcome::Finished => format!("{copied} {open} streams are open at the target."),
        Outcome::Abandoned => format!("Deleted {removed} unfinished copies."),
        Outcome::Interrupted => copied,
    })
}
