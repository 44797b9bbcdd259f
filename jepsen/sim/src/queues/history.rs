//! What the workers of one queue have seen and sent, and the rules that it must follow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use millrace_client::{Job, SequencedRecord};

use super::alarms::Alarms;

/// A stream's name, and a tag of its jobs. A recovery gives its later records another.
pub type Key = (String, String);

#[derive(Default)]
pub struct History {
    streams: BTreeMap<Key, Stream>,
    /// Bodies are unique.
    bodies: BTreeMap<Vec<u8>, Key>,
    /// The body for each idempotency key.
    keys: BTreeMap<(Key, u64), Vec<u8>>,
    pub alarms: Alarms,
}

#[derive(Default)]
struct Stream {
    deliveries: Vec<Delivery>,
    /// When each record's acknowledgement was first sent.
    sent: BTreeMap<u64, Duration>,
    /// The positions of successful acknowledgements, and when they returned.
    committed: Vec<(u64, Duration)>,
    /// The ends of the removed records that jobs have reported, and when their acknowledgements were sent.
    skipped: Vec<(u64, Duration)>,
}

struct Delivery {
    lease: String,
    first: Option<u64>,
    asked: Duration,
    received: Duration,
}

pub fn key(job: &Job) -> Key {
    (job.stream.clone(), job.tag.clone())
}

impl History {
    /// Fails if a record has had another idempotency key, or its key another record. No restore or recovery excuses that.
    pub fn check_keys(&self, job: &Job) -> anyhow::Result<()> {
        let key = key(job);
        for record in &job.records {
            let owner = self.bodies.get(&record.body[..]).unwrap_or(&key);
            ensure!(
                *owner == key,
                "a record is delivered for both {owner:?} and {key:?}"
            );
            let known = self.keys.get(&(key.clone(), record.seq_num));
            ensure!(
                known.is_none_or(|body| body[..] == record.body[..]),
                "two records are delivered as number {} of {key:?}",
                record.seq_num
            );
        }
        Ok(())
    }

    /// Fails if the job repeats a committed record, retries several records at once, or lacks an alarm.
    pub fn delivered(&mut self, job: &Job, asked: Duration, received: Duration) -> anyhow::Result<()> {
        let (key, first) = (key(job), job.records.first().map(|it| it.seq_num));
        for record in &job.records {
            self.bodies.insert(record.body.to_vec(), key.clone());
            self.keys
                .insert((key.clone(), record.seq_num), record.body.to_vec());
        }
        let stream = self.streams.entry(key.clone()).or_default();
        stream.deliveries.push(Delivery {
            lease: job.lease.clone(),
            first,
            asked,
            received,
        });
        for (next, _) in stream.committed.iter().filter(|(_, at)| *at < asked) {
            ensure!(
                first.is_none_or(|first| first >= *next),
                "{key:?} is delivered from {first:?} after position {next} was committed"
            );
        }
        ensure!(
            job.attempt == 1 || job.records.len() <= 1,
            "attempt {} for {key:?} has {} records",
            job.attempt,
            job.records.len()
        );
        self.alarms.delivered(job, asked, received)
    }

    pub fn acking(&mut self, job: &Job, next: u64, now: Duration) {
        self.alarms.acking(job, now);
        let Stream { sent, skipped, .. } = self.streams.entry(key(job)).or_default();
        if job.skipped > 0 {
            skipped.push((job.records.first().map_or(next, |it| it.seq_num), now));
        }
        for record in job.records.iter().filter(|it| it.seq_num < next) {
            sent.entry(record.seq_num).or_insert(now);
        }
    }

    /// Fails if a later lease was known when the acknowledgement was `sent`.
    pub fn acked(&mut self, job: &Job, next: u64, sent: Duration, now: Duration) -> anyhow::Result<()> {
        let stream = self.streams.entry(key(job)).or_default();
        stream.committed.push((next, now));
        let own = stream.deliveries.iter().find(|it| it.lease == job.lease);
        let is_later = |it: &Delivery| own.is_some_and(|own| own.received < it.asked) && it.received < sent;
        ensure!(
            !stream.deliveries.iter().any(is_later),
            "a replaced lease of {:?} has committed position {next}",
            key(job)
        );
        Ok(())
    }

    /// When the record's acknowledgement was first sent.
    pub fn sent(&self, record: &SequencedRecord) -> Option<Duration> {
        let stream = self.streams.get(self.bodies.get(&record.body[..])?)?;
        stream.sent.get(&record.seq_num).copied()
    }

    /// Whether a worker had acknowledged by then that the record was removed.
    pub fn was_skipped(&self, key: &Key, seq_num: u64, by: Duration) -> bool {
        let mut skipped = self.streams.get(key).into_iter().flat_map(|it| &it.skipped);
        skipped.any(|(end, sent)| seq_num < *end && *sent <= by)
    }

    /// Whether a job has reported removed records.
    pub fn has_skipped(&self) -> bool {
        self.streams.values().any(|it| !it.skipped.is_empty())
    }

    /// Fails if a delivery began behind one of a stream's records before its acknowledgement was sent.
    pub fn check_order(&self, records: &[SequencedRecord]) -> anyhow::Result<()> {
        let keys: BTreeSet<_> = records
            .iter()
            .filter_map(|it| self.bodies.get(&it.body[..]))
            .collect();
        for key in keys {
            for delivery in &self.streams[key].deliveries {
                for record in records.iter().filter(|it| Some(it.seq_num) < delivery.first) {
                    ensure!(
                        self.sent(record).is_some_and(|sent| sent <= delivery.received),
                        "a delivery of {key:?} from {:?} has skipped record {}",
                        delivery.first,
                        record.seq_num
                    );
                }
            }
        }
        Ok(())
    }
}
