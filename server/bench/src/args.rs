//! The command line of `millrace bench`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use millrace_api::config::{Cipher, StorageClass};
use url::Url;

use super::batch::BatchShape;
use super::driver::Endpoint;
use super::plan::{Names, Output, Pace, Plan, Protocol, Target, Workload};
use super::s2s::SESSIONS_PER_CONNECTION_MAX;
use super::verify::Content;

/// Memory that batches in flight may take.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 30;
/// Batch that is filled when `--batch-records` is not given: large enough that a batch's own cost is small, small
/// enough that several are in flight in a client's usual window.
const BATCH_BYTES_DEFAULT: usize = 256 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Class {
    Standard,
    Express,
}

/// Benchmark an S2 endpoint, or compare two
///
/// Creates a basin and streams, runs the workload, verifies every record it reads, deletes what it created,
/// and prints a results table. Fails if the endpoint broke a session or lost, duplicated, reordered or
/// modified a record.
#[derive(Debug, Args)]
pub struct BenchArgs {
    /// Workload to run
    #[arg(value_enum)]
    workload: Workload,

    /// Endpoint to benchmark: http:// (HTTP/2 without TLS) or https://
    #[arg(long, value_name = "URL", required_unless_present = "null_sink")]
    url: Option<Url>,

    /// Protocol for the endpoint
    #[arg(long, value_enum, default_value = "s2s")]
    protocol: Protocol,

    /// Basin endpoint, if different from --url; `{basin}` in the host is replaced with the basin name
    #[arg(long, value_name = "URL")]
    basin_url: Option<String>,

    /// Access token
    #[arg(long, env = "S2_ACCESS_TOKEN", hide_env_values = true)]
    token: Option<String>,

    /// Skip TLS certificate verification
    #[arg(long)]
    insecure: bool,

    /// Benchmark an in-process server that stores nothing, to measure the client's own limit
    #[arg(long, conflicts_with_all = ["url", "basin_url", "versus", "server_pid"])]
    null_sink: bool,

    /// Second endpoint to compare with, in alternating runs; ratios are printed first
    #[arg(long, value_name = "URL")]
    versus: Option<Url>,

    /// Protocol for the second endpoint [default: same as --protocol]
    #[arg(long, value_enum, value_name = "PROTOCOL", requires = "versus")]
    versus_protocol: Option<Protocol>,

    /// Basin endpoint for the second endpoint, if different from --versus
    #[arg(long, value_name = "URL", requires = "versus")]
    versus_basin_url: Option<String>,

    /// Access token for the second endpoint [default: same as --token]
    #[arg(long, value_name = "TOKEN", requires = "versus")]
    versus_token: Option<String>,

    /// Process ID of the server, to report its CPU time and peak memory; it must run on this machine
    #[arg(long, value_name = "PID")]
    server_pid: Option<u32>,

    /// Process ID of the second server, to report its CPU time and peak memory
    #[arg(long, value_name = "PID", requires = "versus")]
    versus_pid: Option<u32>,

    /// Runs per endpoint; the table shows medians [default: 1, or 3 with --versus]
    #[arg(long)]
    rounds: Option<usize>,

    /// Number of streams, each with one writer
    #[arg(long, default_value_t = 1)]
    streams: usize,

    /// Tailing readers per stream, or catch-up readers in the `catch-up` workload
    #[arg(long, default_value_t = 1)]
    readers: usize,

    /// Catch-up readers per stream in the `mixed` workload
    #[arg(long, default_value_t = 1)]
    catch_up_readers: usize,

    /// Record size in metered bytes (body plus 8); at least 24
    #[arg(long, value_name = "BYTES", default_value = "1024", value_parser = bytes)]
    record_bytes: usize,

    /// Records per batch [default: enough for 256 KiB, at most 1000]
    #[arg(long, value_name = "RECORDS")]
    batch_records: Option<usize>,

    /// Maximum unacknowledged batches per writer
    #[arg(long, value_name = "BATCHES", default_value_t = 16)]
    in_flight: usize,

    /// Fixed send rate in records per second, across all streams [default: as fast as appends are
    /// acknowledged]
    #[arg(long, value_name = "RECORDS", conflicts_with = "rate_bytes")]
    rate: Option<f64>,

    /// Fixed send rate in metered bytes per second, across all streams, such as 50MiB
    #[arg(long, value_name = "BYTES")]
    rate_bytes: Option<ByteSize>,

    /// Number of connections for writers; readers get the same number of their own
    #[arg(long, default_value_t = 1)]
    connections: usize,

    /// Storage class of the streams
    #[arg(long, value_enum, default_value = "standard")]
    storage_class: Class,

    /// Encrypt records in new basins with a fixed, public test key: aegis-256 or aes-256-gcm
    #[arg(long, value_parser = cipher)]
    cipher: Option<Cipher>,

    /// Duration of the measurement
    #[arg(long, default_value = "10s", value_parser = humantime::parse_duration)]
    duration: Duration,

    /// Warm-up time before the measurement
    #[arg(long, default_value = "2s", value_parser = humantime::parse_duration)]
    warm_up: Duration,

    /// Metered bytes that `catch-up` writes before reading, across all streams
    #[arg(long, value_name = "BYTES", default_value = "256MiB")]
    preload: ByteSize,

    /// Pause between writing and reading in `catch-up`
    #[arg(long, default_value = "2s", value_parser = humantime::parse_duration)]
    settle: Duration,

    /// Read existing streams, selected by --basin and --stream-prefix, instead of writing new ones;
    /// `catch-up` only
    #[arg(long, requires_all = ["basin", "stream_prefix"])]
    existing: bool,

    /// With --existing: verify only sequence numbers, for records not written by this benchmark
    #[arg(long, requires = "existing")]
    foreign: bool,

    /// Basin to use; if it does not exist, it is created and deleted afterwards [default: a temporary basin]
    #[arg(long, value_name = "NAME")]
    basin: Option<String>,

    /// Prefix of the stream names, which is followed by the stream number [default: bench-SEED/]
    #[arg(long, value_name = "PREFIX")]
    stream_prefix: Option<String>,

    /// Keep the basin and its streams after the run
    #[arg(long)]
    keep: bool,

    /// Random seed for record bodies and names [default: random]
    #[arg(long)]
    seed: Option<u64>,

    /// Throughput in MiB/s that --null-sink reached for this workload; results near it are reported as
    /// client-limited
    #[arg(long, value_name = "MIBPS")]
    ceiling: Option<f64>,

    /// Interval between progress lines, and between samples in the JSON output and the plot
    #[arg(long, default_value = "1s", value_parser = humantime::parse_duration)]
    interval: Duration,

    /// Maximum wait for a response from the endpoint before the run fails
    #[arg(long, default_value = "30s", value_parser = humantime::parse_duration)]
    timeout: Duration,

    /// Write all results as JSON to this file; with `-`, JSON goes to stdout and the table to stderr
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,

    /// Plot throughput and latency percentiles over time to this SVG file
    #[arg(long, value_name = "FILE.svg")]
    plot: Option<PathBuf>,
}

fn cipher(text: &str) -> Result<Cipher, String> {
    let known = [Cipher::Aegis256, Cipher::Aes256Gcm];
    let found = known.into_iter().find(|cipher| cipher.name() == text);
    found.ok_or_else(|| "expected aegis-256 or aes-256-gcm".to_owned())
}

fn bytes(text: &str) -> Result<usize, String> {
    let size: ByteSize = text.parse()?;
    usize::try_from(size.as_u64()).map_err(|error| error.to_string())
}

impl BenchArgs {
    /// Checks everything that can be checked without an endpoint. `random_seed` is used if none was given.
    pub fn plan(self, random_seed: u64) -> Result<Plan> {
        self.check()?;
        let seed = self.seed.unwrap_or(random_seed);
        let shape = self.shape()?;
        let records_per_second = match (self.rate, self.rate_bytes) {
            (Some(rate), _) => Some(rate),
            (None, Some(bytes)) => Some(bytes.as_u64() as f64 / shape.record_bytes as f64),
            (None, None) => None,
        };
        let pace = match records_per_second {
            None => Pace::Saturate,
            Some(rate) if rate.is_finite() && rate > 0.0 => Pace::Rate(rate / shape.records as f64),
            Some(rate) => bail!("--rate or --rate-bytes must be finite and greater than 0 (got {rate})"),
        };
        let held = self
            .in_flight
            .saturating_mul(self.streams)
            .saturating_mul(shape.bytes());
        ensure!(
            held <= IN_FLIGHT_BYTES_MAX,
            "--in-flight {} with --streams {} needs {} of memory, but the limit is {}: lower either \
             option or the batch size",
            self.in_flight,
            self.streams,
            ByteSize(held as u64),
            ByteSize(IN_FLIGHT_BYTES_MAX as u64),
        );
        let rounds = self.rounds.unwrap_or(if self.versus.is_some() { 3 } else { 1 });
        ensure!(rounds > 0, "--rounds must be greater than 0");
        Ok(Plan {
            workload: self.workload,
            targets: self.targets()?,
            rounds,
            names: Names {
                stream_prefix: match &self.stream_prefix {
                    Some(prefix) => prefix.clone(),
                    None => format!("bench-{seed:016x}/"),
                },
                basin: self.basin,
                existing: self.existing,
                keep: self.keep,
            },
            streams: self.streams,
            readers: self.readers,
            catch_up_readers: self.catch_up_readers,
            shape,
            in_flight: self.in_flight,
            pace,
            connections: self.connections,
            storage_class: match self.storage_class {
                Class::Standard => StorageClass::Standard,
                Class::Express => StorageClass::Express,
            },
            warm_up: self.warm_up,
            duration: self.duration,
            preload_bytes: self.preload.as_u64(),
            settle: self.settle,
            interval: self.interval,
            patience: self.timeout,
            content: if self.foreign {
                Content::Foreign
            } else {
                Content::Marked
            },
            seed,
            ceiling_mib_s: self.ceiling,
            output: Output {
                json: self.json,
                plot: self.plot,
            },
        })
    }

    fn check(&self) -> Result<()> {
        for (name, count) in [
            ("streams", self.streams),
            ("readers", self.readers),
            ("in-flight", self.in_flight),
            ("connections", self.connections),
        ] {
            ensure!(count > 0, "--{name} must be greater than 0");
        }
        for (name, duration) in [
            ("duration", self.duration),
            ("interval", self.interval),
            ("timeout", self.timeout),
        ] {
            ensure!(!duration.is_zero(), "--{name} must be greater than 0");
        }
        ensure!(
            !self.null_sink || self.protocol == Protocol::S2s,
            "--null-sink supports only --protocol s2s"
        );
        ensure!(
            !self.existing || self.workload == Workload::CatchUp,
            "--existing requires the catch-up workload: the other workloads write records"
        );
        ensure!(
            !self.existing || !self.null_sink,
            "--existing cannot be combined with --null-sink, which stores nothing"
        );
        let readers = match self.workload {
            Workload::Append => 0,
            Workload::Tail | Workload::CatchUp => self.readers,
            Workload::Mixed => self.readers.saturating_add(self.catch_up_readers),
        };
        let sessions = self
            .streams
            .saturating_mul(readers.max(1))
            .div_ceil(self.connections);
        ensure!(
            sessions <= SESSIONS_PER_CONNECTION_MAX,
            "too many sessions per connection (got {sessions}, limit {SESSIONS_PER_CONNECTION_MAX}): use \
             --connections {} or more",
            self.streams
                .saturating_mul(readers.max(1))
                .div_ceil(SESSIONS_PER_CONNECTION_MAX),
        );
        Ok(())
    }

    fn shape(&self) -> Result<BatchShape> {
        let fitting = BATCH_BYTES_DEFAULT / self.record_bytes.max(1);
        let records = self.batch_records.unwrap_or(fitting.clamp(1, 1000));
        BatchShape::new(records, self.record_bytes).map_err(anyhow::Error::msg)
    }

    fn targets(&self) -> Result<Vec<Target>> {
        let endpoint = |url: &Url, basin_url: &Option<String>, token: Option<String>| Endpoint {
            url: url.clone(),
            basin_url: basin_url.clone(),
            token,
            cipher: self.cipher,
            insecure: self.insecure,
        };
        let mut targets = Vec::new();
        if let Some(url) = &self.url {
            targets.push(Target {
                label: "A",
                protocol: self.protocol,
                endpoint: endpoint(url, &self.basin_url, self.token.clone()),
                server_pid: self.server_pid,
            });
        }
        if let Some(url) = &self.versus {
            let token = self.versus_token.clone().or_else(|| self.token.clone());
            targets.push(Target {
                label: "B",
                protocol: self.versus_protocol.unwrap_or(self.protocol),
                endpoint: endpoint(url, &self.versus_basin_url, token),
                server_pid: self.versus_pid,
            });
        }
        for target in &targets {
            let url = &target.endpoint.url;
            ensure!(
                matches!(url.scheme(), "http" | "https") && url.has_host(),
                "invalid endpoint {url}: expected an http:// or https:// URL"
            );
            let plain = target.endpoint.basin_url.is_none() && !self.insecure;
            ensure!(
                target.protocol == Protocol::S2s || plain,
                "the grpc protocol does not support --basin-url, --versus-basin-url or --insecure"
            );
        }
        Ok(targets)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        bench: BenchArgs,
    }

    fn plan(args: &str) -> Result<Plan> {
        let args = ["bench"].into_iter().chain(args.split_whitespace());
        Cli::try_parse_from(args)?.bench.plan(9)
    }

    #[test]
    fn defaults_saturate_one_stream_with_batches_of_256_kib() {
        let plan = plan("append --url http://localhost:1").unwrap();
        assert_eq!(plan.pace, Pace::Saturate);
        assert_eq!((plan.shape.records, plan.shape.record_bytes), (256, 1024));
        assert_eq!((plan.rounds, plan.targets.len(), plan.seed), (1, 1, 9));
        assert_eq!(plan.names.stream_prefix, "bench-0000000000000009/");
    }

    #[test]
    fn a_rate_in_bytes_is_one_in_batches() {
        let plan =
            plan("append --url http://x --rate-bytes 10MiB --record-bytes 1KiB --batch-records 100").unwrap();
        assert_eq!(plan.pace, Pace::Rate(102.4));
        assert_eq!(plan.target_records_per_second(), Some(10240.0));
    }

    #[test]
    fn two_endpoints_take_three_rounds() {
        let plan = plan("tail --url http://a --versus http://b --token t --versus-pid 7").unwrap();
        assert_eq!(plan.rounds, 3);
        let labels: Vec<_> = plan.targets.iter().map(|target| target.label).collect();
        assert_eq!(labels, ["A", "B"]);
        assert_eq!(plan.targets[1].endpoint.token.as_deref(), Some("t"));
        assert_eq!(plan.targets[1].server_pid, Some(7));
    }

    #[test]
    fn what_cannot_be_run_is_refused() {
        for args in [
            "append",
            "append --url http://x --null-sink",
            "append --url ftp://x",
            "append --url http://x --rate 0",
            "append --url http://x --rate 5 --rate-bytes 5",
            "append --url http://x --streams 0",
            "append --url http://x --duration 0s",
            "append --url http://x --record-bytes 23",
            "append --url http://x --record-bytes 2KiB --batch-records 513",
            "append --url http://x --streams 101",
            "tail --url http://x --readers 101",
            "append --url http://x --basin abcdefgh --stream-prefix p --existing",
            "catch-up --url http://x --existing",
            "append --url http://x --in-flight 100000",
            "append --url http://x --versus-pid 5",
            "append --null-sink --protocol grpc",
            "append --url https://x --insecure --protocol grpc",
        ] {
            assert!(plan(args).is_err(), "{args}");
        }
        assert!(plan("append --url http://x --streams 101 --connections 2").is_ok());
        assert!(plan("mixed --null-sink").is_ok());
    }
}
