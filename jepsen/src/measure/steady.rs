//! A writer and a follower as any program has them: they know every node, retry as the library does by itself, and keep at
//! it. What they are told, and how long they wait for it, is what people notice of what is done to a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use millrace_client::{
    AppendAck, AppendSession, AppendSessionOptions, Batch, Client, Error, ReadOptions, Stream, StreamConfig,
};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::live::BASIN;
use crate::live::cluster::Cluster;
use crate::workload::Pulse;

/// From one append to the next.
const EVERY: Duration = Duration::from_millis(5);
/// From the last append until the follower has it.
const ARRIVES_WITHIN: Duration = Duration::from_secs(60);
/// After an error, before a client begins anew.
const AFTER_ERROR: Duration = Duration::from_millis(50);

/// How a writer appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum By {
    /// One call after the other.
    Calls,
    /// In a session, without waiting for acknowledgements.
    Session,
}

/// What a client noticed since it was last asked.
#[derive(Debug, Clone, Serialize)]
pub struct Noticed {
    /// Who.
    pub client: &'static str,
    /// The longest time without an acknowledgement, or a delivery.
    pub pause_ms: u64,
    /// What its library did not spare it, and how often.
    pub errors: BTreeMap<String, u64>,
}

/// One client's notes.
#[derive(Debug, Clone, Default)]
struct Notes {
    pulse: Pulse,
    errors: Arc<Mutex<BTreeMap<String, u64>>>,
}

/// A writer, and a follower of its stream.
#[derive(Debug)]
pub struct Pair {
    by: By,
    writer: Notes,
    follower: Notes,
    over: watch::Sender<bool>,
    writing: JoinHandle<Vec<Acked>>,
    following: JoinHandle<()>,
    followed: Followed,
}

/// Writers number their records, and write the number into them.
#[derive(Debug, Clone, Copy)]
struct Acked {
    number: u64,
    seq_num: u64,
}

/// The bodies of all records from the first one on.
type Followed = Arc<Mutex<Vec<Bytes>>>;

impl Notes {
    fn failed(&self, error: impl ToString) {
        *self.errors.lock().entry(error.to_string()).or_default() += 1;
    }

    fn take(&self, client: &'static str) -> Noticed {
        Noticed {
            client,
            pause_ms: u64::try_from(self.pulse.longest_silence().as_millis()).unwrap_or(u64::MAX),
            errors: std::mem::take(&mut *self.errors.lock()),
        }
    }
}

impl Pair {
    /// Begins; when this returns, both are served.
    pub async fn begin(cluster: &Cluster, by: By) -> anyhow::Result<Self> {
        let nodes = (0..cluster.len()).map(|node| format!("http://{}", cluster.http(node)));
        let client = Client::builder().endpoints(nodes).build()?;
        let stream = client.basin(BASIN)?.stream(format!("steady/{by:?}"))?;
        stream.ensure(StreamConfig::default()).await?;
        let (writer, follower, followed) = (Notes::default(), Notes::default(), Followed::default());
        let (over, until) = watch::channel(false);
        let pair = Self {
            by,
            writing: tokio::spawn(write(stream.clone(), by, writer.clone(), until)),
            following: tokio::spawn(follow(stream, follower.clone(), followed.clone())),
            writer,
            follower,
            over,
            followed,
        };
        let deadline = Instant::now() + ARRIVES_WITHIN;
        while pair.followed.lock().is_empty() {
            ensure!(
                Instant::now() < deadline,
                "nothing is appended: {:?}",
                pair.notice()
            );
            sleep(EVERY).await;
        }
        pair.notice();
        Ok(pair)
    }

    /// What both noticed since the last call of this.
    pub fn notice(&self) -> [Noticed; 2] {
        let names = match self.by {
            By::Calls => ["appends", "their follower"],
            By::Session => ["session", "its follower"],
        };
        [self.writer.take(names[0]), self.follower.take(names[1])]
    }

    /// Ends both; whatever the follower should have got by now and did not, or got twice.
    pub async fn end(self) -> anyhow::Result<Vec<String>> {
        self.over.send_replace(true);
        let acked = self.writing.await?;
        let end = acked.last().map_or(0, |last| last.seq_num + 1);
        let deadline = Instant::now() + ARRIVES_WITHIN;
        while (self.followed.lock().len() as u64) < end && Instant::now() < deadline {
            sleep(EVERY).await;
        }
        self.following.abort();
        let followed = self.followed.lock();
        Ok(losses(&acked, &followed))
    }
}

/// Appends a number every few milliseconds until it is over, and returns what was acknowledged, in order.
async fn write(stream: Stream, by: By, notes: Notes, over: watch::Receiver<bool>) -> Vec<Acked> {
    let mut session = None;
    let mut open = Answers::new();
    let mut acked = Vec::new();
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0.. {
        loop {
            // A call waits for the one before, a session does not.
            let waits = by == By::Calls && !open.is_empty();
            tokio::select! {
                biased;
                () = answered(&mut open, &notes, &mut acked, &mut session), if !open.is_empty() => {}
                _ = ticks.tick(), if !waits => break,
            }
        }
        if *over.borrow() {
            break;
        }
        match send(&stream, by, &mut session, number) {
            Ok(answer) => open.push_back(answer.map(move |answer| (number, answer)).boxed()),
            Err(error) => notes.failed(error),
        }
    }
    while !open.is_empty() {
        answered(&mut open, &notes, &mut acked, &mut session).await;
    }
    acked
}

type Answers = FuturesOrdered<BoxFuture<'static, (u64, Result<AppendAck, Error>)>>;

/// Takes the next answer. Cancel safe.
async fn answered(
    open: &mut Answers,
    notes: &Notes,
    acked: &mut Vec<Acked>,
    session: &mut Option<Arc<AppendSession>>,
) {
    match open.next().await {
        None => {}
        Some((number, Ok(ack))) => {
            notes.pulse.beat();
            let seq_num = ack.start.seq_num;
            acked.push(Acked { number, seq_num });
        }
        Some((_, Err(error))) => {
            notes.failed(error);
            // A session ends with its first error.
            *session = None;
            sleep(AFTER_ERROR).await;
        }
    }
}

fn send(
    stream: &Stream,
    by: By,
    session: &mut Option<Arc<AppendSession>>,
    number: u64,
) -> Result<BoxFuture<'static, Result<AppendAck, Error>>, Error> {
    let batch = Batch::new([number.to_string()])?;
    if by == By::Calls {
        let stream = stream.clone();
        return Ok(async move { stream.append(batch).await }.boxed());
    }
    let open = match session.take() {
        Some(open) => open,
        None => Arc::new(stream.append_session(AppendSessionOptions::default())?),
    };
    *session = Some(open.clone());
    Ok(async move { open.submit(batch).await?.await }.boxed())
}

/// Follows the stream from its first record until it is aborted.
async fn follow(stream: Stream, notes: Notes, followed: Followed) {
    loop {
        let from = followed.lock().len() as u64;
        let mut session = stream.read_session(ReadOptions::from_seq_num(from).clamp());
        while let Some(batch) = session.next().await {
            match batch {
                Err(error) => notes.failed(error),
                Ok(batch) if batch.is_empty() => {}
                Ok(batch) => {
                    let mut followed = followed.lock();
                    for record in batch {
                        let next = followed.len() as u64;
                        if record.seq_num != next {
                            notes.failed(format!("record {} came instead of {next}", record.seq_num));
                            return;
                        }
                        followed.push(record.body);
                    }
                    notes.pulse.beat();
                }
            }
        }
        sleep(AFTER_ERROR).await;
    }
}

fn losses(acked: &[Acked], followed: &[Bytes]) -> Vec<String> {
    let mut found = Vec::new();
    let is_there = |acked: &Acked| {
        let body = usize::try_from(acked.seq_num)
            .ok()
            .and_then(|at| followed.get(at));
        body.is_some_and(|body| body[..] == *acked.number.to_string().as_bytes())
    };
    let mut lost = acked.iter().filter(|acked| !is_there(acked));
    if let Some(first) = lost.next() {
        let count = 1 + lost.count();
        found.push(format!(
            "{count} acknowledged records are not where they were acknowledged, first {first:?}"
        ));
    }
    let mut bodies: Vec<&Bytes> = followed.iter().collect();
    bodies.sort_unstable();
    let mut twice = bodies.windows(2).filter(|pair| pair[0] == pair[1]);
    if let Some(first) = twice.next() {
        let count = 1 + twice.count();
        found.push(format!("{count} records are there twice, first {:?}", first[0]));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_lost_moved_or_doubled_is_found_and_what_was_never_acknowledged_is_not() {
        let acked = [(0, 0), (1, 1), (3, 2)].map(|(number, seq_num)| Acked { number, seq_num });
        let found = |bodies: &[&'static str]| {
            let followed: Vec<Bytes> = bodies
                .iter()
                .map(|body| Bytes::from_static(body.as_bytes()))
                .collect();
            losses(&acked, &followed)
        };
        assert_eq!(found(&["0", "1", "3"]), Vec::<String>::new());
        assert_eq!(found(&["0", "1", "3", "2"]), Vec::<String>::new());
        assert!(found(&["0", "1"])[0].contains("1 acknowledged"), "lost");
        assert!(found(&["0", "3", "1"])[0].contains("2 acknowledged"), "moved");
        assert!(found(&["0", "1", "3", "1"])[0].contains("twice"), "doubled");
    }
}
