//! A node that is killed while it flushes, merges, packs, drops, deletes or sweeps loses nothing, whichever call to the
//! store was its last, and leaves nothing behind that a sweep does not find.
//!
//! Each life is a process of its own, which ends with SIGKILL. `MILLRACE_FAULT_ROUNDS` says how often one dies at each
//! point at least; the default is 1.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::id::{ChannelId, Epoch, FlushSeq};
use millrace_api::name::StreamName;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_server_node::config::Settings;
use millrace_wal::fault::{Faults, Op, Rule};
use tokio::time::{sleep, timeout};

use crate::cell::{Running, stream, with_faults};
use crate::in_process::segments::{emptied, hasty, settled};

/// A life that has not met its last call by then has none: enough flushes for a merge, and several sweeps.
const LIFE: Duration = Duration::from_secs(10);
/// Between the appends of one life.
const PAUSE: Duration = Duration::from_millis(30);
/// Between the sweeps of a life that dies in one.
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// Records of a batch.
const BATCH: u64 = 2;
/// Tells a process whose life it lives: the directory, the step by its place in [`Step::ALL`], the call, whether it takes
/// effect, and where to trim.
const LIFE_VAR: &str = "MILLRACE_TEST_LIFE";
/// Records of the trimmed stream that stay, at most, when a life begins: more than one of an index.
const TRIMMED_KEEPS: u64 = 24;
/// Lives for one death at most: not every one comes to every point.
const LIVES_PER_DEATH: u64 = 10;

/// A step of the work on segments, which ends with a call to the store. A node dies before the call takes effect, or
/// after it has and before metadata hear of it.
#[derive(Debug, Clone, Copy)]
enum Step {
    FlushWrites,
    MergeReads,
    MergeWrites,
    SortReads,
    SortWrites,
    RewriteWrites,
    PackWrites,
    UnpackReads,
    ObjectGoes,
    ChunkGoes,
    OrphanGoes,
}

impl Step {
    /// Whoever sweeps has to come to an end within a life: that comes first, while there is little in the store.
    const ALL: [Step; 11] = [
        Step::OrphanGoes,
        Step::FlushWrites,
        Step::MergeReads,
        Step::MergeWrites,
        Step::SortReads,
        Step::SortWrites,
        Step::RewriteWrites,
        Step::PackWrites,
        Step::UnpackReads,
        Step::ObjectGoes,
        Step::ChunkGoes,
    ];

    fn rule(self) -> Rule {
        let of_origin = |op: Op, origins: &'static [&'static str]| {
            let is_one =
                |key: &str| key.starts_with("segments/") && origins.iter().any(|it| key.contains(it));
            Rule::default().op(op).key(is_one)
        };
        match self {
            Self::FlushWrites => of_origin(Op::Upload, &["/f"]),
            Self::MergeReads | Self::SortReads => of_origin(Op::Get, &["/f", "/m"]),
            Self::MergeWrites | Self::SortWrites | Self::RewriteWrites => of_origin(Op::Upload, &["/m"]),
            Self::PackWrites => of_origin(Op::Upload, &["/i"]),
            Self::UnpackReads => of_origin(Op::Get, &["/i"]),
            Self::ObjectGoes => of_origin(Op::Delete, &["/"]),
            Self::OrphanGoes => Rule::default()
                .op(Op::Delete)
                .key(|key| key == orphan().to_string()),
            Self::ChunkGoes => Rule::default().op(Op::Delete).key(|key| key.starts_with("wal/")),
        }
    }

    /// Calls of one life that are somebody's last, one life after the other.
    fn calls(self) -> u64 {
        match self {
            Self::FlushWrites | Self::MergeReads | Self::ObjectGoes | Self::ChunkGoes => 8,
            // Ends of objects, ends again, and runs.
            Self::SortReads => 24,
            Self::PackWrites | Self::SortWrites => 3,
            Self::MergeWrites | Self::RewriteWrites | Self::UnpackReads | Self::OrphanGoes => 1,
        }
    }

    /// What is packed is not merged: for a merge, nothing is packed. Nor for a sweep: without a grace, indexes go while it
    /// reads them, and it waits before it tries again.
    fn chain_rows(self) -> usize {
        match self {
            Self::PackWrites | Self::UnpackReads | Self::FlushWrites | Self::ObjectGoes | Self::ChunkGoes => {
                4
            }
            _ => 4096,
        }
    }

    /// A life that is to sweep its store to the end leaves little there.
    fn flush_interval(self) -> Duration {
        match self {
            Self::OrphanGoes => Duration::from_secs(1),
            Self::RewriteWrites => Duration::from_millis(200),
            _ => Duration::from_millis(20),
        }
    }

    /// Where objects are to be sorted, a flush of a batch of all streams is a large one; where they are to be rewritten,
    /// it is large enough for that when it holds mostly what is trimmed.
    fn flush_bytes(self) -> Option<ByteSize> {
        match self {
            Self::SortReads | Self::SortWrites => Some(ByteSize::kib(8)),
            Self::RewriteWrites => Some(ByteSize::kib(32)),
            _ => None,
        }
    }

    /// How often the trimmed stream is appended to for once that the others are.
    fn trimmed_batches(self) -> usize {
        match self {
            Self::RewriteWrites => 20,
            _ => 1,
        }
    }
}

fn rounds() -> u64 {
    let set = std::env::var("MILLRACE_FAULT_ROUNDS").ok();
    set.map_or(1, |rounds| rounds.parse().expect("a number of rounds"))
}

/// An object of an epoch that is over, which nothing names.
fn orphan() -> SegmentObjectId {
    SegmentObjectId {
        channel: ChannelId(1),
        epoch: Epoch(1),
        origin: SegmentOrigin::Flush,
        seq: FlushSeq(u64::MAX),
        part: 0,
    }
}

/// What the record with this number says.
fn body(seq_num: u64) -> Vec<u8> {
    format!("{seq_num:08}").repeat(30).into_bytes()
}

/// Three streams, of which the last is trimmed again and again.
fn names() -> [StreamName; 3] {
    ["a", "b", "trimmed"].map(stream)
}

/// A node's life, which ends when the test below has heard of its last call: it appends until then, and says what is
/// acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the test below runs it, in a process that is killed"]
async fn a_life() {
    let told = std::env::var(LIFE_VAR).expect("a life to live");
    let told: Vec<&str> = told.split('|').collect();
    let [dir, step, call, after, trim_to] = told[..] else {
        panic!("{told:?}");
    };
    let (step, call) = (Step::ALL[step.parse::<usize>().unwrap()], call.parse().unwrap());
    let (after, trim_to): (bool, u64) = (after.parse().unwrap(), trim_to.parse().unwrap());
    let faults = Faults::new(call);
    let node = Running::start_in(Path::new(dir), with_faults(&faults), |settings| {
        hasty(settings);
        settings.flush_interval = Some(step.flush_interval());
        settings.reader_grace = Some(Duration::ZERO);
        settings.chain_rows = Some(step.chain_rows());
        settings.flush_bytes = step.flush_bytes();
        settings.sweep_interval = matches!(step, Step::OrphanGoes).then_some(SWEEP_INTERVAL);
    })
    .await;
    let names = names();
    for name in &names {
        println!("begins {}", node.tail(name).await);
    }
    let gate = faults.stall(step.rule().skip(call).times(1), after);
    node.trim(&names[2], trim_to).await;
    println!("trimmed");
    let append = async {
        loop {
            let again = std::iter::repeat_n((2, &names[2]), step.trimmed_batches() - 1);
            for (number, name) in names.iter().enumerate().chain(again) {
                let end = node.tail(name).await;
                let bodies = [body(end), body(end + 1)];
                let ack = node.append(name, &bodies.each_ref().map(Vec::as_slice)).await;
                println!("acknowledged {number} {}", ack.expect("an ack").end.seq_num);
            }
            sleep(PAUSE).await;
        }
    };
    let last_call = async {
        match timeout(LIFE, gate.reached(1)).await {
            Ok(()) => println!("dies"),
            Err(_) => println!("survives"),
        }
        sleep(LIFE).await;
    };
    tokio::select! {
        () = append => {}
        () = last_call => panic!("nobody ends this process"),
    }
}

/// Ends with its owner.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // SIGKILL. It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct World {
    dir: tempfile::TempDir,
    /// Where each stream begins, and the end of what was acknowledged.
    records: [(u64, u64); 3],
    lives: u64,
}

impl World {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = Running::start(dir.path(), hasty).await;
        for name in &names() {
            node.create(name).await.unwrap();
        }
        node.stop().await;
        Self {
            dir,
            records: [(0, 0); 3],
            lives: 0,
        }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Has a process live until its call to the store with this number; whether there was one.
    fn live(&mut self, step: usize, call: u64, after: bool) -> bool {
        self.lives += 1;
        let orphan = self.path().join("store").join(orphan().to_string());
        std::fs::create_dir_all(orphan.parent().expect("a directory")).unwrap();
        std::fs::write(orphan, "nobody's").unwrap();
        let (begin, end) = self.records[2];
        let trim_to = begin.max(end.saturating_sub(TRIMMED_KEEPS));
        let told = format!("{}|{step}|{call}|{after}|{trim_to}", self.path().display());
        let process = Command::new(std::env::current_exe().expect("a test knows where it is"))
            .args(["--exact", "in_process::dying::a_life", "--ignored", "--nocapture"])
            .env(LIFE_VAR, told)
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process");
        let mut process = Process(process);
        let said = BufReader::new(process.0.stdout.take().expect("a pipe"));
        let (mut begins, mut died) = (0, None);
        for line in said.lines() {
            let line = line.expect("a line");
            let words: Vec<&str> = line.split_whitespace().collect();
            let number = |at: usize| words[at].parse::<u64>().expect("a number");
            match words.first().copied() {
                Some("begins") => {
                    let (tail, acked) = (number(1), &mut self.records[begins].1);
                    // What was under way when the last life ended may be there, as a whole.
                    let may_be = [*acked, *acked + BATCH];
                    assert!(may_be.contains(&tail), "{tail}, and {acked} were acknowledged");
                    *acked = tail;
                    begins += 1;
                }
                Some("trimmed") => self.records[2] = (trim_to, self.records[2].1 + 1),
                Some("acknowledged") => self.records[number(1) as usize].1 = number(2),
                Some(end @ ("dies" | "survives")) => {
                    process.0.kill().expect("SIGKILL");
                    died = Some(end == "dies");
                }
                _ => {}
            }
        }
        died.expect("a life does not end by itself")
    }

    async fn check(&self, node: &Running) {
        for (name, (begin, end)) in names().iter().zip(self.records) {
            let read = node.read_all(name).await;
            assert!(read.iter().map(|(seq_num, _)| *seq_num).eq(begin..end), "{name}");
            // A trim is a record, too: of the eight bytes that say where to.
            let commands = read.iter().filter(|(seq_num, found)| *found != body(*seq_num));
            for (seq_num, found) in commands {
                assert!(*name == names()[2] && found.len() == 8, "{name}: {seq_num}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_that_dies_at_any_call_to_the_store_loses_nothing() {
    let mut world = World::new().await;
    let mut deaths = Vec::new();
    for (number, step) in Step::ALL.into_iter().enumerate() {
        for after in [false, true] {
            let (mut times, mut lives) = (0, 0);
            while times < rounds() && lives < LIVES_PER_DEATH * rounds() {
                let call = lives % step.calls();
                times += u64::from(world.live(number, call, after));
                lives += 1;
            }
            println!(
                "{step:?}, {}: died {times} times in {lives} lives",
                if after { "after" } else { "before" }
            );
            deaths.push((step, after, times));
        }
    }
    println!("{} lives", world.lives);
    for (step, after, times) in deaths {
        assert!(times >= rounds(), "{step:?} {after}: {times}");
    }
    let sweeping = |settings: &mut Settings| {
        hasty(settings);
        settings.sweep_interval = Some(SWEEP_INTERVAL);
    };
    let node = Running::start(world.path(), sweeping).await;
    for (name, (_, end)) in names().iter().zip(&mut world.records) {
        let tail = node.tail(name).await;
        assert!(
            [*end, *end + BATCH].contains(&tail),
            "{name}: {tail}, and {end} were acknowledged"
        );
        *end = tail;
    }
    world.check(&node).await;
    // What two in a row did not live to delete, the sweep finds.
    settled(world.path()).await;
    world.check(&node).await;
    node.stop().await;

    // What is named goes, and what is not is swept.
    let node = Running::start(world.path(), sweeping).await;
    for name in &names() {
        node.trim(name, u64::MAX).await;
    }
    emptied(world.path()).await;
    for (name, (_, end)) in names().iter().zip(world.records) {
        assert_eq!(node.tail(name).await, end + 1);
    }
    node.stop().await;
}
