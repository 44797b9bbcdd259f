//! The appends that come over one link: handed to their channels at once if there is room, and otherwise in a line for
//! each stream, beside everything else that the link has to do.
//!
//! An append that waits holds up those of its own stream, whose order counts, and nothing else: neither other streams nor
//! acknowledgements.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::Either;
use millrace_api::batch::AppendBatch;
use millrace_api::id::StreamId;
use millrace_server_base::traces::Trace;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::admission::{Admission, Holder};
use crate::handle::{ChannelHandle, Pending};
use crate::message::{AppendAck, Source};

/// Lines that are kept before those at whose end nobody waits are looked for.
const LINES_MIN: usize = 64;

pub struct Appends {
    admission: Admission,
    /// By stream: resolves when the last append that had to wait has gone on.
    lines: FxHashMap<StreamId, oneshot::Receiver<()>>,
    /// Lines, when finished ones were removed last.
    lines_kept: usize,
    waiting: Arc<AtomicUsize>,
}

/// Bytes that wait in the lines of a link.
struct Waits {
    all: Arc<AtomicUsize>,
    bytes: usize,
}

impl Appends {
    pub fn new(admission: Admission) -> Self {
        Self {
            admission,
            lines: FxHashMap::default(),
            lines_kept: 0,
            waiting: Arc::default(),
        }
    }

    /// Whether another append may come. Half of the node's room may wait, which is more than the other node lets one
    /// stream have.
    pub fn may_come(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) <= self.admission.room().bytes() / 2
    }

    /// Hands the append to its channel, before any that comes later for the same stream. `None` if there was no room for
    /// too long: nothing was applied then.
    pub fn hand_over(
        &mut self,
        channel: ChannelHandle,
        stream: StreamId,
        batch: AppendBatch,
        source: Source,
        trace: Option<Trace>,
    ) -> impl Future<Output = Option<Pending<AppendAck>>> + Send + 'static {
        let holder = Holder {
            stream,
            basin: None,
            client: None,
            owner: None,
        };
        let before = self.last_of(stream);
        let room = trace.as_ref().map(|trace| trace.part("room"));
        if before.is_none()
            && let Some(place) = channel.place().now_or_never()
            && let Some(permit) = self.admission.at_once(holder, &batch)
        {
            drop(room);
            let pending = place.append(stream, batch, source, permit, trace);
            return Either::Left(std::future::ready(Some(pending)));
        }
        let (gone_on, last) = oneshot::channel();
        self.keep(stream, last);
        let waits = Waits::new(&self.waiting, batch.input().len());
        let admission = self.admission.clone();
        // Boxed, since it is rare and would make the future of every append larger.
        Either::Right(Box::pin(async move {
            if let Some(before) = before {
                // An error: it went away, which is as good.
                let _ = before.await;
            }
            let permit = admission.permit(holder, &batch).await.ok()?;
            let place = channel.place().await;
            drop(room);
            let pending = place.append(stream, batch, source, permit, trace);
            drop((gone_on, waits));
            Some(pending)
        }))
    }

    /// The last append of the stream's line, if it still waits.
    fn last_of(&mut self, stream: StreamId) -> Option<oneshot::Receiver<()>> {
        let mut last = self.lines.remove(&stream)?;
        matches!(last.try_recv(), Err(TryRecvError::Empty)).then_some(last)
    }

    fn keep(&mut self, stream: StreamId, last: oneshot::Receiver<()>) {
        if self.lines.len() >= LINES_MIN.max(2 * self.lines_kept) {
            let waits =
                |last: &mut oneshot::Receiver<()>| matches!(last.try_recv(), Err(TryRecvError::Empty));
            self.lines.retain(|_, last| waits(last));
            self.lines_kept = self.lines.len();
        }
        self.lines.insert(stream, last);
    }
}

impl Waits {
    fn new(all: &Arc<AtomicUsize>, bytes: usize) -> Self {
        all.fetch_add(bytes, Ordering::Relaxed);
        let all = all.clone();
        Self { all, bytes }
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millrace_api::id::ChannelId;
    use millrace_api::proto::{AppendInput, AppendRecord};

    use super::*;
    use crate::message::Request;

    const ROOM: usize = 64 * 1024;

    /// More than half of the room.
    fn batch(match_seq_num: u64) -> AppendBatch {
        let record = AppendRecord {
            body: vec![0; ROOM * 5 / 8].into(),
            ..AppendRecord::default()
        };
        let input = AppendInput {
            records: vec![record],
            match_seq_num: Some(match_seq_num),
            ..AppendInput::default()
        };
        AppendBatch::from_proto(input).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_that_waits_holds_up_its_own_stream_alone() {
        let (channel, mut requests) = ChannelHandle::new(ChannelId(1));
        let mut appends = Appends::new(Admission::new(ROOM, Duration::from_secs(30)));
        for (stream, number) in [(1, 0), (1, 1), (1, 2), (1, 3), (2, 0)] {
            let handed_over = appends.hand_over(
                channel.clone(),
                StreamId(stream),
                batch(number),
                Source::Unary,
                None,
            );
            tokio::spawn(handed_over);
        }
        assert!(!appends.may_come(), "more waits than the room has");
        // Both streams queue for room while the first append still has it.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let mut order = Vec::new();
        while order.len() < 5 {
            let Some(Request::Append(append)) = requests.recv().await else {
                panic!("an append")
            };
            // Its permit goes with it, and the next one has room.
            order.push((append.stream.0, append.batch.match_seq_num()));
        }
        let of = |stream| {
            order
                .iter()
                .filter(move |(of, _)| *of == stream)
                .map(|(_, number)| *number)
        };
        assert!(
            of(1).eq((0..4).map(Some)),
            "in the order in which they came: {order:?}"
        );
        let other = order.iter().position(|(stream, _)| *stream == 2);
        assert!(
            other <= Some(2),
            "not behind the line of another stream: {order:?}"
        );
        assert!(appends.may_come());
    }
}
