//! What a scaling run saw, and which client errors its kills explain.

use std::fmt;
use std::path::Path;

use anyhow::Context;
use millrace_bench::plot::{self, Panel};
use serde::Serialize;

/// Unexplained errors that are listed one by one.
const ERRORS_LISTED: usize = 10;

/// A scaling run. Times are seconds since its clients started.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub(super) seed: u64,
    pub(super) samples: Vec<Sample>,
    pub(super) kills: Vec<Kill>,
    pub(super) workers_started: usize,
    pub(super) bytes_from_caches: u64,
    acknowledged: usize,
    errors_near_kills: usize,
    slowest_near_kills_seconds: f64,
    slowest_otherwise_seconds: f64,
    pub(super) findings: Vec<String>,
}

/// The cell at one moment.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(super) struct Sample {
    pub second: f64,
    /// Voters and workers that are ready.
    pub nodes: usize,
    /// Processes, also those that are starting or stopping.
    pub workers: usize,
    /// Workers whose channels took appends since the last sample.
    pub busy_workers: usize,
    pub workers_wanted: usize,
    /// Channels that are not retired.
    pub channels: usize,
    /// Appends per second.
    pub offered: f64,
    pub acknowledged: f64,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Kill {
    pub second: f64,
    pub victim: String,
    /// For how many seconds calls may fail because of it; `None` if no client may notice it.
    pub excuses: Option<f64>,
}

/// An append, or any other call that failed.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub began: f64,
    pub ended: f64,
    pub error: Option<String>,
}

impl Kill {
    fn explains(&self, call: &Call) -> bool {
        self.excuses
            .is_some_and(|seconds| call.ended >= self.second && call.began <= self.second + seconds)
    }
}

impl Report {
    /// Whether nothing is wrong.
    pub fn is_good(&self) -> bool {
        self.findings.is_empty()
    }

    /// Counts the calls, and adds a finding for the errors that no kill explains.
    pub(super) fn judge(&mut self, calls: &[Call]) {
        let (mut acks, mut unexplained) = (Vec::new(), Vec::new());
        for call in calls {
            let is_near_kill = self.kills.iter().any(|kill| kill.explains(call));
            match &call.error {
                Some(_) if is_near_kill => self.errors_near_kills += 1,
                Some(error) => unexplained.push(format!("at {:.1} s, without a kill: {error}", call.ended)),
                None => {
                    let slowest = if is_near_kill {
                        &mut self.slowest_near_kills_seconds
                    } else {
                        &mut self.slowest_otherwise_seconds
                    };
                    *slowest = (call.ended - call.began).max(*slowest);
                    acks.push(call.ended);
                }
            }
        }
        let more = unexplained.len().saturating_sub(ERRORS_LISTED);
        self.findings.extend(unexplained.into_iter().take(ERRORS_LISTED));
        if more > 0 {
            self.findings.push(format!("{more} more errors without a kill"));
        }
        self.acknowledged = acks.len();
        let mut from = 0.0;
        for sample in &mut self.samples {
            let since_last = acks.iter().filter(|at| (from..sample.second).contains(*at));
            sample.acknowledged = since_last.count() as f64 / (sample.second - from);
            from = sample.second;
        }
    }

    /// Draws nodes, channels and load over time, with a mark at each kill.
    ///
    /// # Errors
    /// It cannot be drawn or written.
    pub fn plot(&self, file: &Path) -> anyhow::Result<()> {
        let line = |name: &str, value: fn(&Sample) -> f64| -> (String, Vec<(f64, f64)>) {
            let points = self.samples.iter().map(|sample| (sample.second, value(sample)));
            (name.to_owned(), points.collect())
        };
        let panel = |title, lines| Panel { title, lines };
        let nodes = vec![
            line("nodes that are ready", |it| it.nodes as f64),
            line("workers that take appends", |it| it.busy_workers as f64),
            line("workers wanted", |it| it.workers_wanted as f64),
        ];
        let load = vec![
            line("acknowledged", |it| it.acknowledged),
            line("offered", |it| it.offered),
        ];
        let panels = vec![
            panel("Nodes", nodes),
            panel("Channels", vec![line("not retired", |it| it.channels as f64)]),
            panel("Appends per second", load),
        ];
        let kills = self.kills.iter();
        let marks: Vec<_> = kills
            .map(|kill| (kill.second, format!("kill {}", kill.victim)))
            .collect();
        let svg = plot::stacked(panels, &marks)?;
        std::fs::write(file, svg).with_context(|| format!("cannot write {}", file.display()))
    }

    /// The first, the highest and the last value.
    fn course(&self, value: fn(&Sample) -> usize) -> String {
        let values = || self.samples.iter().map(value);
        let three = [values().next(), values().max(), values().next_back()];
        let [first, peak, last] = three.map(Option::unwrap_or_default);
        format!("{first} -> {peak} -> {last}")
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} nodes ready; {} workers wanted, {} running, {} taking appends; {} channels; {:.0} appends/s offered",
            self.nodes, self.workers_wanted, self.workers, self.busy_workers, self.channels, self.offered
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, channels) = (self.course(|it| it.nodes), self.course(|it| it.channels));
        writeln!(
            f,
            "nodes     {nodes}; {} workers were started",
            self.workers_started
        )?;
        writeln!(f, "channels  {channels}")?;
        writeln!(f, "caches    served {} bytes", self.bytes_from_caches)?;
        for kill in &self.kills {
            writeln!(f, "killed    {} at {:.0} s", kill.victim, kill.second)?;
        }
        writeln!(
            f,
            "appends   {} acknowledged; the slowest took {:.2} s near a kill, {:.2} s otherwise",
            self.acknowledged, self.slowest_near_kills_seconds, self.slowest_otherwise_seconds
        )?;
        writeln!(f, "errors    {} near kills", self.errors_near_kills)?;
        for finding in &self.findings {
            writeln!(f, "WRONG: {finding}")?;
        }
        let seconds = self.samples.last().map_or(0.0, |sample| sample.second);
        write!(
            f,
            "{} findings, {seconds:.0} s, seed {}",
            self.findings.len(),
            self.seed
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let kill = |second, victim: &str, excuses| Kill {
            second,
            victim: victim.to_owned(),
            excuses,
        };
        let sample = |second| Sample {
            second,
            nodes: 3,
            channels: 3,
            offered: 1.0,
            ..Sample::default()
        };
        Report {
            kills: vec![kill(10.0, "worker-1", Some(5.0)), kill(30.0, "cache-1", None)],
            samples: vec![sample(20.0), sample(40.0)],
            ..Report::default()
        }
    }

    #[test]
    fn only_errors_near_the_kill_of_a_node_are_explained() {
        let is_explained = |began, ended| {
            let (mut report, error) = (report(), Some("broken".to_owned()));
            report.judge(&[Call { began, ended, error }]);
            report.is_good()
        };
        assert!(is_explained(9.0, 10.1) && is_explained(14.9, 25.0));
        assert!(!is_explained(9.0, 9.9), "before the kill");
        assert!(!is_explained(15.1, 15.2), "after the takeover");
        assert!(!is_explained(29.9, 30.1), "a cache");
    }

    #[test]
    fn the_plot_shows_the_load_and_names_the_kills() {
        let mut report = report();
        let acks = [1.0, 2.0, 21.0].map(|ended| Call {
            began: ended - 0.5,
            ended,
            error: None,
        });
        report.judge(&acks);
        let rates: Vec<_> = report.samples.iter().map(|it| it.acknowledged).collect();
        assert_eq!(rates, [0.1, 0.05]);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("plot.svg");
        report.plot(&file).unwrap();
        let svg = std::fs::read_to_string(file).unwrap();
        for text in [
            "workers wanted",
            "Channels",
            "acknowledged",
            "kill worker-1",
            "kill cache-1",
        ] {
            assert!(svg.contains(text), "{text}");
        }
    }
}
