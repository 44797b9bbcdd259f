//! `millrace-jepsen`: finds out whether Millrace keeps its promises.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Parser, Subcommand};
use millrace_jepsen::capped;
use millrace_jepsen::check::{self, Verdict, timeline};
use millrace_jepsen::history;
use millrace_jepsen::hostile;
use millrace_jepsen::live::cluster::{Metadata, Plan};
use millrace_jepsen::live::run::{Run, Until, run_dir};
use millrace_jepsen::live::scale;
use millrace_jepsen::live::standalone;
use millrace_jepsen::live::zones;
use millrace_jepsen::measure::backup::backups;
use millrace_jepsen::measure::hot_moves::{self, hot_moves};
use millrace_jepsen::measure::replica::replica;
use millrace_jepsen::measure::restart::restart;
use millrace_jepsen::measure::upgrade::upgrades;
use millrace_jepsen::nemesis::Nemesis;
use millrace_jepsen::workload::Workload;
use tokio::signal::unix::{SignalKind, signal};

/// Nothing is wrong.
const GOOD: u8 = 0;
/// A promise was broken.
const BROKEN: u8 = 1;
/// Nothing can be said.
const NOTHING_SAID: u8 = 2;

/// Finds out whether Millrace keeps its promises: linearizable streams, nothing lost, nothing twice, whatever happens
/// to nodes and networks.
///
/// The status is 0 if nothing is wrong, 1 if a promise was broken, and 2 if nothing can be said.
#[derive(Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a cluster of real processes, do things to it, and judge what its clients saw
    Live(Live),
    /// Kill a standalone node under load, restart it on its data directory, and judge what its clients saw
    Crash(Standalone),
    /// Kill and supersede a standalone node that has its metadata in the store, and judge what its clients saw
    Bucket(Bucket),
    /// Let an autoscaler grow a cell from three nodes to eight and shrink it again, and judge what its clients saw
    Scale(Scale),
    /// Run misbehaving clients beside a well-behaved tenant, on nodes under a memory cap
    Hostile(Hostile),
    /// Write to a standalone node with little memory, read everything back with many readers, and check its peak memory
    Memory(Memory),
    /// Judge the history of one stream
    Check(Check),
    /// Measure a cluster of real processes, for `make bench` and the rolling upgrade check
    Measure(Measure),
    /// Simulate clusters, for the seeds of `--seeds A..B` or those in `--dir`: `millrace-sim bank`
    Sim(Simulator),
    /// Simulate a cluster twice, for `--seed N`, and compare every byte: `millrace-sim meta`
    Meta(Simulator),
}

/// The simulator is a program of its own, because it replaces the clocks and the randomness of its process. It has to lie
/// beside this one.
#[derive(Args)]
#[command(disable_help_flag = true)]
struct Simulator {
    /// Its arguments; `--help` tells them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

/// Each round: clients begin their work, a fault comes and goes, every node is proved to serve again, every stream is
/// read through every node, and all that clients were told is judged.
///
/// Faults that need network namespaces (cut-…) or file systems of their own (disk-full) need root; those of the store
/// (store-…) need --store, those of zones (zone-…) need --zones, `release` needs --also, and `clock` needs libfaketime.
/// What cannot be had is reported as skipped.
#[derive(Args)]
struct Live {
    /// The program to test [default: the `millrace` beside this one]
    #[arg(long, value_name = "PATH", env = "MILLRACE_BIN")]
    millrace: Option<PathBuf>,
    /// The program of an earlier release. Nodes begin with it, and change between the two with each start. The round of
    /// `release` is the last of its cluster
    #[arg(long, value_name = "PATH")]
    also: Option<PathBuf>,
    /// Nodes of the cluster
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    /// What clients do; several take turns [default: all]
    #[arg(long, value_delimiter = ',')]
    workload: Vec<Workload>,
    /// What happens to the cluster; several take turns [default: all]
    #[arg(long, value_delimiter = ',')]
    nemesis: Vec<Nemesis>,
    /// Number of rounds, of some ten seconds each
    #[arg(long, value_name = "N", conflicts_with = "minutes")]
    rounds: Option<u64>,
    /// Go on for so long [default: 5]
    #[arg(long, value_name = "MINUTES")]
    minutes: Option<u64>,
    /// Decides all choices, though not their timing [default: drawn, and printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for data, logs and histories [default: a new one below the system's for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Longest election; a lease is twice as long
    #[arg(long, default_value = "500ms", value_parser = humantime::parse_duration, value_name = "DURATION")]
    election_timeout: Duration,
    /// An S3 server to store on, s3://BUCKET?endpoint=http://HOST:PORT…, reached through proxies that store-… faults
    /// need; credentials come from the environment [default: a directory]
    #[arg(long, value_name = "URL", env = "MILLRACE_JEPSEN_STORE")]
    store: Option<String>,
    /// Have Express zones, and all streams of class Express, on these [default: class Standard]
    #[arg(long, value_name = "KIND")]
    zones: Option<zones::Kind>,
    /// WAL channels of each node
    #[arg(long, default_value_t = 2, value_name = "N")]
    channels: u32,
    /// Mean pause of a client between two operations
    #[arg(long, default_value = "10ms", value_parser = humantime::parse_duration, value_name = "DURATION")]
    pause: Duration,
    /// Rounds before the next one begins on an empty cluster
    #[arg(long, default_value_t = 10, value_name = "N")]
    rounds_per_cluster: u64,
    /// Put all nodes on loopback, where none can be cut off
    #[arg(long)]
    loopback: bool,
    /// Keep histories and data also where nothing is wrong
    #[arg(long)]
    keep: bool,
    /// Have streams change their channels all the time, beside everything else
    #[arg(long)]
    moves: bool,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Further arguments for `millrace server`
    #[arg(last = true)]
    further: Vec<String>,
}

/// Under load, a node with --metadata store is killed and started without any local state, or a second process takes over
/// while the first is suspended or still runs, with clients at both. The first has to exit with an error. In the end
/// every stream is read again, every acknowledged creation is looked up, and `millrace storage verify` runs.
#[derive(Args)]
struct Bucket {
    #[command(flatten)]
    node: Standalone,
    /// Takeovers from a suspended process [default: a tenth of --kills]
    #[arg(long, value_name = "N")]
    suspensions: Option<u64>,
    /// Takeovers from a running process [default: a twentieth of --kills]
    #[arg(long, value_name = "N")]
    overlaps: Option<u64>,
}

#[derive(Args)]
struct Standalone {
    /// The program to test [default: the `millrace` beside this one]
    #[arg(long, value_name = "PATH", env = "MILLRACE_BIN")]
    millrace: Option<PathBuf>,
    /// The URL of a store, in which each node uses a new prefix [default: a directory]
    #[arg(long, value_name = "URL", env = "MILLRACE_JEPSEN_STORE")]
    store: Option<String>,
    /// Kills of a serving process. Some of the following starts are killed as well
    #[arg(long, default_value_t = 200, value_name = "N")]
    kills: u64,
    /// Independent nodes that share the work
    #[arg(long, default_value_t = 3, value_name = "N")]
    jobs: usize,
    /// Decides all choices, though not their timing [default: random, and printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for logs and histories, which is kept after a finding [default: a new temporary one]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

/// The load of sessions, unary appends and followers rises and falls. Workers are started and stopped as
/// millrace_workers_wanted says, beside two caches. Two workers, a cache and twice the leader are killed.
///
/// The status is 1 if a client sees an error that no kill explains, a record is lost, doubled or reordered, the cell does
/// not reach eight nodes with appends on every worker, or it does not return to its first numbers of nodes and channels.
#[derive(Args)]
struct Scale {
    /// The program to test [default: the `millrace` beside this one]
    #[arg(long, value_name = "PATH", env = "MILLRACE_BIN")]
    millrace: Option<PathBuf>,
    /// Kill nothing, so that any client error fails the run
    #[arg(long)]
    no_kills: bool,
    /// Draw nodes, channels and load over time
    #[arg(long, value_name = "FILE.svg")]
    plot: Option<PathBuf>,
    /// How slow the store is, as in a store's URL: standard, express, or 45/250,25/150
    #[arg(long, default_value = "standard", value_name = "SHAPE")]
    shape: String,
    /// Use Express streams, on the disks of the voters
    #[arg(long)]
    express: bool,
    /// Longest election; a lease is twice as long
    #[arg(long, default_value = "1s", value_parser = humantime::parse_duration, value_name = "DURATION")]
    election_timeout: Duration,
    /// Decides all choices, though not their timing [default: random, and printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for data, logs and histories, which is kept after a finding [default: a new temporary one]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Further arguments for the voters and workers
    #[arg(last = true)]
    further: Vec<String>,
}

/// Clients stall, flood, idle and never read, in every protocol: without a token, with a read-only token, and with one that
/// may append to their own basin. They connect only to the nodes that this command starts on loopback. Needs Linux.
///
/// The status is 1 if the tenant sees an error or a wrong record, a node exits or exceeds the memory bound, a lease, the
/// leadership or a channel is lost, or a kind of client does nothing.
#[derive(Args)]
struct Hostile {
    /// The program to test [default: the `millrace` beside this one]
    #[arg(long, value_name = "PATH", env = "MILLRACE_BIN")]
    millrace: Option<PathBuf>,
    /// Nodes of the cluster
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    /// Minimum time of all phases together. A phase must exceed a minute to reach the deadlines of a node
    #[arg(long, default_value_t = 450, value_name = "N")]
    seconds: u64,
    /// Run only kinds whose names begin with this, such as stall, flood, idle, unread, tokens, followers, watches or stall-body-drip-grpc
    #[arg(long, value_delimiter = ',', value_name = "KIND")]
    only: Vec<String>,
    /// Connections, requests and pieces of 64 KiB per second, of all misbehaving clients together
    #[arg(long, default_value_t = 2000, value_name = "N")]
    rate: u32,
    /// How many MiB the resident size of a node may grow. RLIMIT_DATA allows twice as much
    #[arg(long, default_value_t = hostile::MEMORY_BOUND_MIB, value_name = "MIB")]
    memory_bound: u64,
    /// Decides the order of the clients and their pauses [default: random, and printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for data and logs, which is kept after a finding [default: a new temporary one]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep the directory also without a finding
    #[arg(long)]
    keep: bool,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Further arguments for `millrace server`
    #[arg(last = true)]
    further: Vec<String>,
}

#[derive(Args)]
struct Memory {
    /// The program to test [default: the `millrace` beside this one]
    #[arg(long, value_name = "PATH", env = "MILLRACE_BIN")]
    millrace: Option<PathBuf>,
    /// The node's memory limit, which its resident size must not exceed
    #[arg(long, default_value_t = 256, value_name = "MIB")]
    memory_mib: u64,
    /// How much is written and read back. The directory needs 2 GiB more than that
    #[arg(long, default_value_t = 10_240, value_name = "MIB")]
    total_mib: u64,
    /// Concurrent readers, each with its own stream, writer and connection
    #[arg(long, default_value_t = 100, value_name = "N")]
    readers: u64,
    /// Directory for the data, which is removed, and the log, which is kept after a finding [default: a new temporary one]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Further arguments for `millrace server`
    #[arg(last = true)]
    further: Vec<String>,
}

/// All nodes and their clients share this machine, on loopback. Except for `upgrade`, the output is JSON for
/// `dev/bench/run.py`.
#[derive(Args)]
struct Measure {
    #[command(subcommand)]
    what: What,
    /// The program to measure [default: the `millrace` beside this one]
    #[arg(long, value_name = "PATH", env = "MILLRACE_BIN", global = true)]
    millrace: Option<PathBuf>,
    /// Longest election; a lease is twice as long
    #[arg(long, default_value = "500ms", value_parser = humantime::parse_duration, value_name = "DURATION", global = true)]
    election_timeout: Duration,
    /// How slow the store is, as in a store's URL: standard, express, or 45/250,25/150 [default: as a directory is]
    #[arg(long, value_name = "SHAPE", global = true)]
    shape: Option<String>,
    /// Directory for data and logs [default: a new one below the system's for temporary files]
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    /// Further arguments for `millrace server`
    #[arg(last = true, global = true)]
    further: Vec<String>,
}

#[derive(Subcommand)]
enum What {
    /// How long a standalone node with its metadata in the store takes to serve again, after a stop and after a kill
    Restart {
        #[arg(long, value_name = "N")]
        streams: usize,
        /// An S3 server to store on, s3://BUCKET?endpoint=http://HOST:PORT… [default: a directory, see --shape]
        #[arg(long, value_name = "URL", env = "MILLRACE_JEPSEN_STORE")]
        store: Option<String>,
    },
    /// Backups of one node to a directory: rate beside a plain copy, memory, append latency, and a second backup
    Backup {
        /// Size of the records; the disk needs three times as much
        #[arg(long, value_name = "N")]
        mib: u64,
    },
    /// How long a fast writer waits when its stream moves between busy channels
    HotMoves(hot_moves::Options),
    /// What a stream costs every replica of the metadata, in processor time and bytes
    Replica {
        #[arg(long, value_name = "N")]
        streams: usize,
    },
    /// What clients notice while a cluster changes to another release and back, node by node
    ///
    /// The status is 1 if one of them saw an error, missed a record, or waited for too long.
    Upgrade {
        /// The program of an earlier release
        #[arg(long, value_name = "PATH")]
        also: PathBuf,
        /// How often all nodes change, there and back
        #[arg(long, default_value_t = 10, value_name = "N")]
        rolls: usize,
        /// Longest pause of a client that is no failure. What is promised is less, and a busy machine takes longer
        #[arg(long, default_value = "10s", value_parser = humantime::parse_duration, value_name = "DURATION")]
        pause_max: Duration,
        /// Have the streams change their channels all the time; the earlier release must support that
        #[arg(long)]
        moves: bool,
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
}

/// The file has one JSON object per line, a start and a finish for each operation; the stream was empty at the
/// beginning.
#[derive(Args)]
struct Check {
    /// The history
    file: PathBuf,
    /// Draw the shortest beginning that no order explains
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Hashes of all records of the stream in order, one a line, as far as somebody knows them from a read that is in
    /// the history
    #[arg(long, value_name = "FILE")]
    records: Option<PathBuf>,
}

fn main() -> ExitCode {
    let said = match Cli::parse().command {
        Command::Live(live) => live.run(),
        Command::Crash(crash) => crash.run(Metadata::Disk, 0, 0),
        Command::Bucket(bucket) => bucket.run(),
        Command::Scale(scale) => scale.run(),
        Command::Hostile(hostile) => hostile.run(),
        Command::Memory(memory) => memory.run(),
        Command::Check(check) => check.run(),
        Command::Measure(measure) => measure.run(),
        Command::Sim(simulator) => simulator.run("bank"),
        Command::Meta(simulator) => simulator.run("meta"),
    };
    match said {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            eprintln!("millrace-jepsen: {error:#}");
            ExitCode::from(NOTHING_SAID)
        }
    }
}

impl Simulator {
    /// Ends this program unless it fails.
    fn run(self, command: &str) -> anyhow::Result<u8> {
        let program = beside("millrace-sim")?;
        let error = process::Command::new(&program)
            .arg(command)
            .args(self.args)
            .exec();
        Err(error).with_context(|| {
            format!(
                "cannot run {}: `cargo build --profile sim -p millrace-jepsen -p millrace-sim` puts both in one place",
                program.display()
            )
        })
    }
}

/// The program of this name in the directory of this one.
fn beside(name: &str) -> anyhow::Result<PathBuf> {
    let this = std::env::current_exe().context("cannot find this program")?;
    Ok(this.with_file_name(name))
}

/// The program of an earlier release.
fn earlier(named: &Path) -> anyhow::Result<PathBuf> {
    let program = std::path::absolute(named)?;
    ensure!(
        program.is_file(),
        "there is no {}: `dev/scripts/release.sh COMMIT` makes the program of a release, and says where it is",
        program.display()
    );
    Ok(program)
}

/// The program that is tested or measured.
fn millrace(named: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let program = std::path::absolute(named.map_or_else(|| beside("millrace"), Ok)?)?;
    ensure!(
        program.is_file(),
        "there is no {}: `make build` makes one, and --millrace or MILLRACE_BIN says where it is",
        program.display()
    );
    Ok(program)
}

impl Live {
    fn run(self) -> anyhow::Result<u8> {
        ensure!(self.rounds_per_cluster > 0, "--rounds-per-cluster is at least 1");
        let seed = self.seed.unwrap_or_else(drawn);
        let dir = run_dir(self.dir, seed);
        let all = <Workload as clap::ValueEnum>::value_variants;
        let nemeses = if self.nemesis.is_empty() {
            Nemesis::mixed()
        } else {
            self.nemesis
        };
        let run = Run {
            plan: Plan {
                program: millrace(self.millrace)?,
                also: self.also.as_deref().map(earlier).transpose()?,
                dir: dir.clone(),
                nodes: self.nodes,
                election_timeout: self.election_timeout,
                store: self.store,
                zones: self.zones,
                clocks: nemeses.contains(&Nemesis::Clock),
                channels: self.channels,
                further: self.further,
            },
            workloads: if self.workload.is_empty() {
                // An earlier release may lack that protocol.
                let suits = |it: &Workload| *it != Workload::Durable || self.also.is_none();
                all().iter().copied().filter(suits).collect()
            } else {
                self.workload
            },
            nemeses,
            until: match (self.rounds, self.minutes) {
                (Some(rounds), _) => Until::Rounds(rounds),
                (None, minutes) => Until::Time(Duration::from_secs(60 * minutes.unwrap_or(5))),
            },
            rounds_per_cluster: self.rounds_per_cluster,
            seed,
            pause: self.pause,
            loopback: self.loopback,
            keep: self.keep,
            moves: self.moves,
        };
        eprintln!("seed {seed}, files in {}", dir.display());
        let report = until_signal(run.run(|round| eprintln!("{round}")))?;
        if self.json {
            println!("{}", serde_json::to_string_pretty(&report)?);
        } else {
            println!("\n{report}");
        }
        if report.is_good() && !self.keep {
            std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        }
        Ok(match (report.is_good(), report.says_something()) {
            (false, _) => BROKEN,
            (true, true) => GOOD,
            (true, false) => {
                eprintln!("nothing was tried: no fault was installed while clients did something");
                NOTHING_SAID
            }
        })
    }
}

impl Bucket {
    fn run(self) -> anyhow::Result<u8> {
        let suspensions = self.suspensions.unwrap_or(self.node.kills.div_ceil(10));
        let overlaps = self.overlaps.unwrap_or(self.node.kills.div_ceil(20));
        self.node.run(Metadata::Store, suspensions, overlaps)
    }
}

impl Standalone {
    fn run(self, metadata: Metadata, suspensions: u64, overlaps: u64) -> anyhow::Result<u8> {
        let seed = self.seed.unwrap_or_else(drawn);
        // Below --dir, because it is removed afterwards.
        let dir = self.dir.map(|dir| dir.join(format!("standalone-{seed:016x}")));
        let run = standalone::Run {
            program: millrace(self.millrace)?,
            dir: run_dir(dir, seed),
            store: self.store,
            kills: self.kills,
            metadata,
            suspensions,
            overlaps,
            jobs: self.jobs,
            seed,
        };
        eprintln!("seed {seed}, files in {}", run.dir.display());
        let report = until_signal(run.run(|round| eprintln!("{round}")))?;
        let good = report.is_good();
        let (text, json) = figures(report)?;
        println!("{}", if self.json { json } else { text });
        if !good {
            return Ok(BROKEN);
        }
        eprintln!(
            "{} kills, {} suspensions and {} overlaps without a finding",
            run.kills, run.suspensions, run.overlaps
        );
        std::fs::remove_dir_all(&run.dir).with_context(|| format!("cannot remove {}", run.dir.display()))?;
        Ok(GOOD)
    }
}

impl Scale {
    fn run(self) -> anyhow::Result<u8> {
        let seed = self.seed.unwrap_or_else(drawn);
        // Below --dir, because it is removed afterwards.
        let dir = run_dir(self.dir.map(|dir| dir.join(format!("scale-{seed:016x}"))), seed);
        ensure!(
            !dir.exists(),
            "{} is left from an earlier run: remove it",
            dir.display()
        );
        let run = scale::Run {
            plan: Plan {
                program: millrace(self.millrace)?,
                also: None,
                dir: dir.clone(),
                nodes: scale::VOTERS,
                election_timeout: self.election_timeout,
                store: Some(format!("shape={}", self.shape)),
                zones: self.express.then_some(zones::Kind::Disks),
                clocks: false,
                channels: 1,
                further: self.further,
            },
            kills: !self.no_kills,
            seed,
        };
        eprintln!("seed {seed}, files in {}", dir.display());
        let report = until_signal(run.run(|change| eprintln!("{change}")))?;
        let (text, json) = figures(&report)?;
        println!("{}", if self.json { json } else { text });
        if let Some(file) = &self.plot {
            report.plot(file)?;
            eprintln!("plot in {}", file.display());
        }
        if !report.is_good() {
            return Ok(BROKEN);
        }
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        Ok(GOOD)
    }
}

impl Hostile {
    fn run(self) -> anyhow::Result<u8> {
        let seed = self.seed.unwrap_or_else(drawn);
        // Below --dir, because it is removed afterwards.
        let dir = self.dir.map(|dir| dir.join(format!("hostile-{seed:016x}")));
        let run = hostile::Run {
            program: millrace(self.millrace)?,
            dir: run_dir(dir, seed),
            nodes: self.nodes,
            lasts: Duration::from_secs(self.seconds),
            only: self.only,
            rate: self.rate,
            memory_bound_mib: self.memory_bound,
            seed,
            further: self.further,
        };
        eprintln!("seed {seed}, files in {}", run.dir.display());
        let report = until_signal(run.run(|phase| eprintln!("{phase}")))?;
        let good = report.findings.is_empty();
        let (text, json) = figures(report)?;
        println!("{}", if self.json { json } else { text });
        if !good {
            return Ok(BROKEN);
        }
        if !self.keep {
            std::fs::remove_dir_all(&run.dir)
                .with_context(|| format!("cannot remove {}", run.dir.display()))?;
        }
        Ok(GOOD)
    }
}

impl Memory {
    fn run(self) -> anyhow::Result<u8> {
        let name = drawn();
        // Below --dir, because it is removed afterwards.
        let parent = self.dir.unwrap_or_else(std::env::temp_dir);
        let run = capped::Run {
            program: millrace(self.millrace)?,
            dir: parent.join(format!("millrace-memory-{name:016x}")),
            memory_mib: self.memory_mib,
            total_mib: self.total_mib,
            readers: self.readers,
            further: self.further,
        };
        eprintln!("files in {}", run.dir.display());
        let report = until_signal(run.run(|phase| eprintln!("{phase}")))?;
        let good = report.findings.is_empty();
        let (text, json) = figures(report)?;
        println!("{}", if self.json { json } else { text });
        if !good {
            return Ok(BROKEN);
        }
        std::fs::remove_dir_all(&run.dir).with_context(|| format!("cannot remove {}", run.dir.display()))?;
        Ok(GOOD)
    }
}

/// Drops `run` on SIGINT or SIGTERM, which ends its nodes and removes its networks.
fn until_signal<T>(run: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            result = run => result,
            _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
            _ = terminated.recv() => Err(anyhow::anyhow!("terminated")),
        }
    })
}

impl Measure {
    fn run(self) -> anyhow::Result<u8> {
        let dir = run_dir(self.dir, drawn());
        let plan = Plan {
            program: millrace(self.millrace)?,
            also: match &self.what {
                What::Upgrade { also, .. } => Some(earlier(also)?),
                _ => None,
            },
            dir: dir.clone(),
            nodes: 3,
            election_timeout: self.election_timeout,
            store: self.shape.map(|shape| format!("shape={shape}")),
            zones: None,
            clocks: false,
            channels: 2,
            further: self.further,
        };
        let report = match self.what {
            What::Backup { mib } => serde_json::to_string(&until_signal(backups(plan, mib))?)?,
            What::HotMoves(options) => {
                serde_json::to_string(&until_signal(hot_moves(plan, options, |line| {
                    eprintln!("{line}");
                }))?)?
            }
            What::Replica { streams } => serde_json::to_string(&until_signal(replica(plan, streams))?)?,
            What::Restart { streams, store } => {
                let store = plan.store.clone().or(store);
                serde_json::to_string(&until_signal(restart(Plan { store, ..plan }, streams))?)?
            }
            What::Upgrade {
                rolls,
                pause_max,
                moves,
                json,
                ..
            } => {
                let found = until_signal(upgrades(plan, rolls, moves, |pass| eprintln!("{pass}")))?;
                let report = if json {
                    serde_json::to_string_pretty(&found)?
                } else {
                    found.to_string()
                };
                if !found.is_good(pause_max) {
                    println!("{report}");
                    eprintln!("files in {}", dir.display());
                    return Ok(BROKEN);
                }
                report
            }
        };
        println!("{report}");
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        Ok(GOOD)
    }
}

fn figures<T: std::fmt::Display + serde::Serialize>(of: T) -> anyhow::Result<(String, String)> {
    Ok((of.to_string(), serde_json::to_string_pretty(&of)?))
}

#[allow(
    clippy::disallowed_methods,
    reason = "whoever wants to repeat a run names the seed"
)]
fn drawn() -> u64 {
    rand::random()
}

impl Check {
    fn run(self) -> anyhow::Result<u8> {
        let open = |path: &Path| {
            let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            Ok::<_, anyhow::Error>(BufReader::new(file))
        };
        let events = history::read(open(&self.file)?).with_context(|| format!("{}", self.file.display()))?;
        let records = match &self.records {
            None => None,
            Some(path) => Some(
                open(path)?
                    .lines()
                    .map(|line| Ok(line?.trim().parse()?))
                    .collect::<anyhow::Result<Vec<u64>>>()
                    .with_context(|| format!("{}", path.display()))?,
            ),
        };
        match check::check(&events, records.as_deref())? {
            Verdict::Linearizable { operations, unknown } => {
                let (happened, of) = unknown;
                println!(
                    "linearizable: {operations} operations; of {of} unknown outcomes, {happened} happened in the order found"
                );
                Ok(GOOD)
            }
            Verdict::Undecided => {
                println!("undecided: too many unknown outcomes, too few reads");
                Ok(NOTHING_SAID)
            }
            Verdict::Violation(violation) => {
                println!("not linearizable: {}", violation.summary());
                if let Some(path) = &self.html {
                    std::fs::write(path, timeline::html(&violation))
                        .with_context(|| format!("cannot write {}", path.display()))?;
                }
                Ok(BROKEN)
            }
        }
    }
}
