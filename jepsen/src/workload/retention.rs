//! Streams whose records go when they are old, and streams that go when they are empty.
//!
//! What clients may still see is judged here: a record stays as long as its stream's retention says, what comes before a
//! record that is gone is gone too, and what is gone does not come back. Histories have the appends and the tails.
//! How soon something goes is nobody's promise.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millrace_client::{Batch, Error, ReadOptions, Record, RetentionPolicy, Stream, StreamConfig};
use parking_lot::{Mutex, MutexGuard};
use rand::Rng;
use tokio::time::{Instant, sleep};

use super::actor::{Actor, Conditions, appended, run_all};
use super::recreate::create;
use super::{Findings, Prefix, Setting, Track};
use crate::history::{Append, Finish, Start, record_hash};

const STREAMS: usize = 10;
const CLIENTS: u64 = 2;
/// Streams that go when they are empty, each with one client.
const FLEETING: usize = 2;

const AGE_SECS: u64 = 2;
/// A stream goes when it was empty for so long.
const EMPTY_SECS: u64 = 1;
/// A record that is not older than this is there: clocks of nodes are never quite the same.
pub const STAYS: Duration = Duration::from_millis(1_200);

/// See the module.
pub async fn run(setting: Setting) -> Result<Vec<Track>, Error> {
    let kept = (0..STREAMS).map(|number| keep(&setting, number));
    let fleeting = (0..FLEETING).map(|number| come_and_go(&setting, number));
    let (kept, fleeting) = futures::join!(join_all(kept), join_all(fleeting));
    let mut tracks = kept.into_iter().collect::<Result<Vec<_>, _>>()?;
    for lives in fleeting {
        tracks.extend(lives?);
    }
    Ok(tracks)
}

async fn keep(setting: &Setting, number: usize) -> Result<Track, Error> {
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Age(AGE_SECS)),
        ..StreamConfig::default()
    };
    let name = format!("aged-{number}");
    let mut track = setting.track_as(&name, config).await?;
    // Nobody can read it from its first record on: it is judged here.
    track.deleted = true;
    let seen = Seen::new(setting.clocks_agree, track.findings.clone());
    run_all(setting, &track, CLIENTS, async |actor: &mut Actor| {
        match actor.rng.random_range(0..10) {
            0..3 => {
                let bodies = actor.bodies();
                let records = bodies.iter().map(|body| Record::new(body.clone())).collect();
                let asked = Instant::now();
                let finish = actor
                    .append_records(records, &bodies, Conditions::default())
                    .await;
                if let Finish::AppendSuccess { tail } = finish {
                    seen.appended(tail, &bodies, asked);
                }
            }
            3..9 => {
                let from = seen.draw_from(actor.rng.random_range(0..2));
                seen.read(&actor.node(), from).await;
                if from == 0 {
                    // What is gone for one node is gone for all.
                    seen.read(&actor.any_node(), from).await;
                }
            }
            _ => {
                actor.check_tail().await;
            }
        }
    })
    .await?;
    track.known.learn(&seen.prefix());
    Ok(track)
}

/// What is known of a stream's records.
struct Seen {
    /// By sequence number: the hash of the body, and when somebody asked to append it, if its answer came.
    records: Mutex<BTreeMap<u64, (u64, Option<Instant>)>>,
    /// The highest first record that a read from the beginning has found, by the time when that was known.
    first: Mutex<u64>,
    clocks_agree: bool,
    findings: Findings,
}

impl Seen {
    fn new(clocks_agree: bool, findings: Findings) -> Self {
        Self {
            records: Mutex::default(),
            first: Mutex::default(),
            clocks_agree,
            findings,
        }
    }

    fn appended(&self, tail: u64, bodies: &[String], asked: Instant) {
        let first = tail - bodies.len() as u64;
        for (seq_num, body) in (first..).zip(bodies) {
            self.learn(seq_num, record_hash(body.as_bytes()), Some(asked));
        }
    }

    /// The beginning, or somewhere in the last records.
    fn draw_from(&self, part: u32) -> u64 {
        let end = self.records().last_key_value().map_or(0, |(last, _)| last + 1);
        match part {
            0 => 0,
            part => end - (end >> (part * 2)),
        }
    }

    /// One read, of as much as comes at once.
    async fn read(&self, stream: &Stream, from: u64) {
        let first_before = *self.first.lock();
        let read = stream.read(ReadOptions::from_seq_num(from)).await;
        let (first, tail) = match read {
            Ok(batch) => {
                let tail = batch.tail().map(|tail| tail.seq_num);
                let (mut first, mut next) = (None, None);
                for record in batch {
                    if next.is_some_and(|next| next != record.seq_num) {
                        self.wrong(format!("behind record {next:?} comes {}", record.seq_num));
                    }
                    first.get_or_insert(record.seq_num);
                    next = Some(record.seq_num + 1);
                    self.learn(record.seq_num, record_hash(&record.body), None);
                }
                (first, tail)
            }
            Err(Error::PastTail { tail }) => (None, Some(tail.seq_num)),
            Err(error) => return self.findings.must_make_sense(&error),
        };
        // Without a record and without a tail it says nothing.
        let Some(first) = first.or(tail) else { return };
        self.must_be_old(from, first);
        if from == 0 {
            if first < first_before {
                self.wrong(format!(
                    "the first record was {first_before}, and whoever asked after that got {first}"
                ));
            }
            let mut highest = self.first.lock();
            *highest = first.max(*highest);
        }
    }

    /// Records from `from` up to `first` are not there any more.
    fn must_be_old(&self, from: u64, first: u64) {
        if !self.clocks_agree || from >= first {
            return;
        }
        let young = self
            .records()
            .range(from..first)
            .find_map(|(seq_num, (_, asked))| {
                let age = asked.as_ref()?.elapsed();
                (age < STAYS).then_some((*seq_num, age))
            });
        if let Some((seq_num, age)) = young {
            self.wrong(format!(
                "lost: record {seq_num} is gone after {age:?}, and is to stay for {AGE_SECS} s"
            ));
        }
    }

    /// From the first record on, as far as it is known.
    fn prefix(&self) -> Prefix {
        let mut prefix = Prefix::default();
        for (seq_num, (hash, _)) in self.records().iter() {
            if *seq_num != prefix.len() {
                break;
            }
            prefix.push(*hash);
        }
        prefix
    }

    fn learn(&self, seq_num: u64, hash: u64, asked: Option<Instant>) {
        let mut records = self.records();
        let known = records.entry(seq_num).or_insert((hash, asked));
        known.1 = known.1.or(asked);
        if known.0 != hash {
            drop(records);
            self.wrong(format!("record {seq_num} is another one than it was"));
        }
    }

    fn wrong(&self, what: String) {
        self.findings.add(what);
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, Option<Instant>)>> {
        self.records.lock()
    }
}

/// One name, whose stream is used for a while and then left alone until it is gone, again and again.
async fn come_and_go(setting: &Setting, number: usize) -> Result<Vec<Track>, Error> {
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Age(AGE_SECS)),
        delete_on_empty_min_age_secs: Some(EMPTY_SECS),
        ..StreamConfig::default()
    };
    let mut rng = setting.rng(3000 + number as u64);
    let mut tracks: Vec<Track> = Vec::new();
    while !setting.is_over() {
        let name = format!("{}fleeting-{number}", setting.prefix);
        let nodes = setting.streams(&name)?;
        if !create(&nodes, config, &mut rng).await? {
            // A deletion is seen by one node before another.
            sleep(Duration::from_millis(100)).await;
            continue;
        }
        let mut track = Track::new(name.clone());
        track.deleted = true;
        track
            .recorder
            .inherit(tracks.iter().flat_map(|it| it.recorder.unknown()));
        let mut visitor = Visitor {
            name: format!("{name}/life-{}", tracks.len()),
            track: &track,
            used: None,
            written: 0,
        };
        while !setting.is_over() {
            let node = &nodes[rng.random_range(0..nodes.len())];
            if !visitor
                .visit(node, rng.random_ratio(2, 3), setting.clocks_agree)
                .await?
            {
                break;
            }
            // Often about as long as the stream takes to go.
            let most = [50, 500, 4_000][rng.random_range(0..3)];
            sleep(Duration::from_millis(rng.random_range(0..most))).await;
        }
        tracks.push(track);
    }
    Ok(tracks)
}

/// The one client of a stream that goes by itself.
struct Visitor<'a> {
    name: String,
    track: &'a Track,
    /// When it was last asked to append something that is there.
    used: Option<Instant>,
    written: u64,
}

impl Visitor<'_> {
    /// Appends or asks for the tail; whether the stream is still there.
    async fn visit(&mut self, node: &Stream, appends: bool, clocks_agree: bool) -> Result<bool, Error> {
        let mut client = self.track.recorder.client();
        let asked = Instant::now();
        let error = if appends {
            self.written += 1;
            let body = format!("{}/{}", self.name, self.written);
            let open = client.start(Start::Append(Append::of(vec![record_hash(body.as_bytes())])));
            let answer = node.append(Batch::new([body])?).await;
            client.finish(open, appended(&answer));
            if answer.is_ok() {
                self.used = Some(asked);
            }
            answer.err()
        } else {
            let open = client.start(Start::CheckTail);
            let answer = node.check_tail().await;
            let finish = match &answer {
                Ok(tail) => Finish::CheckTailSuccess { tail: tail.seq_num },
                Err(_) => Finish::CheckTailFailure,
            };
            client.finish(open, finish);
            answer.err()
        };
        if let Some(error) = &error {
            self.track.findings.must_make_sense(error);
        }
        let gone = ["stream_not_found", "stream_deletion_pending"];
        let is_gone = error
            .and_then(|error| error.code().map(str::to_owned))
            .is_some_and(|code| gone.contains(&code.as_str()));
        if let Some(used) = self
            .used
            .filter(|used| is_gone && clocks_agree && used.elapsed() < STAYS)
        {
            let text = format!(
                "lost: the stream went {:?} after a record was appended",
                used.elapsed()
            );
            self.track.findings.add(text);
        }
        Ok(!is_gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen() -> Seen {
        Seen::new(true, Findings::default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_that_goes_before_its_time_is_found() {
        let seen = seen();
        seen.appended(2, &["a".to_owned(), "b".to_owned()], Instant::now());
        tokio::time::advance(STAYS).await;
        seen.must_be_old(0, 2);
        assert_eq!(seen.findings.list(), Vec::<String>::new());
        seen.appended(3, &["c".to_owned()], Instant::now());
        seen.must_be_old(0, 2);
        assert_eq!(seen.findings.list(), Vec::<String>::new());
        seen.must_be_old(0, 3);
        assert_eq!(seen.findings.list().len(), 1);
    }

    #[tokio::test]
    async fn a_record_that_becomes_another_is_found() {
        let seen = seen();
        seen.appended(1, &["a".to_owned()], Instant::now());
        seen.learn(0, record_hash(b"a"), None);
        assert_eq!(seen.findings.list(), Vec::<String>::new());
        seen.learn(0, record_hash(b"b"), None);
        assert_eq!(seen.findings.list().len(), 1);
    }
}
