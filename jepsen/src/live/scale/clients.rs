//! The clients of a scaling run: one writer and one follower for each stream, at a rate that changes.
//!
//! They use the library's default retries, as an application would. Every few seconds each connects anew to a node that is
//! ready, so workers get clients too.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use millrace_client::{
    AppendAck, AppendSession, AppendSessionOptions, Batch, Client, Error, ReadOptions, Stream, StreamConfig,
};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::report::Call;
use crate::history::{Append, Start, record_hash};
use crate::live::BASIN;
use crate::workload::actor::appended;
use crate::workload::samples::Samples;
use crate::workload::{Prefix, Track};

const STREAMS: usize = 48;
/// One stream in so many gets unary appends; the others get sessions with `match_seq_num`.
const UNARY_ONE_IN: usize = 3;
/// Unanswered appends of one writer.
const INFLIGHT_MAX: usize = 8;
/// A follower must get an acknowledged record within this time.
const DELIVERED_WITHIN: Duration = Duration::from_secs(30);
const AFTER_ERROR: Duration = Duration::from_millis(100);

/// All clients. They end when this is dropped.
pub struct Clients {
    shared: Arc<Shared>,
    tracks: Vec<Track>,
    tasks: JoinSet<Result<(), Error>>,
}

struct Shared {
    began: Instant,
    nodes: Mutex<Vec<SocketAddr>>,
    /// Appends per second, of all writers together.
    rate: Mutex<f64>,
    calls: Mutex<Vec<Call>>,
    over: AtomicBool,
}

/// A writer or a follower.
struct User {
    shared: Arc<Shared>,
    track: Track,
    /// The highest tail that was acknowledged to the stream's writer.
    acked: Arc<AtomicU64>,
    rng: SmallRng,
}

struct Writer {
    user: User,
    is_unary: bool,
    written: u64,
    due: Instant,
    /// The next batch's `match_seq_num`; `None` after an error.
    next: Option<u64>,
    /// An append of unknown outcome may be applied at any later time.
    was_in_doubt: bool,
}

impl Clients {
    /// Creates the streams and starts their clients. The times of calls count from `began`.
    pub async fn start(nodes: Vec<SocketAddr>, rate: f64, seed: u64, began: Instant) -> Result<Self, Error> {
        let shared = Arc::new(Shared {
            began,
            nodes: Mutex::new(nodes),
            rate: Mutex::new(rate),
            calls: Mutex::default(),
            over: AtomicBool::new(false),
        });
        let mut rng = SmallRng::seed_from_u64(seed);
        let (mut tracks, mut tasks) = (Vec::new(), JoinSet::new());
        for number in 0..STREAMS {
            let is_unary = number.is_multiple_of(UNARY_ONE_IN);
            let track = Track::new(format!("{}-{number}", if is_unary { "unary" } else { "session" }));
            let acked = Arc::new(AtomicU64::new(0));
            let mut user = || User {
                shared: shared.clone(),
                track: track.clone(),
                acked: acked.clone(),
                rng: SmallRng::seed_from_u64(rng.random()),
            };
            user().connect()?.0.ensure(StreamConfig::default()).await?;
            let writer = Writer {
                user: user(),
                is_unary,
                written: 0,
                due: Instant::now(),
                next: Some(0),
                was_in_doubt: false,
            };
            tasks.spawn(writer.run());
            tasks.spawn(user().follow());
            tracks.push(track);
        }
        Ok(Self {
            shared,
            tracks,
            tasks,
        })
    }

    /// Sets the appends per second of all writers together.
    pub fn set_rate(&self, rate: f64) {
        *self.shared.rate.lock() = rate;
    }

    /// Sets the nodes that new connections go to. Like a load balancer that fails open, it ignores an empty list.
    pub fn set_nodes(&self, nodes: Vec<SocketAddr>) {
        if !nodes.is_empty() {
            *self.shared.nodes.lock() = nodes;
        }
    }

    /// Lets the open calls finish, and returns what the clients saw.
    pub async fn end(mut self) -> anyhow::Result<(Vec<Track>, Vec<Call>)> {
        self.shared.over.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        let calls = std::mem::take(&mut *self.shared.calls.lock());
        Ok((self.tracks, calls))
    }
}

impl Shared {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    fn note(&self, stream: &str, began: Instant, error: Option<String>) {
        self.calls.lock().push(Call {
            began: began.duration_since(self.began).as_secs_f64(),
            ended: self.began.elapsed().as_secs_f64(),
            error: error.map(|error| format!("{stream}: {error}")),
        });
    }
}

impl User {
    /// The stream through a new client, and until when to use it.
    fn connect(&mut self) -> Result<(Stream, Instant), Error> {
        let nodes = self.shared.nodes.lock().clone();
        let endpoints = nodes.iter().map(|node| format!("http://{node}"));
        let client = Client::builder()
            .endpoints(endpoints)
            .seed(self.rng.random())
            .build()?;
        let until = Instant::now() + Duration::from_millis(self.rng.random_range(3_000..10_000));
        Ok((client.basin(BASIN)?.stream(&self.track.stream)?, until))
    }

    async fn failed(&self, began: Instant, error: String) {
        self.shared.note(&self.track.stream, began, Some(error));
        sleep(AFTER_ERROR).await;
    }

    async fn follow(mut self) -> Result<(), Error> {
        let mut prefix = Prefix::default();
        while !self.shared.is_over() {
            // Old records come from chunks and segments, and so through the caches.
            if self.rng.random_ratio(1, 8) {
                prefix.truncate(0);
            }
            let (stream, until) = self.connect()?;
            let mut samples = Samples::begin(&self.track);
            let followed = self.follow_until(&stream, until, &mut prefix, &mut samples).await;
            samples.end();
            self.track.known.learn(&prefix);
            if let Err((began, error)) = followed {
                self.failed(began, format!("follower: {error}")).await;
            }
        }
        Ok(())
    }

    /// Reads on until it has all that was acknowledged at `until`. An error comes with the time at which its wait began.
    async fn follow_until(
        &self,
        stream: &Stream,
        until: Instant,
        prefix: &mut Prefix,
        samples: &mut Samples,
    ) -> Result<(), (Instant, String)> {
        let mut session = stream.read_session(ReadOptions::from_seq_num(prefix.len()).clamp());
        let (mut owed, mut deadline, mut heard) = (None, until, Instant::now());
        while owed.is_none_or(|owed| prefix.len() < owed) {
            let batch = match timeout_at(deadline, session.next()).await {
                Ok(Some(Ok(batch))) => batch,
                Ok(Some(Err(error))) => {
                    self.track.findings.must_make_sense(&error);
                    return Err((heard, error.to_string()));
                }
                Ok(None) => return Err((heard, "the session ended".to_owned())),
                Err(_) if owed.is_none() => {
                    owed = Some(self.acked.load(Ordering::Relaxed));
                    deadline = Instant::now() + DELIVERED_WITHIN;
                    continue;
                }
                Err(_) => {
                    let next = prefix.len();
                    let text = format!("a follower did not get record {next} within {DELIVERED_WITHIN:?}");
                    self.track.findings.add(text);
                    return Ok(());
                }
            };
            heard = Instant::now();
            let caught_up = batch.is_caught_up();
            for record in batch {
                let (found, next) = (record.seq_num, prefix.len());
                if found != next {
                    let text = format!("a follower expected record {next} and got {found}");
                    self.track.findings.add(text);
                    return Ok(());
                }
                prefix.push(record_hash(&record.body));
            }
            if caught_up {
                samples.caught_up(prefix);
            }
        }
        Ok(())
    }
}

impl Writer {
    async fn run(mut self) -> Result<(), Error> {
        while !self.user.shared.is_over() {
            let (stream, until) = self.user.connect()?;
            if self.is_unary {
                self.write_until(&stream, None, until).await?;
            } else if self.next.is_some() {
                let session = stream.append_session(AppendSessionOptions::default())?;
                self.write_until(&stream, Some(&session), until).await?;
            } else {
                let began = Instant::now();
                match stream.check_tail().await {
                    Ok(tail) => self.next = Some(tail.seq_num),
                    Err(error) => self.user.failed(began, format!("tail check: {error}")).await,
                }
            }
        }
        Ok(())
    }

    /// Stops early at the first error.
    async fn write_until(
        &mut self,
        stream: &Stream,
        session: Option<&AppendSession>,
        until: Instant,
    ) -> Result<(), Error> {
        let mut open: FuturesUnordered<Answer> = FuturesUnordered::new();
        let mut is_fine = true;
        while is_fine && Instant::now() < until && !self.user.shared.is_over() {
            tokio::select! {
                Some(answer) = open.next() => is_fine = self.settle(answer),
                () = sleep_until(self.due), if open.len() < INFLIGHT_MAX => {
                    let answer = self.send(stream, session).await?;
                    open.push(answer);
                }
            }
        }
        while let Some(answer) = open.next().await {
            self.settle(answer);
        }
        Ok(())
    }

    async fn send(&mut self, stream: &Stream, session: Option<&AppendSession>) -> Result<Answer, Error> {
        let (shared, name) = (self.user.shared.clone(), self.user.track.stream.clone());
        let rate = *shared.rate.lock();
        let pause = STREAMS as f64 / rate * self.user.rng.random_range(0.5..1.5_f64);
        // What was missed in a stall is not made up for: the burst would count as load.
        self.due = (self.due + Duration::from_secs_f64(pause)).max(Instant::now());

        let records = self.user.rng.random_range(1..=3_u64);
        let numbers = self.written..self.written + records;
        let bodies: Vec<String> = numbers.map(|number| format!("{name}/{number}")).collect();
        self.written += records;
        let mut append = Append::of(bodies.iter().map(|body| record_hash(body.as_bytes())).collect());
        let mut batch = Batch::new(bodies)?;
        if let Some(next) = session.and(self.next) {
            append.match_seq_num = Some(next);
            batch = batch.match_seq_num(next);
            self.next = Some(next + records);
        }

        let (mut client, began) = (self.user.track.recorder.client(), Instant::now());
        let operation = client.start(Start::Append(append));
        let answer: Answer = match session {
            Some(session) => match session.submit(batch).await {
                Ok(ticket) => ticket.boxed(),
                Err(error) => ready(Err(error)).boxed(),
            },
            None => {
                let stream = stream.clone();
                async move { stream.append(batch).await }.boxed()
            }
        };
        let recorded = answer.map(move |answer| {
            client.finish(operation, appended(&answer));
            let error = answer.as_ref().err().map(|error| format!("append: {error}"));
            shared.note(&name, began, error);
            answer
        });
        Ok(recorded.boxed())
    }

    /// Returns whether the append succeeded.
    fn settle(&mut self, answer: Result<AppendAck, Error>) -> bool {
        let error = match answer {
            Ok(ack) => {
                self.user.acked.fetch_max(ack.end.seq_num, Ordering::Relaxed);
                return true;
            }
            Err(error) => error,
        };
        let findings = &self.user.track.findings;
        findings.must_make_sense(&error);
        // No kill excuses this.
        if matches!(error, Error::SeqNumMismatch { .. }) && !self.was_in_doubt {
            findings.add(format!("the stream's only writer was refused: {error}"));
        }
        self.was_in_doubt |= error.may_have_happened();
        self.next = None;
        false
    }
}

type Answer = BoxFuture<'static, Result<AppendAck, Error>>;
