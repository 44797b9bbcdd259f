//! What the workers of one queue have seen and sent, and the rules that it must follow.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use millrace_client::{Job, SequencedRecord};

/// A stream's name and tag.
pub type Key = (String, String);

#[derive(Default)]
pub struct History {
    streams: BTreeMap<Key, Stream>,
    /// Bodies are unique.
    bodies: BTreeMap<Vec<u8>, Key>,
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

fn key(job: &Job) -> Key {
    (job.stream.clone(), job.tag.clone())
}

impl History {
    /// Fails if the job repeats a committed record, or has one of another stream.
    pub fn delivered(&mut self, job: &Job, asked: Duration, received: Duration) -> anyhow::Result<()> {
        let (key, first) = (key(job), job.records.first().map(|it| it.seq_num));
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
        for record in &job.records {
            let owner = self
                .bodies
                .entry(record.body.to_vec())
                .or_insert_with(|| key.clone());
            ensure!(
                *owner == key,
                "a record is delivered for both {owner:?} and {key:?}"
            );
        }
        Ok(())
    }

    pub fn acking(&mut self, job: &Job, next: u64, now: Duration) {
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
    pub fn sent(&self, key: &Key, seq_num: u64) -> Option<Duration> {
        self.streams.get(key)?.sent.get(&seq_num).copied()
    }

    /// Whether a worker had acknowledged by then that the record was removed.
    pub fn was_skipped(&self, key: &Key, seq_num: u64, by: Duration) -> bool {
        let mut skipped = self.streams.get(key).into_iter().flat_map(|it| &it.skipped);
        skipped.any(|(end, sent)| seq_num < *end && *sent <= by)
    }

    /// Fails if a delivery began behind one of these records before its acknowledgement was sent.
    pub fn check_order(&self, key: &Key, records: &[SequencedRecord]) -> anyhow::Result<()> {
        for delivery in self.streams.get(key).into_iter().flat_map(|it| &it.deliveries) {
            for record in records.iter().filter(|it| Some(it.seq_num) < delivery.first) {
                ensure!(
                    self.sent(key, record.seq_num)
                        .is_some_and(|sent| sent <= delivery.received),
                    "a delivery of {key:?} from {:?} has skipped record {}",
                    delivery.first,
                    record.seq_num
                );
            }
        }
        Ok(())
    }
}
