//! `millrace bench`: drives any S2 endpoint, measures it, and checks every record that it reads.
//!
//! ```text
//!  args ─► plan ─► round: site (basin, streams) ─► workload: writers, followers, catch-up ─► driver ─► endpoint
//!                           meters ─► observer ─┘        └─► verify                        grpc, s2s   (or sink)
//!                                        └─► report ◄─ limit: was it the endpoint, or the bench?
//! ```
//!
//! - An open loop sends each batch when it is due, and counts its latency from then on, however late it was sent. A
//!   closed loop keeps a number of batches in flight.
//! - Every reader compares what it gets with what was written: sequence numbers without gaps, a mark in each body, and
//!   a hash chain over all of them. The first difference fails the run.
//! - Memory is limited: by batches in flight, windows of connections, and histograms of fixed size.
//! - The bench says if it was itself the limit. `server/bench/README.md` has the rules and definitions.

// These macros panic if the stream is closed or full. Use `Console`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod args;
mod batch;
mod chain;
mod clock;
mod driver;
mod grpc;
mod limit;
mod meter;
mod observer;
pub mod plan;
pub mod plot;
mod process;
mod progress;
pub mod report;
mod round;
mod s2s;
mod schedule;
mod sink;
mod site;
mod usage;
mod verify;
mod versus;
mod workers;
mod workload;

use std::path::Path;

use anyhow::{Context, Result};
use millrace_api::config::StorageClass;

use self::clock::Clock;
use self::plan::{Plan, Target, Workload};
use self::progress::Progress;
use self::report::{EndpointReport, Machine, Report, Settings};
use self::round::Round;
use self::sink::NullSink;

/// Version of the JSON's fields.
const FORMAT: u32 = 1;

/// Where a run prints.
#[derive(Clone, Copy)]
pub struct Console {
    /// Writes results to standard output.
    pub print: fn(&str) -> Result<()>,
    /// Writes to standard error, and never waits.
    pub note: fn(&str),
}

/// Runs the plan and prints the result. `Err` if an endpoint failed or broke a promise; the results of the rounds
/// before that are printed all the same.
pub async fn run(plan: Plan, console: Console) -> Result<()> {
    anyhow::ensure!(
        cfg!(target_os = "linux"),
        "this command needs Linux to measure CPU time and memory"
    );
    let progress = Progress::stderr(console.note);
    let measured = measure(&plan, &progress).await;
    progress.clear();
    let (report, done) = measured?;
    let rounds = report.endpoints.iter().map(|endpoint| endpoint.rounds.len());
    if rounds.sum::<usize>() > 0 {
        publish(&plan, &report, console)?;
    }
    done
}

fn publish(plan: &Plan, report: &Report, console: Console) -> Result<()> {
    let table = report::render(report);
    // The files are written even if the table cannot be.
    let printed = if plan.output.json_on_stdout() {
        (console.note)(&table);
        Ok(())
    } else {
        (console.print)(&table)
    };
    if let Some(path) = &plan.output.json {
        write_json(report, path, console)?;
    }
    if let Some(path) = &plan.output.plot {
        let svg = plot::draw(report)?;
        std::fs::write(path, svg).with_context(|| format!("failed to write {}", path.display()))?;
    }
    printed
}

/// Runs the plan and prints nothing. `Err` if any round failed.
pub async fn measure_quietly(plan: &Plan) -> Result<Report> {
    let (report, done) = measure(plan, &Progress::silent()).await?;
    done.map(|()| report)
}

/// All rounds on all endpoints, in turns, up to the first failure.
async fn measure(plan: &Plan, progress: &Progress) -> Result<(Report, Result<()>)> {
    let clock = Clock::start();
    // Held until the end: it serves as long as it lives.
    let (targets, sink) = match &plan.targets[..] {
        [] => {
            let sink = NullSink::start(plan)?;
            (vec![sink.target()], Some(sink))
        }
        targets => (targets.to_vec(), None),
    };
    let mut endpoints: Vec<EndpointReport> = targets.iter().map(EndpointReport::of).collect();
    let mut done = Ok(());
    'rounds: for number in 0..plan.rounds {
        for turn in versus::turns(number, targets.len()) {
            let round = Round {
                plan,
                target: &targets[turn],
                number: number + 1,
                null_sink: sink.is_some(),
                clock,
                progress,
            };
            match round.run().await {
                Ok(report) => endpoints[turn].rounds.push(report),
                Err(mut error) => {
                    if number == 0
                        && error
                            .downcast_ref()
                            .is_some_and(driver::DriveError::is_connection_failure)
                    {
                        error = anyhow::anyhow!(
                            "{error:#}; check that the endpoint is running and speaks HTTP/2 (a benchmark cannot go \
                             through an HTTP/1 proxy)"
                        );
                    }
                    done = Err(error.context(format!("{} round {}", targets[turn].label, number + 1)));
                    break 'rounds;
                }
            }
        }
    }
    let ratios = match &endpoints[..] {
        [a, b] => versus::compare(a, b),
        _ => Vec::new(),
    };
    let report = Report {
        format: FORMAT,
        version: env!("CARGO_PKG_VERSION"),
        settings: settings(plan),
        machine: Machine::here(),
        ratios,
        endpoints,
    };
    Ok((report, done))
}

impl EndpointReport {
    fn of(target: &Target) -> Self {
        Self {
            label: target.label,
            protocol: target.protocol,
            url: millrace_api::printable::without_userinfo(target.endpoint.url.as_str()),
            rounds: Vec::new(),
        }
    }
}

fn settings(plan: &Plan) -> Settings {
    let (readers, catch_up_readers) = match plan.workload {
        Workload::Append => (0, 0),
        Workload::Tail => (plan.readers, 0),
        Workload::CatchUp => (0, plan.readers),
        Workload::Mixed => (plan.readers, plan.catch_up_readers),
    };
    Settings {
        workload: plan.workload.name(),
        streams: plan.streams,
        readers,
        catch_up_readers,
        record_bytes: plan.shape.record_bytes,
        batch_records: plan.shape.records,
        in_flight_batches: plan.in_flight,
        connections: plan.connections,
        storage_class: match plan.storage_class {
            StorageClass::Standard => "standard".into(),
            StorageClass::Express => "express".into(),
        },
        target_records_s: plan.target_records_per_second(),
        warm_up_s: plan.warm_up.as_secs_f64(),
        duration_s: plan.duration.as_secs_f64(),
        preload_bytes: (plan.workload == Workload::CatchUp).then_some(plan.preload_bytes),
        rounds: plan.rounds,
        seed: plan.seed,
    }
}

fn write_json(report: &Report, path: &Path, console: Console) -> Result<()> {
    let json = serde_json::to_string_pretty(report)? + "\n";
    if path.as_os_str() == "-" {
        return (console.print)(&json);
    }
    std::fs::write(path, json).with_context(|| format!("failed to write {}", path.display()))
}
