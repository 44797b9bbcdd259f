//! The tail fan-out: all sessions of a node that wait for the same record share one question to the stream's owner, and
//! one encoded reply. Steps 1 to 4 are in this crate, 5 in `base` and 6 in `protocols`.
//!
//! ```text
//!                        the owner of the stream, on this node or another
//!               one question ▲           │ one answer: frames from memory
//!                            │           ▼
//!  1  operations/fan_out/mod.rs              joins all waits for the same (stream, record)
//!  2  operations/fan_out/encoded.rs          frames and compresses the answer, once for each protocol
//!                  ┌─────────┼──────────┐
//!  3  operations/read/at_tail.rs             each session at the tail takes the encoded chunks as they are
//!  4  session/read.rs                        gives them to its response body; the session's own code sleeps
//!  5  rpc/output.rs                          the response body, read by the connection
//!                  └─────────┼──────────┘
//!  6  listener/gather.rs                     the writes of all sessions of a connection, in one system call
//! ```
//!
//! What a thousand followers cost is mostly the memory that each of them touches: hence the shared reply, and sessions
//! that sleep. Nothing is pushed. A session that falls behind asks the owner by itself, is answered from memory or sent
//! to storage, and waits with the others again once it has caught up.

pub mod encoded;

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use futures::stream::{FuturesUnordered, StreamExt};
use millrace_api::id::{ChannelId, StreamId};
use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use millrace_api::position::SeqNum;
use millrace_api::read::Seek;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_channel::handle::{ChannelHandle, Pending, ReadBounds};
use millrace_server_channel::message::{ReadReply, Refusal};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::operations::fan_out::encoded::EncodedReply;

const ANSWER_KEPT: Duration = Duration::from_secs(1);

type Waiting = BoxFuture<'static, Arc<EncodedReply>>;

/// A stream, the record that its followers wait for, and the channel that they ask: the stream may have moved.
type TailKey = (StreamId, SeqNum, ChannelId);

/// The shared reads of this node. Clones share them, too.
#[derive(Clone, Default)]
pub struct TailFanOut {
    reads: Arc<Mutex<Reads>>,
    lifecycle: Lifecycle,
}

#[derive(Default)]
struct Reads {
    /// The reads that wait, each with a number of its own. An entry goes before its answer is given out, or with the
    /// last waiter.
    by_place: HashMap<TailKey, (u64, WeakShared<Waiting>)>,
    next: u64,
}

/// A question to the owner: of one session, or shared with others. Cancel safe.
pub enum Asked {
    Alone(Pending<ReadReply>),
    WithOthers(Shared<Waiting>),
    /// See [`detach`](Self::detach).
    Detached(oneshot::Receiver<Weak<Result<ReadReply, Refusal>>>),
    /// The answer to a detached question was dropped.
    Lapsed,
    /// The shared question was refused, and its session has yet to look for the owner.
    Refused(Refusal),
}

impl Future for Asked {
    type Output = Result<ReadReply, Refusal>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        match this {
            Self::Alone(pending) => {
                Poll::Ready(ready!(pending.poll_unpin(cx)).unwrap_or(Err(Refusal::Stopped)))
            }
            Self::WithOthers(shared) => shared.poll_unpin(cx).map(|answered| answered.reply.clone()),
            Self::Detached(receiver) => {
                let kept = ready!(receiver.poll_unpin(cx)).ok().and_then(|it| it.upgrade());
                if kept.is_none() {
                    *this = Self::Lapsed;
                }
                Poll::Ready(kept.map_or(Err(Refusal::Stopped), |reply| (*reply).clone()))
            }
            Self::Lapsed => Poll::Ready(Err(Refusal::Stopped)),
            Self::Refused(refusal) => Poll::Ready(Err(refusal.clone())),
        }
    }
}

impl Asked {
    /// The same question for a session that may not be polled for a long time. Its answer is kept for [`ANSWER_KEPT`], and
    /// then the question yields a refusal and becomes [`Lapsed`](Self::Lapsed).
    pub fn detach(self) -> Self {
        if let Self::Detached(_) = self {
            return self;
        }
        let (mut sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let reply = tokio::select! {
                biased;
                () = sender.closed() => return,
                reply = self => Arc::new(reply),
            };
            if sender.send(Arc::downgrade(&reply)).is_ok() {
                tokio::time::sleep(ANSWER_KEPT).await;
            }
        });
        Self::Detached(receiver)
    }

    /// The shared reply; `None` for a session that asked alone.
    pub fn poll_answered(&mut self, cx: &mut Context<'_>) -> Poll<Option<Arc<EncodedReply>>> {
        match self {
            Self::Alone(_) | Self::Detached(_) | Self::Lapsed | Self::Refused(_) => Poll::Ready(None),
            Self::WithOthers(shared) => shared.poll_unpin(cx).map(Some),
        }
    }
}

impl TailFanOut {
    /// When the node stops, all waits end.
    pub fn new(lifecycle: Lifecycle) -> Self {
        Self {
            reads: Arc::default(),
            lifecycle,
        }
    }

    /// Waits for the record at `seq_num`, which the caller last saw as the tail of the stream. The answer is as of this
    /// call or later.
    pub fn wait(&self, channel: &ChannelHandle, stream: StreamId, seq_num: SeqNum) -> Asked {
        let place = (stream, seq_num, channel.id());
        let mut reads = self.lock();
        if let Some(shared) = reads.by_place.get(&place).and_then(|(_, read)| read.upgrade()) {
            return Asked::WithOthers(shared);
        }
        reads.next += 1;
        let number = reads.next;
        let entry = Entry {
            fan_out: self.clone(),
            place,
            number,
        };
        let (channel, lifecycle) = (channel.clone(), self.lifecycle.clone());
        let waiting = async move {
            let _entry = entry;
            let bounds = ReadBounds {
                records_max: BATCH_RECORDS_MAX,
                metered_bytes_max: BATCH_METERED_BYTES_MAX,
                wait: true,
                // All waiters have read up to here.
                begun: Some(seq_num),
            };
            let answer = async {
                let pending = channel.read(stream, Seek::SeqNum(seq_num), bounds).await;
                pending.await.unwrap_or(Err(Refusal::Stopped))
            };
            let drained = lifecycle.drained().map(|()| Err(Refusal::Stopped));
            // Every new waiter polls this future. `FuturesUnordered` polls only what was woken, so that costs nothing.
            let mut first = FuturesUnordered::from_iter([answer.boxed(), drained.boxed()]);
            let reply = first.next().await.expect("there are two");
            Arc::new(EncodedReply::new(seq_num, reply))
        };
        let shared = waiting.boxed().shared();
        if let Some(weak) = shared.downgrade() {
            reads.by_place.insert(place, (number, weak));
        }
        Asked::WithOthers(shared)
    }

    fn lock(&self) -> MutexGuard<'_, Reads> {
        self.reads.lock()
    }
}

/// Removes its read from the map when the read is answered or has no waiters left.
struct Entry {
    fan_out: TailFanOut,
    place: TailKey,
    number: u64,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut reads = self.fan_out.lock();
        // After the last waiter left, a new one may have started another read for the same place.
        if reads
            .by_place
            .get(&self.place)
            .is_some_and(|(number, _)| *number == self.number)
        {
            reads.by_place.remove(&self.place);
        }
    }
}

#[cfg(test)]
mod tests {

    use futures::poll;
    use millrace_api::id::ChannelId;
    use millrace_api::position::StreamPosition;
    use millrace_server_channel::message::{Read, ReadView, Request};

    use super::*;

    fn at_tail() -> Result<ReadReply, Refusal> {
        let view = ReadView {
            closed_at: None,
            tail: StreamPosition::new(7, 1),
            trim: 0,
            trim_point: 0,
            unflushed: Default::default(),
            tag: 1,
        };
        Ok(ReadReply::AtTail { view })
    }

    fn read(request: Request) -> Read {
        match request {
            Request::Read(read) => read,
            _ => panic!("a read"),
        }
    }

    #[tokio::test]
    async fn those_who_wait_for_the_same_record_ask_once() {
        let (channel, mut requests) = ChannelHandle::new(ChannelId(1));
        let fan_out = TailFanOut::default();
        let mut asked: Vec<_> = (0..100).map(|_| fan_out.wait(&channel, StreamId(1), 7)).collect();
        for asked in &mut asked {
            assert!(poll!(asked).is_pending());
        }
        let asked_once = read(requests.try_recv().expect("a request"));
        assert!(asked_once.wait && asked_once.seek == Seek::SeqNum(7));
        assert!(requests.try_recv().is_err(), "one is enough");
        // Whoever goes does not take the answer with him.
        drop(asked.remove(0));
        assert!(asked_once.reply.send(at_tail()).is_ok());
        for asked in asked {
            assert!(matches!(asked.await, Ok(ReadReply::AtTail { .. })));
        }
        assert!(fan_out.lock().by_place.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_detached_question_waits_for_a_slow_owner_but_keeps_no_answer_for_a_stalled_reader() {
        let (channel, mut requests) = ChannelHandle::new(ChannelId(1));
        for (stall, is_kept) in [(ANSWER_KEPT / 2, true), (ANSWER_KEPT * 2, false)] {
            let mut asked = TailFanOut::default().wait(&channel, StreamId(1), 7).detach();
            let question = read(requests.recv().await.expect("a request"));
            tokio::time::sleep(ANSWER_KEPT * 60).await;
            assert!(question.reply.send(at_tail()).is_ok());
            tokio::time::sleep(stall).await;
            assert_eq!((&mut asked).await.is_ok(), is_kept);
            assert_eq!(matches!(asked, Asked::Lapsed), !is_kept);
        }
    }

    #[tokio::test]
    async fn nobody_gets_an_answer_that_was_given_before() {
        let (channel, mut requests) = ChannelHandle::new(ChannelId(1));
        let fan_out = TailFanOut::default();
        for _ in 0..2 {
            let asked = fan_out.wait(&channel, StreamId(1), 7);
            let answer = async {
                read(requests.recv().await.expect("a request"))
                    .reply
                    .send(at_tail())
            };
            let (answered, sent) = tokio::join!(asked, answer);
            assert!(answered.is_ok() && sent.is_ok());
        }
    }

    #[tokio::test]
    async fn a_read_that_nobody_waits_for_is_given_up() {
        let (channel, mut requests) = ChannelHandle::new(ChannelId(1));
        let fan_out = TailFanOut::default();
        let mut asked = fan_out.wait(&channel, StreamId(1), 7);
        assert!(poll!(&mut asked).is_pending());
        let given_up = read(requests.try_recv().expect("a request"));
        drop(asked);
        assert!(given_up.reply.is_closed());
        assert!(fan_out.lock().by_place.is_empty());
        let mut asked = fan_out.wait(&channel, StreamId(1), 7);
        assert!(poll!(&mut asked).is_pending());
        assert!(requests.try_recv().is_ok(), "asked anew");
    }

    #[tokio::test]
    async fn nobody_waits_on_a_node_that_drains() {
        let (channel, _requests) = ChannelHandle::new(ChannelId(1));
        let lifecycle = Lifecycle::default();
        let fan_out = TailFanOut::new(lifecycle.clone());
        let mut asked = fan_out.wait(&channel, StreamId(1), 7);
        assert!(poll!(&mut asked).is_pending());
        lifecycle.drain();
        assert!(matches!(asked.await, Err(Refusal::Stopped)));
    }

    #[tokio::test]
    async fn a_channel_that_has_stopped_is_a_refusal() {
        let (channel, requests) = ChannelHandle::new(ChannelId(1));
        drop(requests);
        let fan_out = TailFanOut::default();
        let refused = fan_out.wait(&channel, StreamId(1), 7).await;
        assert!(matches!(refused, Err(Refusal::Stopped)));
    }
}
