//! Writes much more than fits into memory to a standalone node with a memory limit, and reads it back with many readers.
//!
//! The node is told its limit by `--memory`. The verdict comes from the peak of its resident size, which also counts the
//! pages of the program that a container could drop. `RLIMIT_DATA` stops a node that grows without limit.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use futures::StreamExt;
use futures::future::try_join_all;
use millrace_api::limits::BATCH_METERED_BYTES_MAX;
use millrace_client::{AppendSessionOptions, BasinConfig, Batch, Client, ReadOptions, Stream, StreamConfig};
use serde::Serialize;
use serde_json::json;
use tokio::process::Command;
use tokio::time::Instant;

use crate::hostile::request::Request;
use crate::hostile::watch::{cap, status_mib};
use crate::live::BASIN;
use crate::live::process::Process;

const RECORD_BYTES: usize = 16 << 10;
/// Half a MiB.
const BATCH_RECORDS: u64 = 32;
/// Disk space for the log, unflushed chunks, compaction and the node's reserve.
const SPARE_MIB: u64 = 2048;

/// One run.
#[derive(Debug)]
pub struct Run {
    /// The program `millrace`.
    pub program: PathBuf,
    /// For the node's data and log. It must not exist yet.
    pub dir: PathBuf,
    /// The node's limit.
    pub memory_mib: u64,
    /// What is written to all streams together.
    pub total_mib: u64,
    /// Each has a stream, a writer and a connection of its own.
    pub readers: u64,
    /// What else is passed to the node.
    pub further: Vec<String>,
}

/// What a run found.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The node's limit.
    pub memory_mib: u64,
    /// The phases that were completed.
    pub phases: Vec<Phase>,
    /// Empty if all is well.
    pub findings: Vec<String>,
}

/// A completed part of a run.
#[derive(Debug, Serialize)]
pub struct Phase {
    /// What was done.
    pub name: String,
    /// How long it took.
    pub seconds: f64,
    /// The node's highest resident size since its start.
    pub peak_mib: u64,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {:.1} s, peak {} MiB",
            self.name, self.seconds, self.peak_mib
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.findings.is_empty() {
            let peak = self.phases.last().map_or(0, |phase| phase.peak_mib);
            write!(
                f,
                "every record was read back; peak {peak} of {} MiB",
                self.memory_mib
            )
        } else {
            f.write_str(&self.findings.join("\n"))
        }
    }
}

impl Run {
    /// Calls `done` after each phase. Removes the node's data, and keeps its log.
    pub async fn run(&self, done: impl Fn(&Phase)) -> anyhow::Result<Report> {
        ensure!(self.readers > 0, "--readers must be at least 1");
        ensure!(!self.dir.exists(), "{} exists already", self.dir.display());
        std::fs::create_dir_all(&self.dir)
            .with_context(|| format!("cannot create {}", self.dir.display()))?;
        let volume = rustix::fs::statvfs(&self.dir)?;
        let free_mib = volume.f_bavail.saturating_mul(volume.f_frsize) >> 20;
        let needed_mib = self.total_mib.saturating_add(SPARE_MIB);
        ensure!(
            free_mib >= needed_mib,
            "the run needs {needed_mib} MiB in {}, but {free_mib} MiB are free: lower --total-mib or choose another --dir",
            self.dir.display()
        );
        let data = Data(self.dir.join("data"));
        let mut command = Command::new(&self.program);
        command
            .args(["server", "--http-addr=127.0.0.1:0", "--no-cors"])
            .arg(format!("--memory={}MiB", self.memory_mib))
            .arg("--data-dir")
            .arg(&data.0)
            .args(&self.further);
        let mut node = Process::spawn(&mut command, &self.dir.join("node.log"))?;
        let addr: SocketAddr = node.ready().await?.trim_start_matches("http://").parse()?;
        let pid = node.pid();
        // Mappings include the untouched stacks of threads and what the allocator has given back.
        let mapped_mib = status_mib(pid, "VmData:").context("cannot read the node's memory use")?;
        cap(pid, (mapped_mib + 4 * self.memory_mib) << 20).context("cannot limit the node's memory")?;
        let mut report = Report {
            memory_mib: self.memory_mib,
            ..Report::default()
        };
        let mut began = Instant::now();
        let finished = |name: String| {
            let phase = Phase {
                name,
                seconds: began.elapsed().as_secs_f64(),
                peak_mib: status_mib(pid, "VmHWM:").context("the node has exited")?,
            };
            began = Instant::now();
            done(&phase);
            report.phases.push(phase);
            anyhow::Ok(())
        };
        if let Err(error) = self.load(addr, finished).await {
            report.findings.push(format!("{error:#}"));
        }
        if let Some(status) = node.status() {
            report.findings.push(format!("the node exited: {status}"));
        } else {
            node.kill().await?;
        }
        if let Some(phase) = report
            .phases
            .iter()
            .find(|phase| phase.peak_mib > self.memory_mib)
        {
            let finding = format!("the node exceeded {} MiB: {phase}", self.memory_mib);
            report.findings.push(finding);
        }
        Ok(report)
    }

    async fn load(
        &self,
        node: SocketAddr,
        mut finished: impl FnMut(String) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let client = || Client::builder().endpoints([format!("http://{node}")]).build();
        let basin = client()?.basin(BASIN)?;
        basin.ensure(BasinConfig::default()).await?;
        let mut streams = Vec::new();
        for number in 0..self.readers {
            let stream = client()?.basin(BASIN)?.stream(format!("stream-{number}"))?;
            stream.ensure(StreamConfig::default()).await?;
            streams.push(stream);
        }
        basin.stream("largest")?.ensure(StreamConfig::default()).await?;
        finished(format!("created {} streams", self.readers))?;
        let batches = (self.total_mib << 20).div_ceil(self.readers * BATCH_RECORDS * RECORD_BYTES as u64);
        let each = || streams.iter().zip(0..);
        try_join_all(each().map(|(stream, number)| write(stream, number, batches))).await?;
        finished(format!("wrote {} MiB", self.total_mib))?;
        try_join_all(each().map(|(stream, number)| read(stream, number, batches * BATCH_RECORDS))).await?;
        finished(format!("read them back with {} readers", self.readers))?;
        largest(node).await.context("the largest append and read")?;
        finished("appended and read the largest JSON batch".into())
    }
}

/// The node's data directory, which is too large to leave behind, also after an interrupt.
struct Data(PathBuf);

impl Drop for Data {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Differs for every record of a run.
fn body(stream: u64, seq_num: u64) -> Vec<u8> {
    [stream.to_le_bytes(), seq_num.to_le_bytes()]
        .concat()
        .repeat(RECORD_BYTES / 16)
}

async fn write(stream: &Stream, number: u64, batches: u64) -> anyhow::Result<()> {
    let session = stream.append_session(AppendSessionOptions {
        batches_inflight_max: 4,
        ..AppendSessionOptions::default()
    })?;
    for batch in 0..batches {
        let records =
            (batch * BATCH_RECORDS..(batch + 1) * BATCH_RECORDS).map(|seq_num| body(number, seq_num));
        let submitted = session.submit(Batch::new(records)?).await;
        drop(submitted.with_context(|| format!("cannot append to stream {number}"))?);
    }
    let closed = session.close().await;
    closed.with_context(|| format!("cannot append to stream {number}"))
}

async fn read(stream: &Stream, number: u64, records: u64) -> anyhow::Result<()> {
    let tail = stream.check_tail().await?.seq_num;
    ensure!(
        tail == records,
        "stream {number} has {tail} records instead of {records}"
    );
    let mut session = stream.read_session(ReadOptions::from_seq_num(0).count(usize::try_from(records)?));
    let mut next = 0;
    while let Some(batch) = session.next().await {
        for record in batch.with_context(|| format!("cannot read stream {number}"))? {
            ensure!(
                record.seq_num == next && record.body == body(number, next),
                "record {next} of stream {number} is missing or differs"
            );
            next += 1;
        }
    }
    ensure!(
        next == records,
        "stream {number} ended after {next} of {records} records"
    );
    Ok(())
}

/// One record of the largest size, every byte of which takes six in JSON.
async fn largest(node: SocketAddr) -> anyhow::Result<()> {
    const PATH: &str = "/v1/streams/largest/records";
    // A record is metered as its body and eight bytes.
    let body = "\u{1}".repeat(BATCH_METERED_BYTES_MAX - 8);
    let batch = json!({"records": [{"body": body}]}).to_string();
    let append = Request::post(PATH, "application/json", batch);
    append.header("s2-basin", BASIN).call(node).await?;
    let read = Request::get(format!("{PATH}?seq_num=0"));
    let found = read.header("s2-basin", BASIN).call(node).await?;
    ensure!(found["records"][0]["body"] == body, "the record differs");
    Ok(())
}
