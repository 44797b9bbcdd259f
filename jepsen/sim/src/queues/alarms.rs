//! The rule for alarms: once one is stored, its stream has it or an earlier one, until a worker acknowledges a job for
//! which that was due.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use millrace_client::Job;

use super::history::{Key, key};

#[derive(Default)]
pub struct Alarms {
    stored: BTreeMap<Key, Vec<Stored>>,
    /// When acknowledgements were sent that may have consumed an alarm.
    consuming: BTreeMap<Key, Vec<Duration>>,
}

struct Stored {
    /// `u64::MAX` if only its existence is known, because the server postpones an alarm that is too near.
    at_most: u64,
    /// It existed at some moment between these two.
    from: Duration,
    by: Duration,
}

impl Alarms {
    pub fn delivered(&mut self, job: &Job, asked: Duration, received: Duration) -> anyhow::Result<()> {
        let checked = self.check(&key(job), job.alarm_at, asked);
        if let Some(at_most) = job.alarm_at {
            self.add(job, at_most, asked, received);
        }
        checked
    }

    pub fn acking(&mut self, job: &Job, now: Duration) {
        if job.alarm_at.is_some() && job.alarm_at <= job.now {
            self.consuming.entry(key(job)).or_default().push(now);
        }
    }

    /// An acknowledgement with an alarm has succeeded. It has not consumed its own.
    pub fn set(&mut self, job: &Job, sent: Duration, now: Duration) {
        self.add(job, u64::MAX, sent + Duration::from_nanos(1), now);
    }

    fn add(&mut self, job: &Job, at_most: u64, from: Duration, by: Duration) {
        self.stored
            .entry(key(job))
            .or_default()
            .push(Stored { at_most, from, by });
    }

    /// `found` is the stream's alarm at some moment after `asked`.
    pub fn check(&self, key: &Key, found: Option<u64>, asked: Duration) -> anyhow::Result<()> {
        let consumed_at = self.consuming.get(key).and_then(|it| it.last());
        for stored in self.stored.get(key).into_iter().flatten() {
            let must_remain = stored.by < asked && consumed_at.is_none_or(|at| *at < stored.from);
            ensure!(
                !must_remain || found.is_some_and(|ms| ms <= stored.at_most),
                "{key:?} has the alarm {found:?}, although no worker has consumed the one that it had at {:?}",
                stored.by
            );
        }
        Ok(())
    }
}
