//! Measures backups of one node to a directory: their rate beside a plain copy of the same objects, their memory, and
//! what appends notice.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_client::{Batch, Stream};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use serde::Deserialize;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{Distribution, Row, STARTS_WITHIN, basin, start};
use crate::live::cluster::{Cluster, Plan};

const MIB: f64 = 1_048_576.0;
const RECORD_BYTES: usize = 512 << 10;
const STREAMS: u64 = 8;
/// Files that the plain copy works on at a time.
const COPIES_AT_ONCE: usize = 4;
/// Between two timed appends.
const APPEND_PAUSE: Duration = Duration::from_millis(1);
/// Rates are medians of so many rounds.
const ROUNDS: usize = 3;

/// What `millrace backup create --json` prints.
#[derive(Debug, Deserialize)]
pub(super) struct Created {
    took_ms: u64,
    copied_objects: u64,
    copied_bytes: u64,
    pub(super) metadata_bytes: u64,
    metadata_bytes_written: u64,
}

/// Appends `mib` of records, then measures each figure repeatedly.
///
/// # Errors
/// The node or a backup failed.
pub async fn backups(mut plan: Plan, mib: u64) -> anyhow::Result<Vec<Row>> {
    ensure!(
        plan.store.is_none(),
        "a plain copy cannot be compared with --shape"
    );
    ensure!(mib > 0, "--mib must be at least 1");
    plan.nodes = 1;
    // Without compaction, every round copies the same objects.
    plan.further.push("--housekeeping-interval=24h".to_owned());
    let dir = std::path::absolute(&plan.dir)?;
    let (segments, target) = (dir.join("store/segments"), dir.join("target"));
    let mut cluster = start(plan).await?;
    fill(&cluster, mib).await?;
    // This one flushes. The restart resets the node's peak memory.
    create(&cluster, &target).await?;
    fs::remove_dir_all(&target)?;
    cluster.stop(0, STARTS_WITHIN).await?;
    cluster.start_node(0)?;
    cluster.serves(0, STARTS_WITHIN).await?;
    let idle_mib = peak_mib(&cluster)?;
    let first = create(&cluster, &target).await?;
    let (peak_mib, second) = (peak_mib(&cluster)?, create(&cluster, &target).await?);
    fs::remove_dir_all(&target)?;

    let (mut backed_up, mut copied) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        copied.push(plain_copy(&segments, &target).await?);
        fs::remove_dir_all(&target)?;
        backed_up.push(Duration::from_millis(create(&cluster, &target).await?.took_ms));
        fs::remove_dir_all(&target)?;
    }
    let timed = basin(&cluster, 0)?.stream("timed")?;
    timed.append(Batch::new(["first"])?).await?;
    let (mut alone, mut beside) = (Vec::new(), Vec::new());
    for took in &backed_up {
        append_during(&timed, sleep(*took), &mut alone).await?;
        append_during(&timed, create(&cluster, &target), &mut beside).await??;
        fs::remove_dir_all(&target)?;
    }
    cluster.kill_all().await;
    let rate = |times: Vec<Duration>| first.copied_bytes as f64 / MIB / Distribution::of(times).quantile(0.5);
    let rates = [
        ("MiB/s", rate(backed_up)),
        ("plain copy MiB/s", rate(copied)),
        ("peak MiB before", idle_mib),
        ("peak MiB", peak_mib),
    ];
    Ok(vec![
        Row::new("backup", &rates),
        first.row("first backup"),
        second.row("second backup"),
        Row::quantiles("appends alone", alone),
        Row::quantiles("appends beside a backup", beside),
    ])
}

impl Created {
    fn row(&self, name: &str) -> Row {
        let figures = [
            ("ms", self.took_ms as f64),
            ("objects copied", self.copied_objects as f64),
            ("metadata bytes written", self.metadata_bytes_written as f64),
        ];
        Row::new(name, &figures)
    }
}

async fn fill(cluster: &Cluster, mib: u64) -> anyhow::Result<()> {
    let mut body = vec![0; RECORD_BYTES];
    StdRng::seed_from_u64(1).fill_bytes(&mut body);
    let (body, basin) = (Bytes::from(body), basin(cluster, 0)?);
    for number in 0..mib.saturating_mul(1 << 20) / RECORD_BYTES as u64 {
        let stream = basin.stream(format!("filled/{}", number % STREAMS))?;
        let record = millrace_client::Record::new(body.clone());
        stream.append(Batch::new([record])?).await?;
    }
    Ok(())
}

pub(super) async fn create(cluster: &Cluster, target: &Path) -> anyhow::Result<Created> {
    let mut command = Command::new(&cluster.plan().program);
    command
        .args(["backup", "create", "--cluster-plain", "--json"])
        .args(["--node", &cluster.cluster_address(0)])
        .args(["--to", &format!("file://{}", target.display())])
        .kill_on_drop(true);
    let output = command.output().await?;
    ensure!(
        output.status.success(),
        "the backup failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Copies and syncs every file, as a backup has to.
async fn plain_copy(from: &Path, to: &Path) -> anyhow::Result<Duration> {
    let began = Instant::now();
    fs::create_dir_all(to)?;
    let copies =
        stream::iter(files_below(from)?.into_iter().enumerate()).map(|(number, file)| {
            let to = to.join(number.to_string());
            async move {
                spawn_blocking(move || fs::copy(file, &to).and_then(|_| File::open(&to)?.sync_all())).await?
            }
        });
    copies
        .buffer_unordered(COPIES_AT_ONCE)
        .try_collect::<()>()
        .await?;
    Ok(began.elapsed())
}

fn files_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}

/// Times small appends, one after the other, until `work` is done.
async fn append_during<T>(
    stream: &Stream,
    work: impl Future<Output = T>,
    times: &mut Vec<Duration>,
) -> anyhow::Result<T> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return Ok(done),
            () = sleep(APPEND_PAUSE) => {}
        }
        let began = Instant::now();
        stream.append(Batch::new(["timed"])?).await?;
        times.push(began.elapsed());
    }
}

fn peak_mib(cluster: &Cluster) -> anyhow::Result<f64> {
    let pid = cluster.pid(0).context("the node does not run")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
    Ok(kib.context("the node's status has no VmHWM")? / 1024.0)
}
