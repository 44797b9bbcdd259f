//! A new cell from a backup. Its node is started, every stream is read and appended to, and a backup of the result must
//! verify in turn.

use std::future::pending;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::try_join_all;
use millrace_api::durable::Tags;
use millrace_api::name::BasinName;
use millrace_client::{Basin, Batch, Command, Error, FencingToken, ReadOptions, SequencedRecord, Stream};
use millrace_jepsen::history::record_hash;
use millrace_metadata::version::Feature;
use millrace_raft::group::Meta;
use millrace_server_backup::archive::Archive;
use millrace_server_backup::format::Manifest;
use millrace_server_backup::verify::{VerifyEvent, verify};
use millrace_server_base::env::Env;
use millrace_server_node::config::{EXPRESS_ZONES, NodeConfig, Settings};
use millrace_server_node::node::Node;
use millrace_server_node::restore::{Request, Scope, Tokens, restore};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep};

use super::TARGET_URL;
use super::audit::Audit;
use super::oracle::{Oracle, Restored};
use crate::ambient::Machine;
use crate::clients::{self, BASIN};
use crate::cluster::{World, member_settings};
use crate::invariant::index;
use crate::layout::Layout;
use crate::lifetimes::Lifetimes;
use crate::standalone::Standalone;
use crate::store::Store;
use crate::tenants;
use crate::trace;
use crate::zones::Zones;

/// The machine of restored nodes.
pub const HOST: &str = "restored";
/// The number of a restored node.
pub const NODE: u64 = 7;
const DIRECTORY: &str = "disk-restored";
/// From the start of the node until it serves a stream.
const SERVES_WITHIN: Duration = Duration::from_secs(30);

/// The empty stores and the settings of a new cell.
#[derive(Clone)]
pub struct Cell {
    world: World,
    /// For the backup of the new cell.
    target: Store,
    env: Env,
    layout: Layout,
    /// Whether the node is standalone with its metadata in the store, and not a cluster of one.
    is_standalone: bool,
    has_tenants: bool,
    /// Whether only the basin of the workload is restored.
    one_basin: bool,
}

/// What a stream of the restored cell has.
#[derive(Default)]
struct Read {
    restored: Restored,
    /// Of its last record.
    timestamp: u64,
    /// What its last fence has put in force.
    token: Option<FencingToken>,
}

impl Cell {
    /// The shape need not be that of the cell that the backup is of.
    pub fn draw(audit: &Audit, world: &World, rng: &mut SmallRng) -> Self {
        let mut empty = || Store::new(rng.random(), world.trace.clone());
        let zones = if audit.has_express { EXPRESS_ZONES } else { 0 };
        let target = empty();
        let world = World {
            store: empty(),
            zones: Zones::new((0..zones).map(|_| empty())),
            target: Some(target.clone()),
            ..world.clone()
        };
        let machine = Machine::new(NODE, rng.random(), 0);
        // Its clock stays before the run, so that nothing expires that the backup has.
        machine.step_clock(-(trace::now().as_millis() as i64) - 600_000);
        Self {
            env: world.env(NODE, &machine),
            world,
            target,
            layout: if audit.has_express {
                Layout::draw(rng.random(), 1)
            } else {
                Layout::Store
            },
            is_standalone: !audit.has_express && rng.random_ratio(1, 3),
            has_tenants: audit.has_tenants,
            one_basin: rng.random_ratio(1, 4),
        }
    }

    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Has its stores do what has come to them.
    pub fn step(&self, now: Duration) {
        self.world.stores(|store| store.step(now));
    }

    /// Removes its data directory. Its node must have ended.
    pub fn remove(&self) -> io::Result<()> {
        match std::fs::remove_dir_all(DIRECTORY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Restores a backup that was taken `during` this time, and uses the result.
    ///
    /// # Errors
    /// What is wrong.
    pub async fn restore(
        &self,
        archive: &Archive,
        manifest: &Manifest,
        oracle: &Oracle,
        during: &Range<Duration>,
    ) -> anyhow::Result<()> {
        let config = self.config()?;
        let basin = BasinName::new(BASIN)?;
        let request = Request {
            archive,
            manifest,
            // A backup by the schedule may be older than the basin.
            scope: Scope {
                basin: (self.one_basin && oracle.has_begun(during.start)).then_some(&basin),
                tokens: Some(Tokens::Keep),
                ..Scope::default()
            },
            scratch: None,
            report: &|_| {},
        };
        let (id, layout, is_standalone, basin) =
            (manifest.id, self.layout, self.is_standalone, request.scope.basin);
        let line =
            format!("restoring backup {id} of {during:?}: {layout:?}, standalone {is_standalone}, {basin:?}");
        self.world.trace.line(&line);
        restore(&config, &self.env, request)
            .await
            .context("it is not restored")?;
        let node = Node::start(config, self.env.clone()).await;
        let node = node.context("the restored node did not start")?;
        let (backups, meta) = (node.backups().clone(), node.meta().clone());
        let running = tokio::spawn(node.run(pending()));
        let using = async {
            if manifest.version.has(Feature::RenewedTags) {
                must_refuse_lost_offsets(&meta)?;
            }
            let watches = self
                .world
                .watches
                .as_ref()
                .map(|it| it.restored(&meta))
                .transpose()?;
            self.use_streams(oracle, during).await?;
            if let Some(queues) = &self.world.queues {
                queues
                    .check_restored(&self.basin()?, &meta, during, &self.world)
                    .await
                    .context("queues")?;
            }
            must_be_indexed(&meta).await?;
            let again = backups.create(TARGET_URL).await;
            let again = again.context("the restored node takes no backup")?;
            // The backup has flushed the appends, so their events are due.
            if let Some(watches) = watches {
                watches.check(&self.basin()?, Some(&meta), &self.world).await?;
            }
            let archive = Archive::new(Arc::new(self.target.of(NODE)), &self.env);
            let verified = must_verify(&archive, &again.manifest).await;
            verified.context("the backup of the restored node")
        };
        tokio::select! {
            biased;
            ended = running => bail!("the restored node ended by itself: {ended:?}"),
            used = using => used,
        }
    }

    async fn use_streams(&self, oracle: &Oracle, during: &Range<Duration>) -> anyhow::Result<()> {
        let basin = self.basin()?;
        let streams = oracle.names().into_iter().map(async |name| {
            let used = use_stream(&basin.stream(&name)?, oracle, during).await;
            used.with_context(|| format!("stream {name}"))
        });
        try_join_all(streams).await.map(drop)
    }

    fn basin(&self) -> Result<Basin, Error> {
        let token = self.has_tenants.then_some(tenants::ROOT);
        clients::client(&self.world.wires, HOST, token, SERVES_WITHIN, NODE)?.basin(BASIN)
    }

    fn config(&self) -> anyhow::Result<NodeConfig> {
        let settings = Settings {
            cluster: Some(HOST.into()),
            data_dir: Some(DIRECTORY.into()),
            store: Some(self.layout.store()),
            express: self.world.zones.urls(),
            channels: Some(1),
            linger: Some(Duration::from_millis(1)),
            ..member_settings(NODE, &[(NODE, HOST.into())])
        };
        let settings = if self.has_tenants {
            tenants::configure(settings)
        } else {
            settings
        };
        let settings = if self.is_standalone {
            Standalone::settings(settings)
        } else {
            settings
        };
        Ok(NodeConfig {
            // Relative, as those of the other nodes.
            data_dir: (!self.is_standalone).then(|| Path::new(DIRECTORY).to_owned()),
            index: Lifetimes::pace(None),
            ..NodeConfig::resolve(settings)?
        })
    }
}

/// Runs `millrace backup verify`.
///
/// # Errors
/// The first thing that it finds.
pub async fn must_verify(archive: &Archive, manifest: &Manifest) -> anyhow::Result<()> {
    let first = Mutex::new(None);
    let report = |event: VerifyEvent| {
        if let VerifyEvent::Broken(broken) = event {
            first.lock().get_or_insert(broken);
        }
    };
    let checked = verify(archive, manifest, None, &report).await;
    let checked = checked.context("it does not verify")?;
    ensure!(checked.broken == 0, "it does not verify: {:?}", first.lock());
    Ok(())
}

/// Waits until the restored node has built its stream index, and compares that with its streams.
async fn must_be_indexed(meta: &Meta) -> anyhow::Result<()> {
    let deadline = Instant::now() + SERVES_WITHIN;
    while !meta.state().is_indexed()? {
        ensure!(
            Instant::now() < deadline,
            "the stream index is not built after {SERVES_WITHIN:?}"
        );
        sleep(Duration::from_millis(100)).await;
    }
    meta.state().at_once(|view| index::check(&view))
}

/// Reads the stream, has it judged, and appends to it.
async fn use_stream(stream: &Stream, oracle: &Oracle, during: &Range<Duration>) -> anyhow::Result<()> {
    let read = read(stream).await?;
    oracle.judge(stream.name(), read.as_ref().map(|it| &it.restored), during)?;
    let Some(read) = read else { return Ok(()) };
    let tail = read.restored.tail;
    let batch = Batch::new(["after the restore"])?.match_seq_num(tail);
    let batch = match &read.token {
        Some(token) => batch.fencing_token(token),
        None => batch,
    };
    let appended = patiently(|| stream.append(batch.clone())).await;
    let start = appended.context("it takes no append")?.start;
    ensure!(
        start.seq_num == tail && start.timestamp >= read.timestamp,
        "it ended at {tail} with the timestamp {}, and goes on at {start:?}",
        read.timestamp
    );
    Ok(())
}

/// `None` if there is no such stream.
async fn read(stream: &Stream) -> anyhow::Result<Option<Read>> {
    const ABSENT: [&str; 3] = ["basin_not_found", "stream_not_found", "stream_deletion_pending"];
    let tail = match patiently(|| stream.check_tail()).await {
        Ok(tail) => tail.seq_num,
        Err(error) if error.code().is_some_and(|code| ABSENT.contains(&code)) => return Ok(None),
        Err(error) => bail!("it has no tail: {error}"),
    };
    let mut read = Read::default();
    let mut next = 0;
    while next < tail {
        let batch = match patiently(|| stream.read(ReadOptions::from_seq_num(next))).await {
            Ok(batch) => batch.into_records(),
            Err(Error::PastTail { .. }) => Vec::new(),
            Err(error) => bail!("it cannot be read from {next} on: {error}"),
        };
        if batch.is_empty() {
            break;
        }
        for record in batch {
            ensure!(
                next == 0 || record.seq_num == next,
                "record {next} is missing, and {} comes instead",
                record.seq_num
            );
            next = record.seq_num + 1;
            read.take(&record)?;
        }
    }
    ensure!(
        next == 0 || next == tail,
        "its records end at {next}, and its tail is {tail}"
    );
    read.restored.tail = tail;
    Ok(Some(read))
}

impl Read {
    fn take(&mut self, record: &SequencedRecord) -> anyhow::Result<()> {
        ensure!(
            self.timestamp <= record.timestamp,
            "the timestamp of record {} falls",
            record.seq_num
        );
        self.timestamp = record.timestamp;
        self.restored.records.push(record_hash(&record.body));
        let headers = record.headers.iter().map(|it| (&it.name[..], &it.value[..]));
        match Command::of(headers, &record.body)? {
            Some(Command::Fence(token)) => self.token = Some(token),
            Some(Command::Trim(seq_num)) => self.restored.trim = self.restored.trim.max(seq_num),
            None => {}
        }
        Ok(())
    }
}

/// Asks again while the node takes its channels over.
async fn patiently<T, F: Future<Output = Result<T, Error>>>(ask: impl Fn() -> F) -> Result<T, Error> {
    let deadline = Instant::now() + SERVES_WITHIN;
    loop {
        match ask().await {
            Err(error) if error.retryable() && Instant::now() < deadline => {
                sleep(Duration::from_millis(100)).await;
            }
            answer => return answer,
        }
    }
}

fn must_refuse_lost_offsets(meta: &Meta) -> anyhow::Result<()> {
    let state = meta.state();
    let basin = state.basin(&BasinName::new(BASIN)?)?.map(|it| it.id);
    for stream in state.streams_after(None, 1000)? {
        if Some(stream.basin) == basin && stream.deletion.is_none() {
            let lost = Tags::of(stream.id).offset(stream.tail.seq_num + 1);
            ensure!(
                !stream.durable_settings().tags.accepts(lost),
                "stream {} accepts the offset {lost}, whose record the backup does not have",
                stream.name
            );
        }
    }
    Ok(())
}
