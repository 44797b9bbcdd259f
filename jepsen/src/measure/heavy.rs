//! A session that appends large batches at a fixed rate, with `match_seq_num`. Each body follows from its stream and its
//! sequence number, so the whole stream can be checked without keeping it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::StreamExt;
use millrace_client::{AppendSessionOptions, Batch, ReadOptions, Stream, Ticket};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval, sleep};

use crate::history::record_hash;

const RECORD_BYTES: usize = 8 << 10;
const BATCH_RECORDS: u64 = 16;
const BATCH_MIB: f64 = RECORD_BYTES as f64 * BATCH_RECORDS as f64 / (1 << 20) as f64;
/// Bodies are windows of a block of random bytes, and repeat after so many records.
const BODIES: usize = 1_000_003;

/// One stream and its writer.
pub struct Heavy {
    shared: Arc<Shared>,
    writing: Option<JoinHandle<anyhow::Result<()>>>,
}

struct Shared {
    stream: Stream,
    block: Bytes,
    /// Batches, including the one that created the stream.
    submitted: AtomicUsize,
    /// When each batch was acknowledged.
    acks: Mutex<Vec<Instant>>,
    over: AtomicBool,
}

impl Heavy {
    /// Appends the first batch, which gives the stream a channel.
    pub async fn create(stream: Stream) -> anyhow::Result<Self> {
        let mut block = vec![0; BODIES + RECORD_BYTES];
        SmallRng::seed_from_u64(record_hash(stream.name().as_bytes())).fill_bytes(&mut block);
        let shared = Arc::new(Shared {
            stream,
            block: block.into(),
            submitted: AtomicUsize::new(0),
            acks: Mutex::default(),
            over: AtomicBool::new(false),
        });
        shared.stream.append(shared.next_batch()?).await?;
        shared.acks.lock().push(Instant::now());
        Ok(Self {
            shared,
            writing: None,
        })
    }

    /// Writes so many MiB per second from now on.
    pub fn start(&mut self, rate: f64) {
        let every = Duration::from_secs_f64(BATCH_MIB / rate);
        self.writing = Some(tokio::spawn(write(self.shared.clone(), every)));
    }

    /// Submits no further batch.
    pub fn stop(&self) {
        self.shared.over.store(true, Ordering::Relaxed);
    }

    /// Waits for the acknowledgement of a batch that is submitted after this call, and returns whether it came.
    pub async fn acknowledges_next(&self, within: Duration) -> bool {
        let (before, deadline) = (
            self.shared.submitted.load(Ordering::Relaxed),
            Instant::now() + within,
        );
        while self.shared.acknowledged() <= before {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(Duration::from_millis(2)).await;
        }
        true
    }

    /// The longest wait for an acknowledgement that reaches into this time.
    pub fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        longest_gap(&self.shared.acks.lock(), from, to)
    }

    /// The MiB per second that were acknowledged.
    pub fn rate_since(&self, from: Instant) -> f64 {
        let batches = self.shared.acks.lock().iter().filter(|at| **at >= from).count();
        batches as f64 * BATCH_MIB / from.elapsed().as_secs_f64()
    }

    /// After [`Heavy::stop`]: waits for the writer, and compares the whole stream with what was acknowledged.
    pub async fn verify(self) -> anyhow::Result<()> {
        let verified = async {
            self.writing.context("nothing was written")?.await??;
            self.shared.read_back().await
        };
        let name = self.shared.stream.name();
        verified.await.with_context(|| format!("stream {name}"))
    }
}

impl Shared {
    fn body(&self, seq_num: u64) -> Bytes {
        let at = seq_num as usize % BODIES;
        self.block.slice(at..at + RECORD_BYTES)
    }

    fn next_batch(&self) -> anyhow::Result<Batch> {
        let first = self.submitted.fetch_add(1, Ordering::Relaxed) as u64 * BATCH_RECORDS;
        let bodies = (first..first + BATCH_RECORDS).map(|seq_num| self.body(seq_num));
        Ok(Batch::new(bodies)?.match_seq_num(first))
    }

    fn acknowledged(&self) -> usize {
        self.acks.lock().len()
    }

    async fn read_back(&self) -> anyhow::Result<()> {
        let records = self.acknowledged() as u64 * BATCH_RECORDS;
        let tail = self.stream.check_tail().await?.seq_num;
        ensure!(
            tail == records,
            "the tail is {tail} after {records} acknowledged records"
        );
        let mut session = self
            .stream
            .read_session(ReadOptions::from_seq_num(0).count(records as usize));
        let mut next = 0;
        while let Some(batch) = session.next().await {
            for record in batch? {
                let found = record.seq_num;
                ensure!(found == next, "record {found} came instead of {next}");
                ensure!(record.body == self.body(next), "record {next} has the wrong body");
                next += 1;
            }
        }
        ensure!(next == records, "{next} of {records} records were read");
        Ok(())
    }
}

/// Batches that are late are submitted as soon as the session has room.
async fn write(shared: Arc<Shared>, every: Duration) -> anyhow::Result<()> {
    let session = shared.stream.append_session(AppendSessionOptions::default())?;
    let (submitted, mut tickets) = mpsc::unbounded_channel::<Ticket>();
    let answers = async {
        while let Some(ticket) = tickets.recv().await {
            ticket.await?;
            shared.acks.lock().push(Instant::now());
        }
        Ok::<_, anyhow::Error>(())
    };
    let sends = async {
        let mut due = interval(every);
        while !shared.over.load(Ordering::Relaxed) {
            due.tick().await;
            // It fails only after an answer has, which ends both.
            let _ = submitted.send(session.submit(shared.next_batch()?).await?);
        }
        drop(submitted);
        Ok::<_, anyhow::Error>(())
    };
    tokio::try_join!(answers, sends)?;
    Ok(session.close().await?)
}

/// A gap that began before `from` counts whole; one that is still open at `to` counts until then.
fn longest_gap(acks: &[Instant], from: Instant, to: Instant) -> Duration {
    let first = acks.partition_point(|at| *at <= from).saturating_sub(1);
    let times = &acks[first..acks.partition_point(|at| *at <= to)];
    let ends = times.iter().skip(1).chain([&to]);
    let gaps = times.iter().zip(ends).map(|(began, ended)| *ended - *began);
    gaps.max().unwrap_or(to - from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_is_of_those_that_reach_into_the_window() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let acks = [0, 100, 110, 150, 160, 400].map(at);
        let gap = |from, to| longest_gap(&acks, at(from), at(to)).as_millis();
        assert_eq!(gap(105, 165), 40);
        assert_eq!(gap(90, 165), 100, "open at the start");
        assert_eq!(gap(105, 230), 70, "open at the end");
        assert_eq!(gap(200, 300), 140, "no acknowledgement within");
    }
}
