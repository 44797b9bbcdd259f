//! One append session on one stream, with a limited number of batches in flight.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::{TryRecvError, TrySendError};

use super::Load;
use crate::chain::Chain;
use crate::clock::{Nanos, nanos};
use crate::driver::{Ack, Acks, Inputs, SessionKind};

/// How long after the window batches are still sent that were due in it. What cannot be sent even then is counted
/// with the time that it has waited.
const LATE_GRACE: Duration = Duration::from_secs(1);

/// When a writer stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteUntil {
    /// At the end of the window.
    WindowEnd,
    /// After so many batches, as fast as they go.
    Batches(u64),
}

/// A batch that waits for its acknowledgement.
struct Pending {
    first: u64,
    intended: Nanos,
    /// Over the stream up to and including this batch.
    chain: Chain,
    frame: Bytes,
}

/// Buffers of acknowledged batches, to be written over.
#[derive(Default)]
struct Spares(Mutex<Vec<BytesMut>>);

impl Spares {
    fn take(&self) -> Option<BytesMut> {
        self.0.lock().pop()
    }

    /// Keeps the buffer unless something still reads it.
    fn put(&self, frame: Bytes) {
        if let Ok(buffer) = frame.try_into_mut() {
            self.0.lock().push(buffer);
        }
    }
}

/// Writes stream number `stream`. When it returns, every batch was acknowledged at its place, and readers of the
/// stream know its length.
pub async fn write(load: &Load, stream: usize, until: WriteUntil) -> Result<()> {
    let state = &load.streams[stream];
    let session = load
        .driver
        .append_session(&state.name, SessionKind::Writer(stream));
    let (inputs, acks) = load.in_time("opening an append session", session).await??;
    // Its capacity is what bounds the batches in flight: a place is free again when the ack has come.
    let (pending, in_flight) = mpsc::channel(load.in_flight);
    let spares = Spares::default();
    let sender = Sender {
        load,
        stream,
        until,
        pending,
        spares: &spares,
        chain: state.acked(),
    };
    tokio::try_join!(
        biased;
        receive(load, stream, acks, in_flight, &spares),
        sender.run(inputs)
    )
    .with_context(|| format!("writing {}", state.name.stream))?;
    state.finish();
    Ok(())
}

struct Sender<'a> {
    load: &'a Load,
    stream: usize,
    until: WriteUntil,
    pending: mpsc::Sender<Pending>,
    spares: &'a Spares,
    chain: Chain,
}

impl Sender<'_> {
    async fn run(mut self, inputs: Box<dyn Inputs>) -> Result<()> {
        match (&self.load.open_loop, self.until) {
            (Some(_), WriteUntil::WindowEnd) => self.open_loop(inputs).await,
            _ => self.closed_loop(inputs).await,
        }
    }

    /// Sends whenever a place is free.
    async fn closed_loop(&mut self, mut inputs: Box<dyn Inputs>) -> Result<()> {
        let mut sent = 0;
        loop {
            match self.until {
                WriteUntil::Batches(batches) if sent == batches => return Ok(()),
                _ => {}
            }
            // Where the other half has failed, the failure is its to tell.
            let Ok(place) = self.pending.reserve().await else {
                return Ok(());
            };
            let now = self.load.clock.now();
            if self.until == WriteUntil::WindowEnd && now >= self.load.window.end {
                return Ok(());
            }
            let first = self.chain.records;
            let batch = self
                .load
                .template
                .make(first, now, &mut self.chain, self.spares.take());
            place.send(Pending {
                first,
                intended: now,
                chain: self.chain,
                frame: batch.frame.clone(),
            });
            inputs.send(&batch).await?;
            sent += 1;
        }
    }

    /// Sends what is due, when it is due or as soon as there is a place.
    async fn open_loop(&mut self, mut inputs: Box<dyn Inputs>) -> Result<()> {
        let (schedule, pacer) = self.load.open_loop.as_ref().expect("asked by the caller");
        let give_up = schedule.end().saturating_add(nanos(LATE_GRACE));
        let mut n = 0;
        // Since when this writer could have sent the next batch.
        let mut free_since = self.load.clock.now();
        while let Some(due) = schedule.due(self.stream, n) {
            pacer.due(self.stream, n).await;
            let pending = self.pending.clone();
            let place = match pending.try_reserve() {
                Ok(place) => {
                    let now = self.load.clock.now();
                    let mut lateness = self.load.meters.lateness.count(self.stream);
                    lateness.latency(now, due.max(free_since), 1);
                    Some(place)
                }
                Err(TrySendError::Closed(())) => return Ok(()),
                Err(TrySendError::Full(())) => tokio::select! {
                    place = pending.reserve() => match place {
                        Ok(place) => Some(place),
                        Err(_) => return Ok(()),
                    },
                    () = self.load.sleep_until(give_up) => None,
                },
            };
            let Some(place) = place else {
                self.count_unsent(n);
                return Ok(());
            };
            let first = self.chain.records;
            let batch = self
                .load
                .template
                .make(first, due, &mut self.chain, self.spares.take());
            place.send(Pending {
                first,
                intended: due,
                chain: self.chain,
                frame: batch.frame.clone(),
            });
            inputs.send(&batch).await?;
            n += 1;
            free_since = self.load.clock.now();
            if free_since >= give_up {
                self.count_unsent(n);
                return Ok(());
            }
        }
        Ok(())
    }

    /// What was due and never sent took at least as long as it has waited by now.
    fn count_unsent(&self, from: u64) {
        let (schedule, _) = self
            .load
            .open_loop
            .as_ref()
            .expect("only where there is a schedule");
        let now = self.load.clock.now();
        let mut unsent = 0;
        let mut acked = self.load.meters.acked.count(self.stream);
        while let Some(due) = schedule.due(self.stream, from + unsent) {
            acked.latency(now, due, self.load.shape.records as u64);
            unsent += 1;
        }
        let total = &self.load.meters.unsent_batches;
        total.fetch_add(unsent, Ordering::Relaxed);
    }
}

async fn receive(
    load: &Load,
    stream: usize,
    mut acks: Box<dyn Acks>,
    mut in_flight: mpsc::Receiver<Pending>,
    spares: &Spares,
) -> Result<()> {
    let records = load.shape.records as u64;
    let bytes = load.shape.bytes() as u64;
    loop {
        let ack = next_ack(&mut *acks, &in_flight, load.patience).await?;
        let pending = match (ack, in_flight.try_recv()) {
            (Some(ack), Ok(pending)) => {
                check(ack, &pending, records)?;
                pending
            }
            (None, Err(TryRecvError::Disconnected)) => return Ok(()),
            (Some(_), Err(_)) => bail!("received an acknowledgement with no pending batch"),
            (None, Ok(pending)) => bail!("the session ended without acknowledging record {}", pending.first),
            (None, Err(TryRecvError::Empty)) => bail!("the endpoint ended the session"),
        };
        let now = load.clock.now();
        {
            let mut acked = load.meters.acked.count(stream);
            acked.batch(now, records, bytes);
            acked.latency(now, pending.intended, records);
        }
        load.streams[stream].advance(pending.chain);
        spares.put(pending.frame);
    }
}

/// The next acknowledgement, of what is in flight or still to be sent. `None` after the last one.
async fn next_ack<T>(
    acks: &mut dyn Acks,
    in_flight: &mpsc::Receiver<T>,
    patience: Duration,
) -> Result<Option<Ack>> {
    loop {
        // What is sent later may take as long from then on.
        let is_owed = !in_flight.is_empty() || in_flight.is_closed();
        match tokio::time::timeout(patience, acks.next()).await {
            Ok(ack) => return Ok(ack?),
            Err(_) if is_owed => bail!("no acknowledgement for {patience:?}"),
            Err(_) => {}
        }
    }
}

fn check(ack: Ack, pending: &Pending, records: u64) -> Result<()> {
    let expected = Ack {
        start: pending.first,
        end: pending.first + records,
    };
    ensure!(
        ack == expected,
        "records {}..{} were acknowledged as {}..{}",
        expected.start,
        expected.end,
        ack.start,
        ack.end
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use tokio::time::{Instant, sleep, sleep_until};

    use super::*;
    use crate::driver::DriveError;

    const PATIENCE: Duration = Duration::from_secs(30);

    /// One acknowledgement, at this time.
    struct At(Instant);

    #[async_trait]
    impl Acks for At {
        async fn next(&mut self) -> Result<Option<Ack>, DriveError> {
            sleep_until(self.0).await;
            Ok(Some(Ack { start: 0, end: 1 }))
        }
    }

    /// Sends after `rest`; the acknowledgement takes `long`.
    async fn sent_after(rest: Duration, long: Duration) -> Result<Option<Ack>> {
        let (pending, in_flight) = mpsc::channel(1);
        let mut acks = At(Instant::now() + rest + long);
        let send = async {
            sleep(rest).await;
            pending.send(()).await.expect("there is a place");
        };
        tokio::join!(send, next_ack(&mut acks, &in_flight, PATIENCE)).1
    }

    #[tokio::test(start_paused = true)]
    async fn patience_begins_when_something_is_owed() {
        let soon = Duration::from_millis(5);
        for rest in [Duration::ZERO, PATIENCE - soon / 2, 5 * PATIENCE - soon / 2] {
            assert!(sent_after(rest, soon).await.is_ok(), "{rest:?}");
            assert!(sent_after(rest, 3 * PATIENCE).await.is_err(), "{rest:?}");
        }
    }
}
