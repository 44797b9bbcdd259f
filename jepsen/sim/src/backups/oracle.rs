//! What a restored backup must hold. It is judged only by what clients asked and were told, and when: nothing here knows
//! the metadata or the format of a backup.
//!
//! - Every record that was acknowledged or shown before the backup began is there, unless it was trimmed, expired or
//!   deleted before the backup ended.
//! - Every record that is there is the one that clients know at that place, or one whose outcome they never learned.
//! - A stream ends between two batches, and begins where its last trim command says.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use millrace_jepsen::check::operations::{Kind, operations};
use millrace_jepsen::model::Tokens;
use millrace_jepsen::workload::Track;
use tokio::time::Instant;

/// How records leave streams, other than by trims.
#[derive(Debug, Clone, Copy)]
pub enum Expiry {
    Never,
    /// No record expires until so long after its append was sent.
    After(Duration),
}

/// A stream as a restored node serves it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restored {
    /// The hashes of the records just before `tail`.
    pub records: Vec<u64>,
    pub tail: u64,
    /// The highest trim command among the records.
    pub trim: u64,
}

/// All streams of a run.
pub struct Oracle {
    /// By name: its streams, in the order in which they had it.
    names: BTreeMap<String, Vec<Life>>,
    expiry: Expiry,
}

/// What clients know of one stream.
#[derive(Default)]
struct Life {
    /// By sequence number: the hashes of the records that were acknowledged or read.
    records: BTreeMap<u64, u64>,
    /// The hashes of records whose outcome is unknown.
    unknown: BTreeSet<u64>,
    /// Acknowledged batches, and when each was sent.
    batches: Vec<(Range<u64>, Duration)>,
    /// When a client was told a tail, and that tail.
    told: Vec<(Duration, u64)>,
    /// The stream existed until then at least.
    exists_until: Duration,
}

impl Oracle {
    /// `time` converts the clients' clock to the time of the run.
    ///
    /// # Errors
    /// If a history is malformed.
    pub fn new<'a>(
        tracks: impl IntoIterator<Item = &'a Track>,
        expiry: Expiry,
        time: impl Fn(Instant) -> Duration,
    ) -> anyhow::Result<Self> {
        let mut names = BTreeMap::<_, Vec<_>>::new();
        for track in tracks {
            let life = Life::of(track, &time)?;
            names.entry(track.stream.clone()).or_default().push(life);
        }
        Ok(Self { names, expiry })
    }

    pub fn names(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    /// Whether a client was told of any stream before `time`.
    pub fn has_begun(&self, time: Duration) -> bool {
        let mut lives = self.names.values().flatten();
        lives.any(|life| life.tail_before(time).is_some())
    }

    /// Judges what a backup that was taken `during` this time has under a name.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn judge(
        &self,
        name: &str,
        found: Option<&Restored>,
        during: &Range<Duration>,
    ) -> anyhow::Result<()> {
        let lives = self.names.get(name).map_or(&[][..], Vec::as_slice);
        // Earlier streams of the name were gone when the backup began.
        let current = lives
            .iter()
            .rposition(|life| life.tail_before(during.start).is_some());
        if let Some(life) = current.map(|at| &lives[at])
            && life.exists_until > during.end
        {
            let found = found.ok_or_else(|| anyhow!("lost: the stream is not there"))?;
            return life.judge(found, during, self.expiry);
        }
        let Some(found) = found else { return Ok(()) };
        // It may be a stream that no client got an answer from, such as one that a late request has created.
        let is_unknown = |hash: &u64| lives.iter().any(|life| life.unknown.contains(hash));
        if found.records.iter().all(is_unknown) {
            return Ok(());
        }
        let candidates = &lives[current.unwrap_or(0)..];
        let mut verdicts = candidates
            .iter()
            .map(|life| life.judge(found, during, self.expiry));
        let first = verdicts
            .next()
            .unwrap_or_else(|| Err(anyhow!("no client knows it")));
        if verdicts.any(|verdict| verdict.is_ok()) {
            Ok(())
        } else {
            first
        }
    }
}

impl Restored {
    fn first(&self) -> u64 {
        self.tail - self.records.len() as u64
    }
}

impl Life {
    fn of(track: &Track, time: impl Fn(Instant) -> Duration) -> anyhow::Result<Self> {
        let times = track.recorder.times();
        let mut life = Self {
            records: (0..).zip(track.known.get().record_hashes).collect(),
            exists_until: if track.deleted {
                Duration::ZERO
            } else {
                Duration::MAX
            },
            ..Self::default()
        };
        for operation in operations(&track.recorder.events(), &mut Tokens::default())? {
            let asked = time(times[operation.began]);
            let tail = match operation.kind {
                Kind::Append { batch, tail: None } => {
                    life.unknown.extend(batch.record_hashes);
                    continue;
                }
                Kind::Append {
                    batch,
                    tail: Some(tail),
                } => {
                    let places = tail.saturating_sub(batch.len())..tail;
                    life.records.extend(places.clone().zip(batch.record_hashes));
                    life.batches.push((places, asked));
                    tail
                }
                Kind::Read { tail, .. } | Kind::CheckTail { tail } => tail,
            };
            life.exists_until = life.exists_until.max(asked);
            life.told
                .extend(operation.ended.map(|ended| (time(times[ended]), tail)));
        }
        Ok(life)
    }

    /// The highest tail that a client was told before `time`.
    fn tail_before(&self, time: Duration) -> Option<u64> {
        let before = self.told.iter().filter(|(told, _)| *told < time);
        before.map(|(_, tail)| *tail).max()
    }

    fn judge(&self, found: &Restored, during: &Range<Duration>, expiry: Expiry) -> anyhow::Result<()> {
        let (first, tail) = (found.first(), found.tail);
        for (seq_num, hash) in (first..).zip(&found.records) {
            let is_right = match self.records.get(&seq_num) {
                Some(known) => known == hash,
                None => self.unknown.contains(hash),
            };
            ensure!(
                is_right,
                "record {seq_num} should not be there: it is not what clients appended"
            );
        }
        let promised = self.tail_before(during.start).unwrap_or(0);
        ensure!(
            tail >= promised,
            "lost: it ends at {tail}, and a client was told of the tail {promised} before the backup began"
        );
        let mut batches = self.batches.iter();
        if let Some((places, _)) = batches.find(|(places, _)| places.start < tail && tail < places.end) {
            bail!("torn: it ends at {tail}, within the batch {places:?}");
        }
        ensure!(
            first >= found.trim,
            "record {first} should not be there: the stream was trimmed to {}",
            found.trim
        );
        let is_lost = match expiry {
            Expiry::Never => first > found.trim,
            Expiry::After(age) => {
                let mut gone = self.batches.iter().filter(|(places, _)| places.start < first);
                gone.any(|(_, asked)| *asked + age > during.end)
            }
        };
        ensure!(
            !is_lost,
            "lost: it begins at {first}, and what is before was neither trimmed nor old"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use millrace_jepsen::history::{Append, Finish, Start};

    use super::*;

    const NAME: &str = "stream";

    fn seconds(range: Range<u64>) -> Range<Duration> {
        Duration::from_secs(range.start)..Duration::from_secs(range.end)
    }

    /// Appends a batch every ten seconds. One without a tail has an unknown outcome.
    async fn track(deleted: bool, batches: &[(&[u64], Option<u64>)]) -> Track {
        let mut track = Track::new(NAME.into());
        track.deleted = deleted;
        let mut client = track.recorder.client();
        for (hashes, tail) in batches {
            tokio::time::advance(Duration::from_secs(10)).await;
            let open = client.start(Start::Append(Append::of(hashes.to_vec())));
            let finish = tail.map_or(Finish::AppendIndefiniteFailure, |tail| Finish::AppendSuccess {
                tail,
            });
            client.finish(open, finish);
        }
        track
    }

    /// Records 1 and 2 at 10 s, 3 and 4 at 20 s, and perhaps 5 at 30 s.
    async fn one_stream(expiry: Expiry) -> Oracle {
        let began = Instant::now();
        let track = track(false, &[(&[1, 2], Some(2)), (&[3, 4], Some(4)), (&[5], None)]).await;
        Oracle::new([&track], expiry, |at| at - began).unwrap()
    }

    fn stream(records: &[u64], tail: u64, trim: u64) -> Option<Restored> {
        let records = records.to_vec();
        Some(Restored { records, tail, trim })
    }

    fn verdict(oracle: &Oracle, found: Option<Restored>, during: Range<u64>) -> String {
        let judged = oracle.judge(NAME, found.as_ref(), &seconds(during));
        judged.map_or_else(|wrong| wrong.to_string(), |()| "ok".into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_backup_holds_a_prefix_with_all_that_was_acknowledged_before_it() {
        let oracle = one_stream(Expiry::Never).await;
        for (found, during, expected) in [
            (None, 5..6, "ok"),
            (stream(&[1, 2], 2, 0), 15..35, "ok"),
            (stream(&[1, 2, 3, 4, 5], 5, 0), 15..35, "ok"),
            (stream(&[3, 4], 4, 2), 25..26, "ok"),
            (None, 15..16, "lost: the stream"),
            (stream(&[], 0, 0), 15..16, "lost: it ends at 0"),
            (stream(&[1, 2], 2, 0), 25..26, "lost: it ends at 2"),
            (stream(&[3, 4], 4, 1), 25..26, "lost: it begins at 2"),
            (stream(&[1, 2, 3], 3, 0), 15..25, "torn"),
            (stream(&[2, 1], 2, 0), 15..16, "record 0 should not be there"),
            (
                stream(&[1, 2, 3, 4, 6], 5, 0),
                15..35,
                "record 4 should not be there",
            ),
            (
                stream(&[1, 2, 3, 4], 4, 2),
                25..26,
                "record 0 should not be there",
            ),
        ] {
            let verdict = verdict(&oracle, found.clone(), during);
            assert!(verdict.starts_with(expected), "{found:?}: {verdict}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_old_records_may_have_expired() {
        let oracle = one_stream(Expiry::After(Duration::from_secs(8))).await;
        assert_eq!(verdict(&oracle, stream(&[3, 4], 4, 0), 21..22), "ok");
        assert!(verdict(&oracle, stream(&[], 4, 0), 21..22).starts_with("lost"));
        assert_eq!(verdict(&oracle, stream(&[], 4, 0), 21..29), "ok");
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_has_the_stream_that_it_had_at_some_moment_of_the_backup() {
        let began = Instant::now();
        let first = track(true, &[(&[1], Some(1)), (&[2], Some(2))]).await;
        let second = track(true, &[(&[7], Some(1))]).await;
        let oracle = Oracle::new([&first, &second], Expiry::Never, |at| at - began).unwrap();
        // The first stream still answers after the backup.
        assert!(verdict(&oracle, None, 11..12).starts_with("lost"));
        for found in [None, stream(&[], 0, 0), stream(&[1, 2], 2, 0), stream(&[7], 1, 0)] {
            assert_eq!(verdict(&oracle, found, 21..31), "ok");
        }
        assert!(verdict(&oracle, stream(&[1], 1, 0), 21..31).starts_with("lost"));
        // The first stream was deleted before the backup.
        assert!(verdict(&oracle, stream(&[1, 2], 2, 0), 31..32).contains("should not be there"));
    }
}
