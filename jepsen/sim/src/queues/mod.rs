//! Runs in which two queues cover some streams of the workload's basin.
//!
//! The [`clients`] write and work during the faults. At the end, and on each restored node, what the streams have is
//! compared with the workers' [`history`].

mod alarms;
mod clients;
mod history;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, ensure};
use millrace_api::config::StreamConfig;
use millrace_api::id::StreamId;
use millrace_api::json::WatchSpec;
use millrace_api::name::{BasinName, StreamName};
use millrace_client::{Basin, Batch, ClaimOptions, Error, ReadOptions, SequencedRecord, StreamState};
use millrace_metadata::command::{CreateMode, CreateStream, CreateWatch};
use millrace_metadata::query::{StreamRecord, View};
use millrace_metadata::record::queue::RowState;
use millrace_metadata::record::tenant::Creator;
use millrace_metadata::record::watch::{Watch, tag_text};
use millrace_metadata::version::Feature;
use millrace_raft::group::Meta;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::history::History;
use crate::clients::BASIN;
use crate::cluster::{HTTP_PORT, SimNode, World, host};
use crate::operator::{self, Errand};
use crate::tenants::{Door, ROOT};
use crate::trace;

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x5155_4555_4553;
/// An ordinary queue, and one without wake-ups, which learns of records only from flushes.
const NAMES: [&str; 2] = ["queue-woken", "queue-flushed"];
const PREFIX: &str = "queued/";
/// Only queues that are created at version 7 have it.
const SUFFIX: &str = ".job";
const WITHOUT_SUFFIX: &str = "queued/other";
/// An alarm that no run reaches: 200 days after the start of simulated time.
const FAR_MS: u64 = 1_735_689_600_000 + 200 * 86_400_000;
/// Its handler always fails.
const POISON: &str = "queued/poison.job";
/// The last check uses it, and keeps no history.
const LAST: &str = "queued/last.job";
const MAX_ATTEMPTS: u32 = 3;
/// From the last flush until everything is handled.
const WITHIN: Duration = Duration::from_secs(45);
/// From an acknowledgement until the records that came during its lease are delivered.
const WOKEN_WITHIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Whether an ordinary run has queues.
pub fn draw(seed: u64) -> bool {
    SmallRng::seed_from_u64(seed ^ SEED).random_ratio(1, 3)
}

#[derive(Default)]
pub struct Queues {
    seed: u64,
    flush_interval: Duration,
    histories: [RefCell<History>; 2],
    create_at: Cell<Duration>,
    exist: Cell<bool>,
    /// The cluster has had version 7 since before their creation.
    are_of_version_7: Cell<Option<bool>>,
    /// The rows in the metadata that are neither parked nor wait for the far alarm.
    other_rows: Cell<usize>,
    faults_are_over: Cell<bool>,
    /// Writers stop, and workers do their best.
    is_ending: Cell<bool>,
}

impl Queues {
    pub fn new(seed: u64, flush_interval: Duration) -> Self {
        Self {
            seed: seed ^ !SEED,
            flush_interval,
            ..Self::default()
        }
    }

    /// Creates the queues once the cluster version allows it.
    pub fn step(
        &self,
        now: Duration,
        faults_are_over: bool,
        serving: &[(u64, Meta)],
        nodes: &[SimNode],
    ) -> anyhow::Result<()> {
        self.faults_are_over.set(faults_are_over);
        let Some((node, meta)) = serving.iter().max_by_key(|(_, meta)| meta.applied_index()) else {
            return Ok(());
        };
        let rows = meta.state().at_once(|view| other_rows(&view))?;
        self.exist.set(self.exist.get() || rows.is_some());
        self.other_rows.set(rows.unwrap_or(0));
        if self.exist.get() || now < self.create_at.get() || !meta.version()?.has(Feature::Queues) {
            return Ok(());
        }
        self.create_at.set(now + RETRY_PAUSE);
        let is_version_7 = meta.version()?.has(Feature::QueueSkips);
        self.are_of_version_7
            .set(self.are_of_version_7.get().or(Some(is_version_7)));
        let suffix = if self.are_of_version_7.get() == Some(true) {
            SUFFIX
        } else {
            ""
        };
        let mut rng = SmallRng::seed_from_u64(self.seed);
        for name in NAMES {
            let command = CreateWatch {
                create: CreateStream {
                    basin: BasinName::new(BASIN)?,
                    name: StreamName::new(name)?,
                    id: StreamId::new(1, rng.random()),
                    config: StreamConfig::default(),
                    class_name: None,
                    mode: CreateMode::CreateOnly { request_key: None },
                    now_ms: 1,
                },
                watch: Watch {
                    spec: WatchSpec::new(PREFIX),
                    creator: Some(Creator::default()),
                    outbox_only: name == NAMES[1],
                    max_attempts: Some(MAX_ATTEMPTS),
                    suffix: suffix.to_owned(),
                    ..Watch::default()
                },
                most: None,
            };
            operator::send(*node, Errand::CreateWatch(Box::new(command)), nodes);
        }
        Ok(())
    }

    /// Waits until the `clients` have handled everything, and ends them.
    pub async fn check(&self, basins: &[Basin], clients: JoinSet<()>, world: &World) -> anyhow::Result<()> {
        self.is_ending.set(true);
        if !self.exist.get() {
            // An upgrade may never be finalized.
            ensure!(world.releases.is_some(), "they were not created");
            return Ok(());
        }
        // A takeover or a move restarts the flush interval.
        let deadline = Instant::now() + WITHIN + 3 * self.flush_interval;
        while let Err(wrong) = self.compare(&basins[0], world).await {
            ensure!(Instant::now() < deadline, "{wrong:#}");
            sleep(RETRY_PAUSE).await;
        }
        drop(clients);
        // The claims that still wait may be granted.
        sleep(Duration::from_secs(2)).await;
        let mut woken = 0;
        for basin in basins.iter().cycle().take(8) {
            woken += u32::from(is_woken(basin).await.unwrap_or(false));
        }
        ensure!(
            woken >= 4,
            "only {woken} of 8 appends during a lease were delivered within {WOKEN_WITHIN:?}"
        );
        if self.are_of_version_7.get() == Some(true) {
            check_suffix(basins, world).await?;
        }
        Ok(())
    }

    async fn compare(&self, basin: &Basin, world: &World) -> anyhow::Result<()> {
        let mut handled = 0;
        for (name, history) in NAMES.into_iter().zip(&self.histories) {
            let queue = basin.queue(name)?;
            let asked = trace::now();
            let page = queue.list(None, "").await?;
            // A recovery may undo what was counted.
            if self.are_of_version_7.get() == Some(true) && !world.recovery.has_begun() {
                ensure!(
                    page.skipped > 0 || !history.borrow().has_skipped(),
                    "{name}: removed records are not counted"
                );
            }
            for stream in page.streams {
                let (key, state) = ((stream.name.clone(), stream.tag), stream.state);
                if !world.recovery.has_begun() {
                    history
                        .borrow()
                        .alarms
                        .check(&key, stream.alarm_at, asked)
                        .context(name)?;
                }
                let records = records(basin, &stream.name).await?;
                if stream.name == POISON {
                    ensure!(
                        records.is_empty() || state == StreamState::Parked,
                        "{name}: {key:?} is {state:?}"
                    );
                    continue;
                }
                if state == StreamState::Parked {
                    queue.seek(&stream.name, None).await?;
                }
                let history = history.borrow();
                for record in &records {
                    let sent = history.sent(record);
                    sent.with_context(|| {
                        format!("{name}: record {} of {key:?} is not handled", record.seq_num)
                    })?;
                }
                // After a loss, other records may have these sequence numbers.
                if !world.recovery.has_lost_records() {
                    history.check_order(&records).context(name)?;
                }
                handled += records.len();
            }
        }
        ensure!(
            self.other_rows.get() == 0,
            "{} rows are left",
            self.other_rows.get()
        );
        world
            .trace
            .line(&format!("the queues are complete: {handled} records"));
        Ok(())
    }

    /// A restored node must deliver new records, and those that no worker had acknowledged by the end of the backup. It
    /// must have the alarms from before the backup.
    pub async fn check_restored(
        &self,
        basin: &Basin,
        meta: &Meta,
        during: &Range<Duration>,
        world: &World,
    ) -> anyhow::Result<()> {
        let ended = during.end;
        // The backup may be older than the queues.
        if meta.state().at_once(|view| other_rows(&view))?.is_none() {
            return Ok(());
        }
        let deadline = Instant::now() + WITHIN + 3 * self.flush_interval;
        for (name, history) in NAMES.into_iter().zip(&self.histories) {
            let (queue, mut due) = (basin.queue(name)?, BTreeSet::new());
            for stream in queue.list(None, "").await?.streams {
                let row = stream_row(meta, &stream.name)?;
                // A stream that was created with content takes no other append until that has arrived.
                if stream.tail == 0 && row.has_first_append() {
                    continue;
                }
                let key = (stream.name.clone(), stream.tag);
                // A recovery before the backup may have undone an acknowledgement.
                if !world.recovery.has_begun() {
                    history
                        .borrow()
                        .alarms
                        .check(&key, stream.alarm_at, during.start)
                        .context(name)?;
                }
                let new = basin
                    .stream(&key.0)?
                    .append(Batch::new(["\"restored\""])?)
                    .await?;
                let tags = row.durable_settings().tags.inherited.clone();
                for record in records(basin, &key.0).await? {
                    let (seq_num, sent) = (record.seq_num, history.borrow().sent(&record));
                    // The backup may lack a trim that came while it ran.
                    let was_skipped = tags.iter().any(|it| {
                        let key = (key.0.clone(), tag_text(it.tag));
                        history.borrow().was_skipped(&key, seq_num, ended)
                    });
                    let is_open = key.0 != LAST && !was_skipped && sent.is_none_or(|sent| sent > ended);
                    if seq_num == new.start.seq_num || is_open {
                        due.insert((key.0.clone(), seq_num));
                    }
                }
                if stream.state == StreamState::Parked {
                    queue.seek(&key.0, None).await?;
                }
            }
            while let Some(first) = due.first() {
                ensure!(
                    Instant::now() < deadline,
                    "{name}: {first:?} is not delivered after the restore"
                );
                if let Some(job) = queue.claim(ClaimOptions::default().wait(WOKEN_WITHIN)).await? {
                    history.borrow().check_keys(&job).context(name)?;
                    for record in &job.records {
                        due.remove(&(job.stream.clone(), record.seq_num));
                    }
                    queue.ack(&job.lease, job.next).await?;
                }
            }
        }
        Ok(())
    }
}

/// The number of rows that are neither parked nor wait for the far alarm. `None` unless both queues exist.
fn other_rows(view: &View<'_>) -> anyhow::Result<Option<usize>> {
    let (basin, mut count) = (view.basin(&BasinName::new(BASIN)?)?, 0);
    for name in NAMES {
        let found = basin
            .as_ref()
            .map(|it| Ok::<_, anyhow::Error>(view.stream(it.id, &StreamName::new(name)?)?));
        let Some(queue) = found.transpose()?.flatten() else {
            return Ok(None);
        };
        let rows = view.queue_rows(queue.id, None, usize::MAX)?;
        count += rows
            .iter()
            .filter(|(_, row)| row.state != RowState::Parked && row.indexed().alarm_ms != Some(FAR_MS))
            .count();
    }
    Ok(Some(count))
}

fn stream_row(meta: &Meta, name: &str) -> anyhow::Result<StreamRecord> {
    let state = meta.state();
    let basin = state.basin(&BasinName::new(BASIN)?)?.context("no basin")?;
    let stream = state.stream(basin.id, &StreamName::new(name)?)?;
    stream.with_context(|| format!("the listed stream {name:?} has no row"))
}

/// The stream's records, without commands.
async fn records(basin: &Basin, name: &str) -> Result<Vec<SequencedRecord>, Error> {
    let (stream, mut records) = (basin.stream(name)?, Vec::<SequencedRecord>::new());
    let (mut next, tail) = (0, stream.check_tail().await?.seq_num);
    while next < tail {
        let batch = stream.read(ReadOptions::from_seq_num(next).clamp()).await?;
        next = batch.records().last().map_or(tail, |it| it.seq_num + 1);
        records.extend(batch.into_records());
    }
    records.retain(|it| it.headers.is_empty());
    Ok(records)
}

/// Whether an append during a lease is delivered at once, and not only after the next flush.
async fn is_woken(basin: &Basin) -> Result<bool, Error> {
    let (queue, stream) = (basin.queue(NAMES[0])?, basin.stream(LAST)?);
    stream
        .create_if_missing(millrace_client::StreamConfig::default())
        .await?;
    stream.append(Batch::new(["first"])?).await?;
    let Some(job) = queue.claim(ClaimOptions::default()).await? else {
        return Ok(false);
    };
    stream.append(Batch::new(["second"])?).await?;
    sleep(RETRY_PAUSE).await;
    queue.ack(&job.lease, job.next).await?;
    let acked = Instant::now();
    let Some(job) = queue.claim(ClaimOptions::default()).await? else {
        return Ok(false);
    };
    let is_prompt = acked.elapsed() < WOKEN_WITHIN;
    queue.ack(&job.lease, job.next).await.map(|()| is_prompt)
}

/// Appends to a stream without the suffix must cost the queues nothing.
async fn check_suffix(basins: &[Basin], world: &World) -> anyhow::Result<()> {
    const APPENDS: u64 = 20;
    let wake_ups = async || {
        let mut count = 0;
        for node in 1..=basins.len() as u64 {
            let door = Door::new(world.wires.clone(), format!("{}:{HTTP_PORT}", host(node)));
            // A node may be gone for good.
            let metrics = door
                .ask(ROOT, "GET /metrics", "")
                .await
                .map(|it| it.body)
                .unwrap_or_default();
            let value = metrics
                .lines()
                .find_map(|it| it.strip_prefix("millrace_queue_items_total{kind=\"wake\"} "));
            count += value.map_or(Ok(0), str::parse::<u64>)?;
        }
        anyhow::Ok(count)
    };
    let (before, stream) = (wake_ups().await?, basins[0].stream(WITHOUT_SUFFIX)?);
    for _ in 0..APPENDS {
        // Other checks decide whether the cluster is available.
        let _ = stream
            .create_if_missing(millrace_client::StreamConfig::default())
            .await;
        let _ = stream.append(Batch::new(["\"other\""])?).await;
        sleep(Duration::from_millis(50)).await;
    }
    let count = wake_ups().await?.saturating_sub(before);
    ensure!(
        count < APPENDS * 3 / 4,
        "{APPENDS} appends to a stream without the suffix have caused {count} wake-ups"
    );
    Ok(())
}
