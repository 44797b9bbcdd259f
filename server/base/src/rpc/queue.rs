//! A bounded queue between two halves of one session, which run in one task.
//!
//! - **Whoever polls the sender polls the receiver afterwards.** So sending wakes nobody. A task that wakes itself runs twice,
//!   and has another thread of the runtime woken to help.
//! - Items arrive in the order in which they were sent, also those that were sent before the sender went away.
//! - An empty queue costs some hundred bytes. Queues that are made for throughput between threads keep kilobytes for
//!   later items, and very many sessions wait.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop::consume_budget;

/// The end that sends.
pub struct Sender<T>(Arc<Mutex<State<T>>>);

/// The end that receives.
pub struct Receiver<T>(Arc<Mutex<State<T>>>);

/// The receiver is gone, and the item was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closed;

struct State<T> {
    items: VecDeque<T>,
    items_max: usize,
    has_sender: bool,
    has_receiver: bool,
    /// Set while the sender waits for room.
    waiting: Option<Waker>,
}

/// A queue in which at most `items_max` items wait.
pub fn queue<T>(items_max: usize) -> (Sender<T>, Receiver<T>) {
    assert!(items_max > 0, "a queue has room");
    let queue = Arc::new(Mutex::new(State {
        items: VecDeque::new(),
        items_max,
        has_sender: true,
        has_receiver: true,
        waiting: None,
    }));
    (Sender(queue.clone()), Receiver(queue))
}

/// Room for one item. Nobody else takes it, because there is one sender, and it asks for more only after using this.
pub struct SendPermit<'a, T>(&'a Sender<T>);

impl<T> Sender<T> {
    /// Waits for room. Cancel safe.
    ///
    /// A caller that waits often should not have the item yet: a future that is given an item has room for it several
    /// times, and very many sessions wait.
    pub async fn room(&self) -> Result<SendPermit<'_, T>, Closed> {
        // Lets other tasks have their turn when the two halves of this one always find something to do.
        consume_budget().await;
        poll_fn(|cx| {
            let mut queue = locked(&self.0);
            if !queue.has_receiver {
                Poll::Ready(Err(Closed))
            } else if queue.items.len() < queue.items_max {
                Poll::Ready(Ok(()))
            } else {
                queue.waiting = Some(cx.waker().clone());
                Poll::Pending
            }
        })
        .await?;
        Ok(SendPermit(self))
    }

    pub fn is_empty(&self) -> bool {
        locked(&self.0).items.is_empty()
    }
}

impl<T> SendPermit<'_, T> {
    /// How many items there is room for: at least one.
    pub fn capacity(&self) -> usize {
        let queue = locked(&self.0.0);
        queue.items_max - queue.items.len()
    }

    /// Sends some of the items that there is room for.
    pub fn send_all(&self, items: impl ExactSizeIterator<Item = T>) {
        let mut queue = locked(&self.0.0);
        debug_assert!(queue.items.len() + items.len() <= queue.items_max);
        if queue.items.capacity() == 0 {
            // Most sessions have one item at a time.
            queue.items.reserve_exact(items.len());
        }
        queue.items.extend(items);
    }

    /// Sends an item, even if the receiver has gone away since.
    pub fn send(self, item: T) {
        self.send_all(std::iter::once(item));
    }
}

impl<T> Receiver<T> {
    /// The next item; `None` if there is none and the sender is gone.
    pub fn poll_recv(&mut self) -> Poll<Option<T>> {
        let mut queue = locked(&self.0);
        match queue.items.pop_front() {
            Some(item) => {
                wake(queue);
                Poll::Ready(Some(item))
            }
            None if !queue.has_sender => Poll::Ready(None),
            None => {
                queue.items = VecDeque::new();
                Poll::Pending
            }
        }
    }

    /// The next item, if there is one already.
    pub fn try_recv(&mut self) -> Option<T> {
        let mut queue = locked(&self.0);
        let item = queue.items.pop_front();
        if item.is_some() {
            wake(queue);
        }
        item
    }

    /// Waits for the next item; `None` if there is none and the sender is gone. Cancel safe.
    pub async fn recv(&mut self) -> Option<T> {
        poll_fn(|_| self.poll_recv()).await
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        locked(&self.0).has_sender = false;
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut queue = locked(&self.0);
        queue.has_receiver = false;
        let items = std::mem::take(&mut queue.items);
        wake(queue);
        // Dropping an item may run any code, also such that uses this queue.
        drop(items);
    }
}

/// Wakes the sender if it waits, after releasing the lock.
fn wake<T>(mut queue: MutexGuard<'_, State<T>>) {
    let waiting = queue.waiting.take();
    drop(queue);
    if let Some(waiting) = waiting {
        waiting.wake();
    }
}

fn locked<T>(queue: &Mutex<State<T>>) -> MutexGuard<'_, State<T>> {
    queue.lock()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake};

    use futures::FutureExt;
    use futures::future::join;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn items_arrive_in_order_and_the_end_follows_them() {
        let (sender, mut receiver) = queue(3);
        let sending = async move {
            for item in 0..1000 {
                sender.room().await.expect("somebody listens").send(item);
                if item % 7 == 0 {
                    yield_now().await;
                }
            }
        };
        let receiving = async {
            let mut received = Vec::new();
            while let Some(item) = receiver.recv().await {
                received.push(item);
                if item % 11 == 0 {
                    yield_now().await;
                }
                received.extend(receiver.try_recv());
            }
            received
        };
        let ((), received) = join(sending, receiving).await;
        assert!(received.into_iter().eq(0..1000));
    }

    #[tokio::test]
    async fn a_sender_waits_while_there_is_no_room() {
        let (sender, mut receiver) = queue(2);
        for item in 0..2 {
            sender.room().await.expect("somebody listens").send(item);
        }
        assert!(sender.room().now_or_never().is_none());
        assert_eq!(receiver.try_recv(), Some(0));
        let room = sender.room().now_or_never().expect("there is room again");
        room.expect("somebody listens").send(2);
        drop(sender);
        assert_eq!(receiver.recv().await, Some(1));
        assert_eq!(receiver.recv().await, Some(2));
        assert_eq!(receiver.recv().await, None);
    }

    #[tokio::test]
    async fn nothing_is_sent_to_nobody() {
        let (sender, receiver) = queue(1);
        let held = Arc::new(());
        sender.room().await.expect("somebody listens").send(held.clone());
        let waiting = tokio::spawn(async move { sender.room().await.map(drop) });
        yield_now().await;
        drop(receiver);
        assert_eq!(waiting.await.expect("it ends"), Err(Closed));
        assert_eq!(Arc::strong_count(&held), 1, "what waited is gone");
    }

    #[tokio::test]
    async fn a_receiver_that_waits_hears_of_the_end() {
        let (sender, mut receiver) = queue::<u8>(1);
        let ending = async move {
            yield_now().await;
            drop(sender);
        };
        assert_eq!(join(ending, receiver.recv()).await, ((), None));
    }

    /// The task would run once more for nothing.
    #[tokio::test]
    async fn sending_wakes_nobody() {
        let (sender, mut receiver) = queue(1);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut cx = Context::from_waker(&waker);
        let mut receiving = pin!(receiver.recv());
        assert!(receiving.as_mut().poll(&mut cx).is_pending());
        sender.room().await.expect("somebody listens").send(1);
        assert_eq!(receiving.as_mut().poll(&mut cx), Poll::Ready(Some(1)));
        assert!(!woken.0.load(Ordering::Relaxed));
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
}
