//! Whether what is wrong would be found: every rule that can be broken is, and seeds are tried until somebody says so.
//!
//! Each bug is looked for where it can show: with the workload and the faults that it takes. What the faults are, when
//! they come, and everything else is up to the seed, as in any run.
//!
//! Some rules of the design have no bug here:
//!
//! - Two are held in two places, so that leaving out one of them shows nothing: that a stream is purged only when nobody
//!   answers for it, and that the current epoch alone deactivates a stream.
//! - That a worker is forgotten only when it owns nothing has a unit test. Its lease is no longer fresh by the time it has been
//!   removed, so it would not answer.
//! - One has nothing to hold, because a flush passes over a streamlet that is not open any more: that a late flush brings
//!   no former fencing token back.
//! - Two of a forced recovery have unit tests: that it keeps unconfirmed log entries, which matters only for changes of
//!   metadata that no run with a recovery makes, and that it ignores chunks behind a seal.
//! - That a cache keeps no seal has a unit test. It takes a chunk that reaches two stores during the one round trip in which
//!   its seal reaches the third.
//! - One takes more entries than a run has: that a snapshot of the metadata names the version of its state.

mod places;

use std::fmt;
use std::io::{self, Write};
use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use millrace_api::bug::Bug;
use millrace_server_node::config::MetadataMode;
use parking_lot::Mutex;

use self::places::{note, place};
use crate::{RunArgs, jobs};

const ROUNDS: u8 = 5;

/// Where a bug shows.
struct Setup {
    /// What runs: a cluster with this workload, or the log alone.
    workload: Option<&'static str>,
    class: &'static str,
    /// Whether it is a standalone node with its metadata in the store.
    standalone: bool,
    /// Whether nodes do in seconds what takes them hours.
    haste: bool,
    /// Whether others than those of the workload look at tokens, limits and usage.
    tenants: bool,
    goes_wrong: GoesWrong,
    /// Further options, each after a space.
    besides: &'static str,
    /// Mean pause of clients, if it is not the usual one.
    pause_ms: Option<u64>,
    /// When clients give up, if it is not as usual.
    patience_ms: Option<u64>,
    /// For how long things go wrong, if it is not as usual.
    seconds: Option<u64>,
}

enum GoesWrong {
    /// Faults of these kinds, drawn.
    Drawn(&'static str),
    /// This series of faults, which is drawn often enough by itself.
    Series(&'static str),
    /// These faults at these times: what it takes comes together rarely by itself.
    Planned(&'static str),
    /// The same, [`ROUNDS`] times, so many seconds apart.
    Rounds(&'static str, f64),
    /// Whatever a run with `--locations` draws.
    Locations,
}

/// How bugs are looked for.
pub struct Search<'a> {
    pub seeds: Range<u64>,
    /// Bugs that are looked for at a time.
    pub jobs: usize,
    /// Every seed is run, to say how many of them find a bug.
    pub exhaustive: bool,
    /// Seeds draw what clients do and what goes wrong, whatever the bug.
    pub drawn: bool,
    pub args: &'a RunArgs,
}

/// What became of looking for one.
struct Row {
    bug: Bug,
    /// The first seed that found it, how many were tried, and what it said.
    found: Option<(u64, u64, String)>,
    /// Seeds that found it, of those that were tried to the end.
    hits: usize,
    tried: usize,
    took: Duration,
}

/// Prints of each bug the rule that it breaks, and the run that it is looked for with.
pub fn list(bugs: &[Bug]) -> io::Result<()> {
    let mut text = String::new();
    for bug in bugs {
        text += &format!("{}: {}\n    {}\n", bug.name(), bug.rule(), place(*bug));
        text.extend(note(*bug).map(|note| format!("    {note}\n")));
    }
    match io::stdout().write_all(text.as_bytes()) {
        // A reader such as `head` has read enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Looks for all of `bugs`; `true` if each was found.
pub fn run(bugs: &[Bug], how: &Search<'_>) -> anyhow::Result<bool> {
    ensure!(!how.seeds.is_empty(), "there are no seeds");
    let rows = Mutex::new(Vec::new());
    jobs::each(bugs, how.jobs, |bug| {
        let row = look(*bug, how)?;
        println!("{row}");
        rows.lock().push(row);
        Ok(())
    })?;
    let rows = rows.into_inner();
    let missed: Vec<_> = rows
        .iter()
        .filter(|row| row.found.is_none())
        .map(|row| row.bug.name())
        .collect();
    let mut tries: Vec<u64> = rows
        .iter()
        .filter_map(|row| Some(row.found.as_ref()?.1))
        .collect();
    tries.sort_unstable();
    let median = tries.get(tries.len() / 2).copied().unwrap_or(0);
    println!(
        "{} bugs, {} found, by {median} seeds in the median; not found: {missed:?}",
        rows.len(),
        tries.len()
    );
    Ok(missed.is_empty())
}

fn look(bug: Bug, how: &Search<'_>) -> anyhow::Result<Row> {
    let mut row = Row {
        bug,
        found: None,
        hits: 0,
        tried: 0,
        took: Duration::ZERO,
    };
    let place = place(bug);
    let first = how.seeds.start;
    // Others run the same seeds at the same time.
    let args = &how.args.below(bug.name());
    for seed in how.seeds.clone() {
        let (finding, took) = try_seed(bug, &place, seed, how.drawn, args)?;
        row.tried += 1;
        row.took += took;
        if let Some(finding) = finding {
            row.hits += 1;
            row.found.get_or_insert((seed, seed - first + 1, finding));
            if !how.exhaustive {
                break;
            }
        }
    }
    Ok(row)
}

impl Setup {
    /// What the run is told of its workload and its faults.
    fn args(&self, workload: &str) -> String {
        let repeated;
        let (faults, which) = match self.goes_wrong {
            GoesWrong::Rounds(round, every) => {
                repeated = rounds(round, every);
                ("--schedule", repeated.as_str())
            }
            GoesWrong::Locations => return "--locations".into(),
            GoesWrong::Drawn(kinds) => ("--faults", kinds),
            GoesWrong::Series(name) => ("--faults none --series", name),
            GoesWrong::Planned(schedule) => ("--schedule", schedule),
        };
        let Self {
            class,
            haste,
            tenants,
            besides,
            ..
        } = self;
        let place = if self.standalone {
            "--metadata store".to_owned()
        } else {
            format!("--class {class}")
        };
        format!("--workload {workload} {place} --haste {haste} --tenants {tenants} {faults} {which}{besides}")
    }

    /// Options that may not be the usual ones.
    fn unusual(&self) -> [(&'static str, Option<u64>); 3] {
        [
            ("--pause-ms", self.pause_ms),
            ("--patience-ms", self.patience_ms),
            ("--seconds", self.seconds),
        ]
    }
}

/// The schedule that repeats `round`. What is no fault stays as it is, and is refused by the run.
fn rounds(round: &str, every: f64) -> String {
    let shifted = |fault: &str, by: f64| {
        let (what, time) = fault.rsplit_once(':')?;
        let (from, until) = time.split_once('-')?;
        let (from, until) = (from.parse::<f64>().ok()? + by, until.parse::<f64>().ok()? + by);
        Some(format!("{what}:{from:.2}-{until:.2}"))
    };
    let mut faults = Vec::new();
    for by in (0..ROUNDS).map(|number| f64::from(number) * every) {
        faults.extend(
            round
                .split(',')
                .map(|fault| shifted(fault, by).unwrap_or_else(|| fault.to_owned())),
        );
    }
    faults.join(",")
}

/// The run as a command line, without its seed.
impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(workload) = self.workload else {
            return f.write_str("millrace-sim log");
        };
        write!(f, "millrace-sim run {}", self.args(workload))?;
        for (name, value) in self.unusual() {
            if let Some(value) = value {
                write!(f, " {name} {value}")?;
            }
        }
        Ok(())
    }
}

/// What the run says that is wrong, if it says something, and how long it took.
fn try_seed(
    bug: Bug,
    place: &Setup,
    seed: u64,
    drawn: bool,
    args: &RunArgs,
) -> anyhow::Result<(Option<String>, Duration)> {
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    match place.workload {
        Some(_) if drawn && !matches!(place.goes_wrong, GoesWrong::Locations) => {
            let metadata = Some(if place.standalone {
                MetadataMode::Store
            } else {
                MetadataMode::Disk
            });
            let args = RunArgs {
                metadata,
                ..args.clone()
            };
            command.arg("run").args(args.of(seed));
        }
        Some(workload) => {
            let mut args = args.of(seed);
            for (name, value) in place.unusual() {
                let usual = args.iter().position(|arg| arg == name);
                if let (Some(at), Some(value)) = (usual, value) {
                    args[at + 1] = value.to_string();
                }
            }
            command
                .arg("run")
                .args(args)
                .args(place.args(workload).split(' '));
        }
        None => {
            command.args(["log", "--seed", &seed.to_string()]);
        }
    }
    command
        .args(["--quiet", "--bug", bug.name()])
        .stdin(Stdio::null());
    let began = real_time();
    let output = command.output().context("cannot run this program")?;
    let took = real_time().saturating_sub(began);
    let printed = String::from_utf8_lossy(&output.stdout);
    let status = output.status;
    let went_on = matches!(status.code(), Some(0 | 1));
    ensure!(
        went_on,
        "{}, seed {seed}: the run ended with {status}",
        bug.name()
    );
    let mut wrong = printed.lines().filter_map(|line| line.strip_prefix("WRONG: "));
    Ok((wrong.find(|text| says_something(text)).map(str::to_owned), took))
}

/// A run that did not come to its end has found nothing. Nor does a wrong row of the stream index or of a cache count
/// (Q1, Q2), which is seen at once: a bug has to show in what becomes of records, streams or usage.
fn says_something(wrong: &str) -> bool {
    !wrong.contains("is not over after")
        && !wrong.contains("could not be decided")
        && !wrong.contains("Q1:")
        && !wrong.contains("Q2:")
}

fn real_time() -> Duration {
    crate::limit::kernel_time(rustix::time::ClockId::Monotonic)
}

/// As findings begin that are about one.
const INVARIANTS: [&str; 27] = [
    "A1:", "A2:", "A3:", "A4:", "B1:", "B2:", "D1:", "I1:", "I2:", "I4:", "I5:", "I6:", "I7:", "I8:", "P1:",
    "P3:", "E1:", "C1:", "F1:", "L1:", "M1:", "R1:", "S1:", "S2:", "W1:", "W2:", "upgrade:",
];

/// Who would have found it: the part of the simulator that says so.
fn judge(finding: &str) -> &'static str {
    let has = |text: &str| finding.contains(text);
    match () {
        () if finding.starts_with("backup:") => "backups",
        () if finding.starts_with("expiry:") => "expiry",
        () if finding.starts_with("watches:") => "watches",
        () if finding.starts_with("queues:") => "queues",
        () if finding.starts_with("locations:") => "locations",
        () if finding.starts_with("recover:") => "recovery",
        () if has("not linearizable") => "history",
        () if has("lost:") || has("duplicate:") || has("torn:") || has("should not be there") => "records",
        () if has("show different") || has("tail is") || has("comes record") => "records",
        () if has("is missing, and") => "records",
        () if has("a panic") => "assertion",
        () if has("ended by itself") || has("ended with") => "the node itself",
        () if has("did not serve") || has("did not end") || has("could not go on") || has("no cluster") => {
            "progress"
        }
        () if has("no owner has written") || has("no progress") => "progress",
        () if INVARIANTS.iter().any(|invariant| has(invariant)) => "invariant",
        () => "workload",
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = place(self.bug);
        let place = match place.workload {
            Some(workload) => match place.goes_wrong {
                GoesWrong::Locations => workload.to_owned(),
                GoesWrong::Drawn(what)
                | GoesWrong::Series(what)
                | GoesWrong::Planned(what)
                | GoesWrong::Rounds(what, _) => {
                    format!("{workload}; {what}")
                }
            },
            None => "log".to_owned(),
        };
        write!(f, "| {} | {place} | ", self.bug.name())?;
        match &self.found {
            Some((seed, tries, finding)) => write!(
                f,
                "{} | seed {seed} | {tries} | {}/{} | {:.0} s | {}",
                judge(finding),
                self.hits,
                self.tried,
                self.took.as_secs_f64(),
                finding.chars().take(110).collect::<String>()
            ),
            None => write!(
                f,
                "NOT FOUND | | {} | | {:.0} s |",
                self.tried,
                self.took.as_secs_f64()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::schedule::Schedule;
    use crate::{Cli, kinds};

    #[test]
    fn every_bug_is_looked_for_with_a_run_that_there_is() {
        for bug in Bug::ALL {
            let place = place(*bug);
            let command = format!("{place} --seed 1");
            assert!(Cli::try_parse_from(command.split(' ')).is_ok(), "{command}");
            if place.workload.is_none() {
                continue;
            }
            let faults = match place.goes_wrong {
                GoesWrong::Drawn(names) => {
                    let names: Vec<_> = names.split(',').map(str::to_owned).collect();
                    kinds(&names).map(drop)
                }
                GoesWrong::Series(_) | GoesWrong::Locations => Ok(()),
                GoesWrong::Rounds(round, every) => rounds(round, every).parse::<Schedule>().map(drop),
                GoesWrong::Planned(schedule) => schedule.parse::<Schedule>().map(drop),
            };
            assert!(faults.is_ok(), "{command}: {faults:?}");
        }
    }
}
