//! The result on standard output, as text or JSON.

use bytesize::ByteSize;
use millrace_api::printable;
use serde::Serialize;

use crate::Console;
use crate::args::Mode;
use crate::copier::Copier;
use crate::sweep::Problem;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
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
    #[default]
    Failed,
}

#[derive(Default, Serialize)]
struct Report {
    outcome: Outcome,
    error: Option<String>,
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

/// The JSON for a run that failed before it reached both endpoints.
pub fn print_failed_start(console: Console, error: &anyhow::Error) -> anyhow::Result<()> {
    let report = Report {
        error: Some(format!("{error:#}")),
        ..Report::default()
    };
    (console.print)(&format!(
        "{}\n",
        printable::json(&serde_json::to_string(&report)?)
    ))
}

pub fn print(copier: &Copier, outcome: Outcome, error: Option<&anyhow::Error>) -> anyhow::Result<()> {
    let (tally, counts) = (copier.tally.lock().clone(), copier.progress.counts());
    let report = Report {
        outcome,
        error: error.map(|error| format!("{error:#}")),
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
    } else if let Some(text) = text(&report, copier) {
        text
    } else {
        return Ok(());
    };
    copier.progress.clear();
    (copier.console.print)(&format!("{line}\n"))
}

fn text(report: &Report, copier: &Copier) -> Option<String> {
    let (mode, is_restore) = (copier.mode, copier.selection.only_stream.is_some());
    let (streams, open) = (counted(report.streams, "stream"), counted(report.open, "stream"));
    let copied = format!(
        "Copied {} ({}) in {:.1} s.",
        counted(report.records, "record"),
        ByteSize(report.bytes),
        report.seconds
    );
    Some(match report.outcome {
        Outcome::Finished if is_restore => format!("{copied} The stream is restored and open to clients."),
        Outcome::Interrupted if is_restore => format!("{copied} The stream is not open yet."),
        Outcome::Failed if mode == Mode::Status && report.stopped > 0 => format!(
            "The source has {streams}, {} of them open at the target. Those without problems have {} left to copy.",
            report.open,
            counted(report.behind, "record")
        ),
        Outcome::Following | Outcome::Failed => return None,
        Outcome::Checked => format!(
            "The source has {streams}, {} of them open at the target, and {} left to copy.",
            report.open,
            counted(report.behind, "record")
        ),
        Outcome::Copied if report.open == 0 || report.open < report.streams => format!(
            "{copied} Verified {streams}.\nTo cut over, stop all writes to the source and run this command with \
             --finish."
        ),
        Outcome::Copied | Outcome::Finished => format!("{copied} The target has {open} open to clients."),
        Outcome::Abandoned => format!(
            "Deleted the unfinished copies of {}.",
            counted(report.removed, "stream")
        ),
        Outcome::Interrupted => {
            format!("Interrupted. {copied} Run the command again to continue, or with --finish to cut over.")
        }
    })
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
