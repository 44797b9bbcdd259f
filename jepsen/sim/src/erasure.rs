//! Runs with a short `erase-within`. A further client removes records that share objects with records that stay.
//!
//! It judges from outside: one deadline after its last removal, no store has the body of a record whose removal it saw,
//! and every other record can be read. It plays [`Scene`]s during the faults, and one more when all other clients have
//! ended, because their removals would cause the rewrites that a missing mark does not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{bail, ensure};
use futures::future::join_all;
use millrace_client::{Basin, BasinConfig, Batch, Error, ReadOptions, RetentionPolicy, Stream, StreamConfig};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cluster::{Shape, World};
use crate::haste::Haste;
use crate::store::Store;

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x0045_5241_5345;
pub const BASIN: &str = "sim-erasure";
/// The least `erase-within` that the other settings of such a run allow.
const DEADLINE: Duration = Duration::from_secs(40);
/// Half of the runs use this instead, so that objects are rewritten during the faults.
const EAGER: Duration = Duration::from_secs(9);
/// Each round of a scene gets a flush of its own.
const ROUND: Duration = Duration::from_millis(450);
const ROUNDS: u64 = 20;
/// An object with such a record is not small, so compaction leaves it alone.
const LARGE: usize = 1100;
/// Every body begins with it, and with the record's number in four digits.
const LABEL: &str = "erasable-";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Erasure {
    seed: u64,
    pub within: Duration,
}

#[derive(Debug, Clone, Copy)]
enum Scene {
    /// A stream is deleted after compaction has copied its runs out of objects that live on.
    Sorted,
    /// Streams expire or are deleted beside one whose segments go into a manifest.
    Packed,
    /// Small objects are joined after a trim within a frame.
    Joined,
    /// A stream is trimmed in every round, which must not cause a rewrite each time.
    Trimmed,
}

impl Erasure {
    /// Unless it is `wanted` or not, half of the runs in haste are like this.
    pub fn draw(seed: u64, wanted: Option<bool>, shape: Shape) -> Shape {
        let mut rng = SmallRng::seed_from_u64(seed ^ SEED);
        let drawn = rng.random();
        let Some(haste) = shape.haste.filter(|_| wanted.unwrap_or(drawn)) else {
            return shape;
        };
        let within = if rng.random() { EAGER } else { DEADLINE };
        Shape {
            erasure: Some(Self {
                seed: rng.random(),
                within,
            }),
            haste: Some(Haste {
                flush_bytes: 8 << 10,
                ..haste
            }),
            flush_interval: Duration::from_millis(250),
            ..shape
        }
    }

    pub fn client(self, nodes: Vec<Basin>, world: World) -> Client {
        Client {
            within: self.within,
            rng: SmallRng::seed_from_u64(self.seed),
            nodes,
            world,
            streams: Vec::new(),
            records: 0,
            kept: BTreeMap::new(),
            removed: BTreeSet::new(),
        }
    }
}

pub struct Client {
    within: Duration,
    rng: SmallRng,
    nodes: Vec<Basin>,
    world: World,
    streams: Vec<Stream>,
    records: u32,
    /// The numbers of acknowledged records, by stream and sequence number. A failed removal leaves one in neither set.
    kept: BTreeMap<(usize, u64), u32>,
    removed: BTreeSet<u32>,
}

impl Client {
    pub async fn run(&mut self, stop: &watch::Receiver<bool>) {
        while !*stop.borrow() && self.streams.len() < 100 {
            if self.play().await.is_err() {
                sleep(ROUND).await;
            }
        }
    }

    /// `is_timely`: the cluster erases, and no wrong clock or recovery postpones that.
    pub async fn finish(mut self, is_timely: bool) -> anyhow::Result<()> {
        let began = Instant::now();
        let copies = self.play().await.unwrap_or(0);
        // The flush, compaction and a failed attempt may each write one.
        let most = 4 + (began.elapsed().as_secs() / (self.within / 3).as_secs()) as usize;
        ensure!(
            !is_timely || copies <= most,
            "erasure: a record was in {copies} objects, and {most} are allowed"
        );
        let deadline = Instant::now() + DEADLINE;
        while is_timely
            && let Some((number, key)) = self.stored().into_iter().find(|it| self.removed.contains(&it.0))
        {
            ensure!(
                Instant::now() < deadline,
                "erasure: the removed record {number} is in {key} after {DEADLINE:?}"
            );
            sleep(Duration::from_secs(1)).await;
        }
        for stream in 0..self.streams.len() {
            self.must_be_kept(stream).await?;
        }
        let (removed, kept) = (self.removed.len(), self.kept.len());
        self.world.trace.line(&format!(
            "erasure: {removed} records were removed, and {kept} kept"
        ));
        Ok(())
    }

    /// Returns the number of objects in which the last record of [`Scene::Trimmed`] was seen.
    async fn play(&mut self) -> Result<usize, Error> {
        let scene =
            [Scene::Sorted, Scene::Packed, Scene::Joined, Scene::Trimmed][self.rng.random_range(0..4)];
        self.world.trace.line(&format!("erasure: {scene:?}"));
        let config = BasinConfig {
            create_stream_on_append: true,
            ..BasinConfig::default()
        };
        self.node().ensure(config).await?;
        let (main, mut copies) = (self.new_streams(1)?[0], BTreeSet::new());
        match scene {
            Scene::Sorted => {
                for _ in 0..ROUNDS {
                    let others = self.new_streams(3)?;
                    self.append(&[(&[main], 1, 0), (&others, 1, LARGE)]).await;
                }
                sleep(4 * ROUND).await;
                self.remove(main, None).await?;
            }
            Scene::Packed => {
                let others = self.new_streams(6)?;
                let retention = Some(RetentionPolicy::Age(1));
                self.streams[others[0]]
                    .create(StreamConfig {
                        retention,
                        ..StreamConfig::default()
                    })
                    .await?;
                self.append(&[(&[main], 1, 2 * LARGE), (&others, 1, 0)]).await;
                self.removed.extend(self.kept.remove(&(others[0], 0)));
                for other in &others[1..] {
                    self.remove(*other, None).await?;
                }
                for _ in 0..ROUNDS {
                    self.append(&[(&[main], 1, LARGE)]).await;
                }
            }
            Scene::Joined => {
                self.append(&[(&[main], 2, 0)]).await;
                self.remove(main, Some(1)).await?;
                sleep(12 * ROUND).await;
                let others = self.new_streams(4)?;
                for _ in 0..ROUNDS / 2 {
                    self.append(&[(&others, 1, 0)]).await;
                }
            }
            Scene::Trimmed => {
                self.append(&[(&[main], 100, 50)]).await;
                for point in 1..=3 * ROUNDS {
                    self.remove(main, Some(point)).await?;
                    sleep(ROUND).await;
                    let of_last = self.stored().into_iter().filter(|it| it.0 == self.records);
                    copies.extend(of_last.filter(|it| it.1.starts_with("segments/")));
                }
            }
        }
        Ok(copies.len())
    }

    fn node(&mut self) -> &Basin {
        &self.nodes[self.rng.random_range(0..self.nodes.len())]
    }

    fn new_streams(&mut self, count: usize) -> Result<Vec<usize>, Error> {
        let numbers = self.streams.len()..self.streams.len() + count;
        for number in numbers.clone() {
            let stream = self.node().stream(format!("erasure-{number}"))?;
            self.streams.push(stream);
        }
        Ok(numbers.collect())
    }

    /// One round: each of the streams gets so many records with so much padding.
    async fn append(&mut self, groups: &[(&[usize], u32, usize)]) {
        let mut appends = Vec::new();
        for (streams, count, padding) in groups {
            for at in streams.iter().copied() {
                let numbers = self.records + 1..=self.records + count;
                self.records += count;
                let bodies = numbers
                    .clone()
                    .map(|number| format!("{LABEL}{number:04}{}", " ".repeat(*padding)));
                let stream = &self.streams[at];
                appends.push(async move {
                    let first = stream.append(Batch::new(bodies)?).await?.start.seq_num;
                    Ok::<_, Error>((first..).map(move |seq_num| (at, seq_num)).zip(numbers))
                });
            }
        }
        self.kept
            .extend(join_all(appends).await.into_iter().flatten().flatten());
        sleep(ROUND).await;
    }

    /// Trims the stream, or deletes it.
    async fn remove(&mut self, stream: usize, below: Option<u64>) -> Result<(), Error> {
        let range = (stream, 0)..(stream, below.unwrap_or(u64::MAX));
        let numbers: Vec<_> = self
            .kept
            .extract_if(range, |_, _| true)
            .map(|(_, number)| number)
            .collect();
        match below {
            Some(point) => drop(self.streams[stream].trim(point).await?),
            None => self.streams[stream].delete().await?,
        }
        self.removed.extend(numbers);
        Ok(())
    }

    /// The number of every record in the stores that are in use, with its object.
    fn stored(&self) -> Vec<(u32, String)> {
        let zones = self.world.zones.all();
        let stores = zones
            .iter()
            .filter_map(|lives| lives.last())
            .chain([&self.world.store]);
        let search = |store: &Store| {
            store.look(|objects| {
                let found = objects
                    .iter()
                    .flat_map(|(key, bytes)| numbers_in(bytes).map(|number| (number, key.clone())));
                found.collect::<Vec<_>>()
            })
        };
        stores.flat_map(search).collect()
    }

    async fn must_be_kept(&self, at: usize) -> anyhow::Result<()> {
        let (stream, deadline, mut read) = (&self.streams[at], Instant::now() + DEADLINE, BTreeMap::new());
        for ((_, seq_num), number) in self.kept.range((at, 0)..(at + 1, 0)) {
            while !read.contains_key(seq_num) {
                match stream.read(ReadOptions::from_seq_num(*seq_num)).await {
                    Ok(batch) => {
                        read.insert(*seq_num, None);
                        read.extend(
                            batch
                                .into_records()
                                .iter()
                                .map(|it| (it.seq_num, numbers_in(&it.body).next())),
                        );
                    }
                    Err(error) if error.retryable() && Instant::now() < deadline => sleep(ROUND).await,
                    Err(error) => bail!(
                        "lost: record {seq_num} of {} cannot be read: {error}",
                        stream.name()
                    ),
                }
            }
            ensure!(
                read[seq_num] == Some(*number),
                "lost: record {seq_num} of {} is gone or changed",
                stream.name()
            );
        }
        Ok(())
    }
}

fn numbers_in(bytes: &[u8]) -> impl Iterator<Item = u32> {
    let ends = memchr::memmem::find_iter(bytes, LABEL).map(|at| at + LABEL.len());
    ends.filter_map(|at| str::from_utf8(bytes.get(at..at + 4)?).ok()?.parse().ok())
}
