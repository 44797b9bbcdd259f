//! Judges appends by a stream's idempotent producers, its last `Stream-Seq` and the check value of its encryption key.
//!
//! An append that changes them is followed, in the same chunk, by a *stamp*: a frame with that change. A flush takes the
//! durable changes into the metadata together with the stream's last records. A takeover merges the stamps since the
//! checkpoint into what the metadata has.

use millrace_api::bug::{Bug, planted};
use millrace_api::durable::{Conditions, Producer, Reason};
use millrace_api::position::SeqNum;
use millrace_metadata::query::{ProducerEntry, Producers};
use tokio::time::Instant;

use crate::unknown_producers::{Attempt, UnknownProducers};

#[derive(Debug, Clone, Default)]
pub struct ProducerState {
    /// As of the last record that was numbered.
    assigned: Producers,
    /// Durable changes that no flush has taken.
    unflushed: Option<Box<Producers>>,
    unknown: UnknownProducers,
}

impl ProducerState {
    /// From a table that is in the metadata, or will be before the stream is served.
    pub fn flushed(table: &Producers) -> Box<Self> {
        Box::new(Self {
            assigned: table.clone(),
            ..Self::default()
        })
    }

    pub fn assigned(&self) -> &Producers {
        &self.assigned
    }

    pub fn heap_bytes(&self) -> usize {
        let unflushed = self.unflushed.as_ref().map_or(0, |it| it.entries.capacity());
        (self.assigned.entries.capacity() + unflushed) * size_of::<ProducerEntry>()
            + self.unknown.heap_bytes()
    }

    /// See [`UnknownProducers::is_waiting`].
    pub fn awaits_repetition(&self, now: Instant) -> bool {
        self.unknown.is_waiting(now)
    }

    /// The producer's entry, if this request of it is stored.
    pub fn stored(&self, request: &Producer) -> Option<&ProducerEntry> {
        let known = self.assigned.get(request.key)?;
        (known.epoch == request.epoch && (known.first_seq..=known.last_seq).contains(&request.seq))
            .then_some(known)
    }

    /// Judges an append that is not [stored](Self::stored).
    pub fn judge(&mut self, conditions: &Conditions, closes: bool, now: Instant) -> Result<(), Reason> {
        if let Some(request) = &conditions.producer {
            let attempt = Attempt {
                closes,
                is_resent: conditions.is_resent,
            };
            self.judge_producer(request, attempt, now)?;
        }
        // An empty one is never accepted. Frontends rely on that to ask whether a request is stored.
        let last = self.assigned.stream_seq.as_deref().unwrap_or_default();
        if conditions.stream_seq.as_deref().is_some_and(|next| next <= last) {
            return Err(Reason::StreamSeq);
        }
        Ok(())
    }

    fn judge_producer(&mut self, request: &Producer, attempt: Attempt, now: Instant) -> Result<(), Reason> {
        match self.assigned.get(request.key) {
            None if request.seq == 0 => Ok(()),
            None if self.assigned.forgotten.is_none() => Err(self.unknown.refuse(request, attempt, now)),
            None => self.unknown.adopt(request, attempt, now),
            Some(known) if request.epoch < known.epoch => Err(Reason::StaleEpoch(known.epoch)),
            Some(known) if request.epoch > known.epoch && request.seq == 0 => Ok(()),
            Some(known) if request.epoch > known.epoch => Err(Reason::EpochNotAtZero),
            Some(known) if request.seq == known.last_seq + 1 => Ok(()),
            Some(known) if request.seq < known.first_seq => Err(Reason::Forgotten),
            Some(known) => Err(Reason::Gap(known.last_seq + 1)),
        }
    }

    /// An append was numbered up to `end`. Returns its stamp, which replaces all earlier stamps of the same producer.
    pub fn sequenced(&mut self, conditions: &Conditions, key_check: Option<u64>, end: SeqNum) -> Producers {
        let entry = conditions.producer.map(|request| {
            self.unknown.remove(&request);
            let known = self
                .assigned
                .get(request.key)
                .filter(|known| known.epoch == request.epoch);
            ProducerEntry {
                key: request.key,
                epoch: request.epoch,
                first_seq: known.map_or(request.seq, |known| known.first_seq),
                last_seq: request.seq,
                end,
            }
        });
        let stream_seq = conditions
            .stream_seq
            .as_deref()
            .or(self.assigned.stream_seq.as_deref());
        let mut stamp = Producers {
            entries: entry.into_iter().collect(),
            forgotten: None,
            stream_seq: stream_seq.map(Vec::from),
            key_check: self.assigned.key_check.or(key_check),
        };
        self.assigned.merge(&stamp);
        stamp.forgotten = self.assigned.forgotten;
        stamp
    }

    /// The stamp is in a durable chunk, of this owner or an earlier one.
    pub fn durable(&mut self, stamp: &Producers) {
        self.assigned.merge(stamp);
        self.unflushed.get_or_insert_default().merge(stamp);
    }

    /// For a flush of all durable records.
    pub fn take_unflushed(&mut self) -> Option<Box<Producers>> {
        self.unflushed.take().filter(|_| !planted(Bug::ProducersBehind))
    }
}
