//! Fetches what a reader takes next while it is busy with what it has.
//!
//! ```text
//!  plan: parts, found one by one ─► under way, as many as window and node have room for ─► taken in order
//! ```
//!
//! - The part that is due is always fetched. Those behind it are fetched only while the client's share of the node's
//!   budget has room. Nobody waits for that room, so a stalled reader does not block other readers.
//! - A failure to find the next part is kept until everything before it was taken.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{BoxStream, FuturesOrdered, Peekable, StreamExt};
use tokio_util::sync::CancellationToken;

use crate::memory::{Account, Budget, Lease};

/// Fetches of one reader at a time, however light they are.
const PARTS_MAX: usize = 64;

/// What all readers of a node may have fetched ahead.
pub fn budget(bytes: usize) -> Budget {
    Budget::new("read-ahead", bytes, Duration::ZERO)
}

/// Something that one fetch brings.
pub trait Part {
    /// What it counts in the [`Window`].
    fn weight(&self) -> u32;

    /// The most memory that it takes.
    fn bytes(&self) -> u64;
}

/// Tells a fetch when its reader begins to wait for it.
#[derive(Debug, Clone)]
pub struct Need(Option<CancellationToken>);

impl Need {
    /// The reader is already waiting.
    pub const DUE: Self = Self(None);

    pub async fn until_due(&self) {
        if let Some(ahead) = &self.0 {
            ahead.cancelled().await;
        }
    }
}

/// How much may be under way for one reader, by the weight of the parts.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    /// For the part that is due.
    pub due: u32,
    /// For those behind it, while the reader waits for the part that is due.
    pub waiting: u32,
    /// For those behind it at any time, once the reader had to wait. Doubles each time that it has to, up to
    /// `grown_max`.
    pub grown_at_first: u32,
    pub grown_max: u32,
}

/// The parts of one reader, in order.
pub struct ReadAhead<P, T, E> {
    plan: Peekable<BoxStream<'static, Result<P, E>>>,
    fetch: Box<dyn Fn(P, Need) -> BoxFuture<'static, T> + Send>,
    under_way: FuturesOrdered<BoxFuture<'static, Fetched<T>>>,
    /// One for each part under way, in the same order.
    needs: VecDeque<Need>,
    /// The weight of all that is under way.
    weight: u32,
    window: Window,
    /// See [`Window::grown_at_first`]; 0 until the reader has to wait.
    grown: u32,
    room: Account,
}

struct Fetched<T> {
    part: T,
    weight: u32,
    /// Held until the part is taken.
    _room: Option<Lease>,
}

impl<P: Part, T: Send + 'static, E> ReadAhead<P, T, E> {
    pub fn new(
        plan: BoxStream<'static, Result<P, E>>,
        window: Window,
        room: Account,
        fetch: impl Fn(P, Need) -> BoxFuture<'static, T> + Send + 'static,
    ) -> Self {
        Self {
            plan: plan.peekable(),
            fetch: Box::new(fetch),
            under_way: FuturesOrdered::new(),
            needs: VecDeque::new(),
            weight: 0,
            window,
            grown: 0,
            room,
        }
    }

    /// Forgets what is under way, and goes on with other parts.
    pub fn go_on_with(&mut self, plan: BoxStream<'static, Result<P, E>>) {
        self.plan = plan.peekable();
        self.under_way = FuturesOrdered::new();
        self.needs.clear();
        self.weight = 0;
    }

    /// The next part; `None` at the end of the plan.
    pub async fn next(&mut self) -> Result<Option<T>, E> {
        if self.under_way.is_empty() {
            match self.plan.next().await.transpose()? {
                None => return Ok(None),
                Some(part) => self.start(part, None),
            }
        }
        // While the reader takes what is there, the next parts are on their way.
        while self.start_ahead(self.grown) {}
        let fetched = match self.under_way.next().now_or_never() {
            Some(fetched) => fetched,
            None => {
                let fetched = self.wait().await;
                let Window {
                    grown_at_first,
                    grown_max,
                    ..
                } = self.window;
                self.grown = (self.grown * 2).clamp(grown_at_first, grown_max);
                fetched
            }
        };
        Ok(fetched.map(|fetched| {
            self.needs.pop_front();
            self.weight -= fetched.weight;
            fetched.part
        }))
    }

    /// Waits for the part that is due. While it is on its way, looks for those behind it.
    async fn wait(&mut self) -> Option<Fetched<T>> {
        if let Some(Need(Some(ahead))) = self.needs.front() {
            ahead.cancel();
        }
        let ahead = self.window.waiting.max(self.grown);
        loop {
            while self.start_ahead(ahead) {}
            let is_full = self.is_full(ahead);
            let mut plan = Pin::new(&mut self.plan);
            let look_ahead = ahead > 0 && !is_full && plan.as_mut().peek().now_or_never().is_none();
            tokio::select! {
                biased;
                fetched = self.under_way.next() => return fetched,
                _ = plan.as_mut().peek(), if look_ahead => {}
            }
        }
    }

    fn is_full(&self, ahead: u32) -> bool {
        self.weight >= self.window.due + ahead || self.under_way.len() >= PARTS_MAX
    }

    /// Starts to fetch the next part, if it is known and there is room for it.
    fn start_ahead(&mut self, ahead: u32) -> bool {
        let most = self.window.due + ahead;
        if self.is_full(ahead) {
            return false;
        }
        let room = match Pin::new(&mut self.plan).peek().now_or_never() {
            Some(Some(Ok(part))) if self.weight + part.weight() <= most => room_for(part, &self.room),
            _ => None,
        };
        let Some(room) = room else { return false };
        // The part was just looked at, so it is there without waiting.
        match self.plan.next().now_or_never() {
            Some(Some(Ok(part))) => self.start(part, Some(room)),
            _ => return false,
        }
        true
    }

    fn start(&mut self, part: P, room: Option<Lease>) {
        let weight = part.weight();
        self.weight += weight;
        let need = Need(room.is_some().then(CancellationToken::new));
        self.needs.push_back(need.clone());
        let fetch = (self.fetch)(part, need);
        let fetched = async move {
            Fetched {
                part: fetch.await,
                weight,
                _room: room,
            }
        };
        self.under_way.push_back(fetched.boxed());
    }
}

/// Room for a part that is not due yet. With `None` it is fetched when it is.
fn room_for(part: &impl Part, room: &Account) -> Option<Lease> {
    room.try_lease_for_family(part.bytes().try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use futures::stream;
    use tokio::task::yield_now;

    use super::*;
    use crate::memory::Client;

    const PARTS: u64 = 100;

    /// A part of one byte.
    struct Numbered(u64);

    impl Part for Numbered {
        fn weight(&self) -> u32 {
            1
        }

        fn bytes(&self) -> u64 {
            1
        }
    }

    /// Takes all parts up to a failure of the plan. Answers how many were under way at most.
    async fn most_at_once(window: Window, room: usize) -> u64 {
        let plan = (0..PARTS).map(|n| Ok(Numbered(n))).chain([Err("no more")]);
        let (taken, most) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let (before, seen) = (taken.clone(), most.clone());
        let fetch = move |Numbered(n), _| {
            // They begin in order, so all from the first that was not taken up to this one are under way.
            seen.fetch_max(n + 1 - before.load(Relaxed), Relaxed);
            let fetched = async move {
                yield_now().await;
                n
            };
            fetched.boxed()
        };
        let room = budget(room).of(Client::Local);
        let mut parts = ReadAhead::new(stream::iter(plan).boxed(), window, room, fetch);
        for n in 0..PARTS {
            assert_eq!(parts.next().await, Ok(Some(n)), "in order");
            taken.store(n + 1, Relaxed);
        }
        assert_eq!(parts.next().await, Err("no more"), "behind everything before it");
        most.load(Relaxed)
    }

    #[tokio::test]
    async fn as_many_are_under_way_as_window_and_room_let() {
        let while_waiting = Window {
            due: 1,
            waiting: 3,
            grown_at_first: 0,
            grown_max: 0,
        };
        let growing = Window {
            due: 1,
            waiting: 0,
            grown_at_first: 2,
            grown_max: 8,
        };
        for (window, room, most) in [
            (while_waiting, 100, 4),
            (while_waiting, 2, 3),
            (while_waiting, 0, 1),
            (growing, 100, 9),
            (growing, 0, 1),
        ] {
            assert_eq!(most_at_once(window, room).await, most, "{window:?}, {room}");
        }
    }
}
