//! Clients of the Durable Streams protocol and of S2's API on the same streams.
//!
//! A few clients at a time use a pair of names, for a stream and its fork, and may come back when these are dormant. Each
//! pair has its own mix of requests and its own short history, which the workload checks itself.

mod check;
mod model;
mod wire;

use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use self::check::{Operation, check};
use self::model::{Answer, Body, FORK, Post, Producer, Request, SOURCE};
use self::wire::Target;
use super::{Setting, Track};

/// Each lane uses one pair at a time. The further lanes stage races that random requests seldom hit.
const RANDOM_LANES: u64 = 4;
const LANES: u64 = RANDOM_LANES + 4;
const CLIENTS: usize = 3;
/// A pair is left at so many requests, or so many of unknown outcome. Each of these multiplies the orders to check.
const REQUESTS_MAX: usize = 300;
const UNKNOWN_MAX: usize = 5;
const PATIENCE: Duration = Duration::from_secs(5);
const SHORT_PATIENCE: Duration = Duration::from_millis(400);
const LAST_READ_WITHIN: Duration = Duration::from_secs(40);
/// A node's idea of the cell's time lags by the transit time of heartbeats.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Produce,
    Post,
    PostLarge,
    Close,
    Put,
    Fork,
    Delete,
    Read,
    S2Append,
    S2Trim,
}

/// The usual weight of each.
const MIX: [(Action, u32); 10] = [
    (Action::Produce, 20),
    (Action::Post, 5),
    (Action::PostLarge, 1),
    (Action::Close, 2),
    (Action::Put, 2),
    (Action::Fork, 3),
    (Action::Delete, 1),
    (Action::Read, 20),
    (Action::S2Append, 5),
    (Action::S2Trim, 3),
];

struct Pair<'a> {
    setting: &'a Setting,
    target: Target,
    mix: [(Action, u32); 10],
    start: Instant,
    shared: Mutex<Shared>,
}

/// What the clients of a pair know. Arrays are by name.
#[derive(Default)]
struct Shared {
    history: Vec<Operation>,
    time: Duration,
    messages: u32,
    /// By the latest answer; `None` if the stream was missing.
    ends: [Option<usize>; 2],
    /// Each client's latest request as a producer.
    produced: [[Option<(Post, Answer)>; CLIENTS]; 2],
}

pub(super) async fn run(setting: Setting) -> Vec<Track> {
    let (setting, start) = (&setting, Instant::now());
    let lanes = (0..LANES).map(async |lane| {
        let (mut rng, mut pairs) = (setting.rng(lane), Vec::<Pair<'_>>::new());
        while !setting.is_over() {
            if lane >= RANDOM_LANES {
                let mut pair = Pair::new(setting, &format!("{lane}-{}", pairs.len()), start, &mut rng);
                if lane == RANDOM_LANES {
                    pair.trim_during_fork(&mut rng).await;
                } else {
                    pair.use_at_deadline(&mut rng).await;
                }
                pairs.push(pair);
                continue;
            }
            let at = rng.random_range(pairs.len().saturating_sub(3)..=pairs.len());
            if at == pairs.len() {
                pairs.push(Pair::new(setting, &format!("{lane}-{at}"), start, &mut rng));
            }
            let until = Instant::now() + Duration::from_millis(rng.random_range(500..4_000));
            let clients =
                (0..CLIENTS).map(|client| pairs[at].visit(client, until, setting.rng(rng.random())));
            join_all(clients).await;
        }
        join_all(pairs.iter().map(Pair::read_last))
            .await
            .into_iter()
            .zip(pairs)
    });
    let pairs = join_all(lanes).await.into_iter().flatten();
    pairs.map(|(is_readable, pair)| pair.judge(is_readable)).collect()
}

impl<'a> Pair<'a> {
    fn new(setting: &'a Setting, number: &str, start: Instant, rng: &mut SmallRng) -> Self {
        Self {
            setting,
            target: Target {
                basin: setting.basins[0].name().to_owned(),
                names: ["source", "fork"].map(|name| format!("{}durable-{number}-{name}", setting.prefix)),
                ttl: rng
                    .random_ratio(1, 4)
                    .then(|| Duration::from_secs(rng.random_range(1..=2))),
            },
            mix: MIX.map(|(action, weight)| match action {
                Action::Read => (action, weight),
                _ => (action, weight * [0, 1, 1, 3][rng.random_range(0..4)]),
            }),
            start,
            shared: Mutex::default(),
        }
    }

    async fn visit(&self, client: usize, until: Instant, mut rng: SmallRng) {
        while Instant::now() < until && !self.setting.is_over() && !self.shared.lock().is_full() {
            let action = self
                .mix
                .choose_weighted(&mut rng, |it| it.1)
                .expect("reads have a weight")
                .0;
            let (name, request) = self.shared.lock().draw(action, client, &mut rng);
            let patience = match request {
                Request::LongPoll(_) => SHORT_PATIENCE,
                // The client's next requests then race with the creation.
                Request::Put(..) if rng.random_ratio(1, 10) => {
                    Duration::from_millis(rng.random_range(1..100))
                }
                Request::Put(_, Some(_)) => 3 * PATIENCE,
                _ if request.is_read() && rng.random() => SHORT_PATIENCE,
                _ => PATIENCE,
            };
            let produced = match &request {
                Request::Post(post) if post.producer.is_some() => Some(post.clone()),
                _ => None,
            };
            // A retry may race with its original.
            let copies = 1 + usize::from(produced.is_some() && rng.random_ratio(1, 6));
            let nodes: [usize; 3] = std::array::from_fn(|_| rng.random_range(0..self.setting.ways.len()));
            let sending = join_all(nodes[..copies].iter().map(async |&node| {
                let answer = self.send(node, name, &request, patience).await;
                if matches!(answer, Answer::Duplicate(..)) {
                    self.send(node, name, &Request::Head, SHORT_PATIENCE).await;
                }
                answer
            }));
            let (mut answers, ()) = tokio::join!(sending, self.race(nodes[2], name, &request, &mut rng));
            if produced.is_some() {
                self.shared.lock().produced[name][client] = produced.zip(answers.pop());
            }
            self.setting.rest(&mut rng).await;
        }
    }

    /// Looks for a half-done append, trims what a fork is copying, or takes a name that is being freed.
    async fn race(&self, node: usize, name: usize, request: &Request, rng: &mut SmallRng) {
        let (name, rival, times, pause_ms) = match request {
            Request::Post(Post { body, .. }) if body.closes || body.messages.len() > 1_000 => {
                (name, Request::Head, 3, 10)
            }
            Request::Put(_, Some(at)) if rng.random() => (SOURCE, Request::S2Trim(*at), 1, 200),
            Request::Delete if name == SOURCE && rng.random() => {
                (name, Request::Put(Body::default(), None), 2, 100)
            }
            _ => return,
        };
        for _ in 0..times {
            sleep(Duration::from_millis(rng.random_range(0..pause_ms))).await;
            self.send(node, name, &rival, PATIENCE).await;
        }
    }

    /// A renewal and an expiry must not both win.
    async fn use_at_deadline(&mut self, rng: &mut SmallRng) {
        self.target.ttl = Some(Duration::from_secs(1));
        // The server's deadline is a second later than the TTL requires, and then it waits for every node's heartbeat.
        let at = rng.random_range(2_000..2_900);
        let requests = [
            (0..1, Request::Put(Body::default(), None)),
            (at - 40..at + 10, Request::Get(None)),
            (at - 20..at + 20, Request::Head),
            (at - 10..at + 30, Request::Head),
            (at..at + 50, Request::Head),
            (at + 200..at + 300, Request::Head),
        ];
        join_all(requests.map(|(after_ms, request)| self.send_later(after_ms, SOURCE, request, rng))).await;
    }

    /// The copy takes two pages, and under faults longer than a trim spares its readers.
    async fn trim_during_fork(&mut self, rng: &mut SmallRng) {
        self.target.ttl = None;
        let body = Body {
            messages: 10..1_020,
            closes: false,
        };
        let end = body.messages.len();
        self.send_later(0..1, SOURCE, Request::Put(body, None), rng).await;
        let fork = self.send_later(0..1, FORK, Request::Put(Body::default(), Some(end)), rng);
        tokio::join!(
            fork,
            self.send_later(500..2_500, SOURCE, Request::S2Trim(end), rng)
        );
    }

    fn send_later<'s>(
        &'s self,
        after_ms: Range<u64>,
        name: usize,
        request: Request,
        rng: &mut SmallRng,
    ) -> impl Future<Output = Answer> + use<'s, 'a> {
        let (ms, node) = (
            rng.random_range(after_ms),
            rng.random_range(0..self.setting.ways.len()),
        );
        async move {
            sleep(Duration::from_millis(ms)).await;
            self.send(node, name, &request, 3 * PATIENCE).await
        }
    }

    async fn send(&self, node: usize, name: usize, request: &Request, patience: Duration) -> Answer {
        let began = self.shared.lock().tick(self.start);
        let answer = self
            .target
            .send(&self.setting.ways[node], name, request, patience)
            .await;
        let mut shared = self.shared.lock();
        match answer {
            Answer::Created(end) | Answer::Stored(end) => {
                self.setting.pulse.beat();
                shared.ends[name] = Some(end.at);
            }
            Answer::Exists(end) | Answer::Messages(end, _) => shared.ends[name] = Some(end.at),
            Answer::Deleted | Answer::Missing => shared.ends[name] = None,
            _ => {}
        }
        let ended = shared.tick(self.start);
        shared.history.push(Operation {
            name,
            node,
            request: request.clone(),
            answer: answer.clone(),
            began,
            ended,
        });
        answer
    }

    /// Repeats each producer's last request, and reads through every node. `false` if one does not answer.
    async fn read_last(&self) -> bool {
        let (nodes, deadline) = (self.setting.ways.len(), Instant::now() + LAST_READ_WITHIN);
        for name in [SOURCE, FORK] {
            let produced = self.shared.lock().produced[name].clone();
            for (client, (post, _)) in produced.into_iter().flatten().enumerate() {
                self.send(client % nodes, name, &Request::Post(post), PATIENCE)
                    .await;
            }
            for node in 0..nodes {
                while self.send(node, name, &Request::Get(None), PATIENCE).await == Answer::Failed {
                    if Instant::now() >= deadline {
                        return false;
                    }
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
        true
    }

    /// The track names no stream, so that it is not read again.
    fn judge(self, is_readable: bool) -> Track {
        let history = self.shared.into_inner().history;
        let mut track = Track::new(self.target.names[SOURCE].replace("-source", ""));
        track.deleted = true;
        let is_timed = u32::from(self.setting.clocks_agree);
        let ttl = self
            .target
            .ttl
            .map(|ttl| is_timed * ttl.saturating_sub(CLOCK_TOLERANCE));
        if let Err(wrong) = check(&history, ttl) {
            track.findings.add(format!("{wrong}; TTL {:?}", self.target.ttl));
        }
        if !is_readable {
            track.findings.add(format!(
                "a node did not serve the last read within {LAST_READ_WITHIN:?}"
            ));
        }
        track.requests = history.iter().map(|it| (outcome(it), it.to_string())).collect();
        track
    }
}

impl Shared {
    fn tick(&mut self, start: Instant) -> Duration {
        self.time = start.elapsed().max(self.time + Duration::from_nanos(1));
        self.time
    }

    fn is_full(&self) -> bool {
        let unknown = self.history.iter().filter(|it| it.answer == Answer::Unknown);
        self.history.len() >= REQUESTS_MAX || unknown.count() >= UNKNOWN_MAX
    }

    /// A name, and a request for it.
    fn draw(&mut self, action: Action, client: usize, rng: &mut SmallRng) -> (usize, Request) {
        let name = match action {
            Action::Put | Action::Fork => SOURCE,
            _ if rng.random_ratio(1, if self.ends[FORK].is_some() { 3 } else { 20 }) => FORK,
            _ => SOURCE,
        };
        let end = self.ends[name].unwrap_or(0);
        let near_end = end.saturating_sub(rng.random_range(0..8));
        let action = match action {
            _ if name == SOURCE && self.ends[SOURCE].is_none() && rng.random() => Action::Put,
            Action::PostLarge if self.messages > 2_000 => Action::Post,
            action => action,
        };
        let (count, closes) = match action {
            // A frame holds a thousand records.
            Action::PostLarge => (rng.random_range(1_001..1_050), false),
            Action::Put | Action::Fork => (rng.random_range(0..4), rng.random_ratio(1, 12)),
            Action::Close => (rng.random_range(0..3), true),
            _ => (rng.random_range(1..4), false),
        };
        // The checker uses lower numbers for itself.
        let first = 10 + self.messages;
        self.messages += count;
        let body = Body {
            messages: first..first + count,
            closes,
        };
        let stream_seq = rng
            .random_ratio(1, 3)
            .then(|| rng.random_range(first / 2..=first));
        let request = match (action, rng.random_range(0..9)) {
            (Action::Put, _) => Request::Put(body, None),
            (Action::Fork, 0..6) if self.ends[FORK].is_some() => return (FORK, Request::Delete),
            (Action::Fork, _) => return (FORK, Request::Put(body, Some(near_end))),
            (Action::Delete, _) => Request::Delete,
            (Action::S2Append, _) | (Action::Close, 0..3) => Request::S2Append(body),
            (Action::Produce, _) | (Action::Close | Action::PostLarge, 3..7) if count > 0 => {
                let last = self.produced[name][client].as_ref();
                Request::Post(match last {
                    Some((post, Answer::Unknown | Answer::Failed)) => post.clone(),
                    Some((post, _)) if rng.random_ratio(1, 8) => post.clone(),
                    _ => Post {
                        body,
                        producer: Some(next_producer(client, last, rng)),
                        stream_seq,
                    },
                })
            }
            (Action::Produce | Action::Post | Action::PostLarge | Action::Close, _) => Request::Post(Post {
                body,
                producer: None,
                stream_seq,
            }),
            (Action::S2Trim, 0..4) => Request::S2Trim(end + 1),
            (Action::S2Trim, _) => Request::S2Trim(near_end),
            (Action::Read, 0) => Request::Get(None),
            (Action::Read, 1..4) => Request::Get(Some(near_end)),
            (Action::Read, 4..6) => Request::Head,
            (Action::Read, 6) => Request::LongPoll(end),
            (Action::Read, _) => Request::S2Read(near_end),
        };
        (name, request)
    }
}

/// Two of the clients share an ID, and fence each other off.
fn next_producer(client: usize, last: Option<&(Post, Answer)>, rng: &mut SmallRng) -> Producer {
    let Producer { epoch, seq, .. } = last.and_then(|it| it.0.producer).unwrap_or_default();
    let (epoch, seq) = match last.map(|it| &it.1) {
        _ if rng.random_ratio(1, 20) => (epoch + 1, 0),
        Some(Answer::Stored(_)) => (epoch, seq + 1),
        Some(Answer::Duplicate(_, highest)) => (epoch, highest + 1),
        Some(Answer::StaleEpoch(current)) => (current + 1, 0),
        Some(Answer::Gap(expected)) => (epoch, *expected),
        Some(Answer::EpochNotAtZero) => (epoch, 0),
        _ => (epoch, seq),
    };
    Producer {
        id: client / 2,
        epoch,
        seq,
    }
}

fn outcome(operation: &Operation) -> &'static str {
    match operation.answer {
        Answer::Created(_) if operation.name == FORK => "forked",
        Answer::Created(_) => "created",
        Answer::Stored(end) if end.is_closed => "closed",
        Answer::Stored(_) | Answer::S2Stored(_) => "appended",
        Answer::Duplicate(..) => "duplicate",
        Answer::Deleted => "deleted",
        Answer::Exists(_) => "tail",
        Answer::Messages(..) | Answer::S2Records(..) => "read",
        Answer::Unknown => "unknown",
        Answer::Failed => "failed",
        _ => "refused",
    }
}
