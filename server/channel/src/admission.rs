//! Room for appends: bounds the bytes of appends on this node that are not acknowledged yet, and shares them.
//!
//! An append gets its permit before it is handed to a channel, and gives it back with its answer.
//!
//! - **No stream and no basin takes everything.** Each may hold up to three times as much as is free. So one that
//!   writes all it can gets three quarters of the room, two get three sevenths each, and a newcomer always finds some.
//! - **Who waits is served in turns**, a batch of each stream at a time, and not in the order of arrival: a quiet stream
//!   does not wait behind the queue of a busy one. The batches of one stream keep their order. A stream that is passed
//!   over keeps its place.
//! - A stream that holds nothing may take what is free, so that somebody always goes on.
//! - **No client takes everything**, however many streams and basins it writes to: it waits at seven eighths.
//!   Meanwhile, other clients pass it in the queue of a stream.
//! - **Appends for other nodes have a room of their own.** They hold it while they wait for room on the owner. With one
//!   room, two nodes that forward to each other would deadlock. Those for one node wait at three quarters.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::batch::AppendBatch;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::id::{BasinId, NodeId, StreamId};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::Client;
use millrace_server_base::metrics::Registry;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// What a batch costs in memory beside its records until it is acknowledged: headers, index entry, bookkeeping.
const BATCH_OVERHEAD_BYTES: usize = 512;
/// A link to another node copies the input of a smaller batch, so that several leave together.
pub(crate) const COPIED_BELOW: usize = 4096;
/// A stream, a basin or another node may hold this many times the bytes that are free.
const SHARE: usize = 3;
/// The same for a client. Two of its basins can have their full shares.
const CLIENT_SHARE: usize = 7;
/// Streams whose turn is looked at when room becomes free. There is a next time as long as anybody holds room.
const TURNS_AT_ONCE_MAX: usize = 32;
/// Batches at the front of a stream's queue among which its next one is looked for.
const LOOKED_AT_MAX: usize = 256;

/// Gives out permits for the node's appends. Clones share its room.
#[derive(Clone)]
pub struct Admission {
    /// For this node's channels.
    room: Arc<Budget>,
    /// For those of other nodes.
    forwarded: Arc<Budget>,
    /// How long an append waits for a permit, and then for storage.
    pub timeout: Duration,
}

/// Whose append it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    pub stream: StreamId,
    /// `None` for an append that came from another node: the basin had its share there.
    pub basin: Option<BasinId>,
    /// `None` for an append that was admitted before, here or on another node.
    pub client: Option<Client>,
    /// The owner of its channel, if that is another node.
    pub owner: Option<NodeId>,
}

/// The memory that one or several batches take until they are acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cost {
    bytes: usize,
    /// Taken in addition if they are forwarded.
    copied: usize,
}

impl From<&AppendBatch> for Cost {
    fn from(batch: &AppendBatch) -> Self {
        let input = batch.input().len();
        Self {
            bytes: batch.encoded_len_max() + BATCH_OVERHEAD_BYTES,
            copied: if input < COPIED_BELOW { input } else { 0 },
        }
    }
}

impl Cost {
    #[must_use]
    pub fn plus(self, batch: &AppendBatch) -> Self {
        let Self { bytes, copied } = batch.into();
        Self {
            bytes: self.bytes + bytes,
            copied: self.copied + copied,
        }
    }

    /// Whether so much may share one permit. Larger groups would save little, and lengthen a stream's turn.
    pub fn fits_a_group(self) -> bool {
        self.bytes <= 32 * 1024
    }
}

/// The bytes that one node admits, and who has them.
pub struct Budget {
    bytes: usize,
    shares: Mutex<Shares>,
}

/// Room that an append takes up until this is dropped.
pub struct Permit {
    room: Arc<Budget>,
    holder: Holder,
    bytes: usize,
}

#[derive(Default)]
struct Shares {
    free: usize,
    /// Streams that hold room or wait for some.
    streams: FxHashMap<StreamId, Share>,
    /// Basins that hold room, with their bytes.
    basins: FxHashMap<BasinId, usize>,
    /// The same for clients.
    clients: FxHashMap<Client, usize>,
    /// The same for other nodes.
    owners: FxHashMap<NodeId, usize>,
    /// Streams that wait, each once. The first is the next to be served.
    turns: VecDeque<StreamId>,
    /// Where in `turns` the search behind the first streams continues.
    resume_at: usize,
    /// Whether all that is free is kept for the stream whose turn it is: it holds nothing and lacks nothing but room.
    /// Otherwise small batches would keep a large one waiting for ever.
    is_reserved: bool,
    /// The number of the next one that waits.
    next: u64,
}

#[derive(Default)]
struct Share {
    held: usize,
    waiting: VecDeque<Waiting>,
}

struct Waiting {
    number: u64,
    holder: Holder,
    bytes: usize,
    granted: oneshot::Sender<Permit>,
}

impl Admission {
    pub fn new(bytes: usize, timeout: Duration) -> Self {
        Self {
            room: Budget::new(bytes),
            forwarded: Budget::new(bytes),
            timeout,
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "Bytes of memory held by unacknowledged appends";
        metrics.gauge("append_in_flight_bytes", help, |admission| {
            let rooms = [&admission.room, &admission.forwarded];
            rooms.iter().map(|room| room.bytes - room.free()).sum::<usize>()
        });
    }

    pub fn room(&self) -> &Arc<Budget> {
        &self.room
    }

    fn room_of(&self, holder: Holder) -> &Arc<Budget> {
        if holder.owner.is_some() && !planted(Bug::OneAppendRoom) {
            &self.forwarded
        } else {
            &self.room
        }
    }

    /// Waits until the batch or group fits. If that takes too long, refuses it with nothing applied.
    pub async fn permit(&self, holder: Holder, cost: impl Into<Cost>) -> Result<Permit, ServiceError> {
        let cost = cost.into();
        match self.at_once(holder, cost) {
            Some(permit) => Ok(permit),
            // Boxed, since it is rare and would make every append's future larger.
            None => Box::pin(self.in_turn(holder, self.room.size(holder, cost))).await,
        }
    }

    /// A group must also be small beside the room, or its stream would take more than its share with one permit.
    pub fn allows_group(&self, cost: Cost) -> bool {
        cost.fits_a_group() && cost.bytes + cost.copied <= self.room.bytes / 8
    }

    /// A permit, if there is room and nothing of the stream waits.
    pub fn at_once(&self, holder: Holder, cost: impl Into<Cost>) -> Option<Permit> {
        let room = self.room_of(holder);
        let bytes = room.size(holder, cost);
        let taken = room.shares.lock().take(holder, bytes);
        taken.then(|| room.permit(holder, bytes))
    }

    async fn in_turn(&self, holder: Holder, bytes: usize) -> Result<Permit, ServiceError> {
        let (granted, permit) = oneshot::channel();
        let room = self.room_of(holder);
        let number = room.change(|shares| shares.wait(holder, bytes, granted));
        let _place = PlaceInQueue {
            room,
            stream: holder.stream,
            number,
        };
        match timeout(self.timeout, permit).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(ServiceError::new(
                ErrorCode::HotServer,
                "too many appends are waiting for storage; nothing was applied, retry later",
            )),
        }
    }
}

/// Gives up the place when whoever waits is gone.
struct PlaceInQueue<'a> {
    room: &'a Arc<Budget>,
    stream: StreamId,
    number: u64,
}

impl Drop for PlaceInQueue<'_> {
    fn drop(&mut self) {
        self.room.change(|shares| shares.leave(self.stream, self.number));
    }
}

impl Budget {
    fn new(bytes: usize) -> Arc<Self> {
        let shares = Mutex::new(Shares {
            free: bytes,
            ..Shares::default()
        });
        Arc::new(Self { bytes, shares })
    }

    /// All of it.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn free(&self) -> usize {
        self.shares.lock().free
    }

    fn size(&self, holder: Holder, cost: impl Into<Cost>) -> usize {
        let Cost { bytes, copied } = cost.into();
        (bytes + holder.owner.map_or(0, |_| copied)).min(self.bytes)
    }

    fn permit(self: &Arc<Self>, holder: Holder, bytes: usize) -> Permit {
        Permit {
            room: self.clone(),
            holder,
            bytes,
        }
    }

    /// Whoever comes, goes or gives room back may have made room for others, who are served at once.
    fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut Shares) -> T) -> T {
        let mut shares = self.shares.lock();
        let done = change(&mut shares);
        let served = shares.serve();
        drop(shares);
        // Without the lock: a permit that nobody takes any more comes back at once.
        for waiting in served {
            drop(waiting.granted.send(self.permit(waiting.holder, waiting.bytes)));
        }
        done
    }
}

impl Shares {
    /// Takes the room if the holder may have it now.
    fn take(&mut self, holder: Holder, bytes: usize) -> bool {
        let waits = self.next_of(holder.stream).is_some();
        if waits || self.is_reserved || !self.may_take(holder, bytes) {
            return false;
        }
        self.hold(holder, bytes);
        true
    }

    /// The first batch in the stream's queue whose client may have more, with its position.
    fn next_of(&self, stream: StreamId) -> Option<(usize, &Waiting)> {
        let waiting = self.streams.get(&stream)?.waiting.iter().take(LOOKED_AT_MAX);
        waiting
            .enumerate()
            .find(|(_, it)| !self.has_full_share(it.holder))
    }

    /// Whatever the size of the batch, so that a client's small ones do not keep its large ones waiting.
    fn has_full_share(&self, holder: Holder) -> bool {
        let by_client = holder.client.and_then(|client| self.clients.get(&client));
        let by_owner = holder.owner.and_then(|owner| self.owners.get(&owner));
        by_client.is_some_and(|held| *held > self.free.saturating_mul(CLIENT_SHARE))
            || by_owner.is_some_and(|held| *held > self.free.saturating_mul(SHARE))
    }

    fn may_take(&self, holder: Holder, bytes: usize) -> bool {
        let Some(left) = self.free.checked_sub(bytes) else {
            return false;
        };
        if self.has_full_share(holder) {
            return false;
        }
        let by_stream = self.streams.get(&holder.stream).map_or(0, |share| share.held);
        if by_stream == 0 {
            return true;
        }
        let by_basin = holder.basin.and_then(|basin| self.basins.get(&basin));
        by_stream.max(by_basin.copied().unwrap_or(0)) + bytes <= SHARE * left
    }

    fn hold(&mut self, holder: Holder, bytes: usize) {
        self.free -= bytes;
        self.streams.entry(holder.stream).or_default().held += bytes;
        if let Some(basin) = holder.basin {
            *self.basins.entry(basin).or_default() += bytes;
        }
        if let Some(client) = holder.client {
            *self.clients.entry(client).or_default() += bytes;
        }
        if let Some(owner) = holder.owner {
            *self.owners.entry(owner).or_default() += bytes;
        }
    }

    fn give_back(&mut self, holder: Holder, bytes: usize) {
        self.free += bytes;
        if let Entry::Occupied(mut share) = self.streams.entry(holder.stream) {
            share.get_mut().held -= bytes;
            if share.get().is_unused() {
                share.remove();
            }
        }
        subtract(&mut self.basins, holder.basin, bytes);
        subtract(&mut self.clients, holder.client, bytes);
        subtract(&mut self.owners, holder.owner, bytes);
    }

    /// Gives the number under which it waits.
    fn wait(&mut self, holder: Holder, bytes: usize, granted: oneshot::Sender<Permit>) -> u64 {
        let number = self.next;
        self.next += 1;
        let share = self.streams.entry(holder.stream).or_default();
        if share.waiting.is_empty() {
            self.turns.push_back(holder.stream);
        }
        share.waiting.push_back(Waiting {
            number,
            holder,
            bytes,
            granted,
        });
        number
    }

    /// Removes what waits under this number, if it still does.
    fn leave(&mut self, stream: StreamId, number: u64) {
        let Entry::Occupied(mut share) = self.streams.entry(stream) else {
            return;
        };
        let waiting = &mut share.get_mut().waiting;
        let Ok(at) = waiting.binary_search_by_key(&number, |waiting| waiting.number) else {
            return;
        };
        waiting.remove(at);
        let was_last = waiting.is_empty();
        if share.get().is_unused() {
            share.remove();
        }
        if was_last && let Some(turn) = self.turns.iter().position(|waits| *waits == stream) {
            self.remove_turn(turn);
        }
    }

    /// Keeps `resume_at` at its stream, which may have a reservation.
    fn remove_turn(&mut self, turn: usize) {
        self.turns.remove(turn);
        self.resume_at -= usize::from(turn < self.resume_at);
    }

    /// Those whose turn has come and who fit, with the room taken for them.
    fn serve(&mut self) -> Vec<Waiting> {
        let mut served = Vec::new();
        self.is_reserved = false;
        let reached = self.serve_from(0, &mut served);
        // The first streams may all be at their shares for a long time, so each call also looks at some behind them.
        if served.is_empty() && !self.is_reserved {
            if !(reached..self.turns.len()).contains(&self.resume_at) {
                self.resume_at = reached;
            }
            self.resume_at = self.serve_from(self.resume_at, &mut served);
        }
        served
    }

    /// Serves streams from this position in `turns` on, and returns where it stopped. Only those that it serves lose
    /// their places.
    fn serve_from(&mut self, mut turn: usize, served: &mut Vec<Waiting>) -> usize {
        for _ in 0..TURNS_AT_ONCE_MAX {
            let Some(&stream) = self.turns.get(turn) else {
                break;
            };
            let Some((at, &Waiting { holder, bytes, .. })) = self.next_of(stream) else {
                turn += 1;
                continue;
            };
            if !self.may_take(holder, bytes) {
                self.is_reserved = self.streams[&stream].held == 0;
                if self.is_reserved {
                    break;
                }
                turn += 1;
                continue;
            }
            self.hold(holder, bytes);
            self.remove_turn(turn);
            let waiting = &mut self.streams.entry(stream).or_default().waiting;
            served.extend(waiting.remove(at));
            if !waiting.is_empty() {
                self.turns.push_back(stream);
            }
        }
        turn
    }
}

fn subtract<K: Eq + Hash>(all: &mut FxHashMap<K, usize>, of: Option<K>, bytes: usize) {
    if let Some(Entry::Occupied(mut held)) = of.map(|of| all.entry(of)) {
        *held.get_mut() -= bytes;
        if *held.get() == 0 {
            held.remove();
        }
    }
}

impl Share {
    fn is_unused(&self) -> bool {
        self.held == 0 && self.waiting.is_empty()
    }
}

impl Permit {
    /// Takes one batch's part out of the permit of its group.
    pub fn split_off(&mut self, batch: &AppendBatch) -> Self {
        let bytes = self.room.size(self.holder, batch).min(self.bytes);
        self.bytes -= bytes;
        self.room.permit(self.holder, bytes)
    }

    /// Empties permits of the same room under one lock. Any others keep their bytes until they are dropped.
    pub(crate) fn release_together<'a>(permits: impl Iterator<Item = &'a mut Self>) {
        let mut permits = permits.peekable();
        let Some(room) = permits.peek().map(|first| first.room.clone()) else {
            return;
        };
        let mut permits = permits
            .filter(|it| it.bytes > 0 && Arc::ptr_eq(&it.room, &room))
            .peekable();
        room.change(|shares| {
            // While others wait, each permit that is dropped serves some of them.
            while let Some(first) = permits.next_if(|_| shares.turns.is_empty()) {
                let mut bytes = std::mem::take(&mut first.bytes);
                while let Some(next) = permits.next_if(|next| next.holder == first.holder) {
                    bytes += std::mem::take(&mut next.bytes);
                }
                shares.give_back(first.holder, bytes);
            }
        });
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.room
                .change(|shares| shares.give_back(self.holder, self.bytes));
        }
    }
}

#[cfg(test)]
impl Permit {
    /// Of a room that nobody else is in.
    pub fn alone() -> Self {
        let holder = Holder {
            stream: StreamId(0),
            basin: None,
            client: None,
            owner: None,
        };
        let room = Admission::new(1, Duration::ZERO).room;
        room.shares.lock().hold(holder, 1);
        room.permit(holder, 1)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use millrace_api::proto::{AppendInput, AppendRecord};

    use super::*;

    const KIB: usize = 1024;

    /// Takes up `bytes` of room.
    fn batch(bytes: usize) -> AppendBatch {
        let of = |body: usize| {
            let record = AppendRecord {
                body: vec![0; body].into(),
                ..AppendRecord::default()
            };
            let input = AppendInput {
                records: vec![record],
                ..AppendInput::default()
            };
            AppendBatch::from_proto(input).unwrap()
        };
        let beside = of(bytes).encoded_len_max() - bytes + BATCH_OVERHEAD_BYTES;
        of(bytes - beside)
    }

    fn cost(bytes: usize) -> Cost {
        Cost { bytes, copied: 0 }
    }

    fn holder(stream: u128) -> Holder {
        Holder {
            stream: StreamId(stream),
            basin: None,
            client: None,
            owner: None,
        }
    }

    fn room(kib: usize) -> Admission {
        Admission::new(kib * KIB, Duration::from_secs(1))
    }

    /// Takes 8 KiB at a time until there is no more at once.
    fn fill(room: &Admission, holder: Holder) -> Vec<Permit> {
        let batch = batch(8 * KIB);
        std::iter::from_fn(|| room.at_once(holder, &batch)).collect()
    }

    #[test]
    fn a_batch_takes_its_size_and_gives_it_back() {
        let room = room(64);
        let permit = room.at_once(holder(1), &batch(8 * KIB)).unwrap();
        assert_eq!(room.room().free(), 56 * KIB);
        drop(permit);
        assert_eq!(room.room().free(), room.room().bytes());
        let shares = room.room().shares.lock();
        assert!(shares.streams.is_empty() && shares.basins.is_empty());
    }

    #[test]
    fn a_stream_and_a_basin_leave_room_for_others() {
        let all = room(1024);
        let first = fill(&all, holder(1));
        assert_eq!(first.len(), 96, "three quarters");
        let second = fill(&all, holder(2));
        assert_eq!(second.len(), 24, "three quarters of what is left");
        assert!(all.at_once(holder(3), &batch(8 * KIB)).is_some());

        let all = room(1024);
        let of = |basin, stream| Holder {
            basin: Some(BasinId(basin)),
            ..holder(stream)
        };
        let mut permits = Vec::new();
        for stream in 1..=8 {
            permits.extend(fill(&all, of(7, stream)));
        }
        assert!(
            all.room().free() >= 1024 * KIB / 4 - 8 * 8 * KIB,
            "but for one batch of each stream"
        );
        assert!(fill(&all, of(8, 9)).len() > 8);
    }

    #[test]
    fn a_client_with_many_streams_leaves_room_for_others() {
        let (all, size) = (room(1024), batch(8 * KIB));
        let of = |client, stream| Holder {
            client: Some(Client::Token(client)),
            ..holder(stream)
        };
        let permits: Vec<_> = (0..200)
            .filter_map(|stream| all.at_once(of(1, stream), &size))
            .collect();
        assert_eq!(
            permits.len(),
            113,
            "seven eighths, and the batch that crosses them"
        );
        assert!(all.at_once(of(2, 200), &size).is_some());
        drop(permits);
        assert!(all.room().shares.lock().clients.is_empty());
    }

    #[test]
    fn appends_for_one_node_leave_room_for_other_nodes_and_take_none_from_this_one() {
        let (all, size) = (room(1024), batch(8 * KIB));
        let to = |owner, stream| Holder {
            owner: Some(NodeId(owner)),
            ..holder(stream)
        };
        let unanswered: Vec<_> = (0..200)
            .filter_map(|stream| all.at_once(to(2, stream), &size))
            .collect();
        assert_eq!(
            unanswered.len(),
            97,
            "three quarters, and the batch that crosses them"
        );
        assert!(all.at_once(to(3, 200), &size).is_some());
        assert_eq!(all.room().free(), all.room().bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_at_its_share_does_not_delay_others_on_the_same_stream() {
        let (all, size, large) = (room(1024), batch(8 * KIB), batch(100 * KIB));
        let of = |client, stream| Holder {
            client: Some(Client::Token(client)),
            ..holder(stream)
        };
        let _full: Vec<_> = (0..200)
            .filter_map(|stream| all.at_once(of(1, stream), &size))
            .collect();
        let mut blocked = Box::pin(all.permit(of(1, 200), &size));
        assert!((&mut blocked).now_or_never().is_none());
        assert!(all.at_once(of(2, 200), &size).is_some());

        // One that has to queue is served before the client that came first.
        let elsewhere = all.at_once(of(3, 201), &large).unwrap();
        let mut queued = Box::pin(all.permit(of(2, 200), &large));
        assert!((&mut queued).now_or_never().is_none());
        drop(elsewhere);
        assert!(queued.now_or_never().is_some_and(|permit| permit.is_ok()));
        assert!(blocked.now_or_never().is_none());
    }

    #[test]
    fn a_batch_that_is_larger_than_the_share_goes_alone() {
        let room = room(64);
        let whole = batch(64 * KIB);
        let permit = room.at_once(holder(1), &whole);
        assert!(permit.is_some() && room.at_once(holder(2), &batch(KIB)).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn streams_that_wait_take_turns_and_each_keeps_its_order() {
        let room = room(64);
        let whole = room.at_once(holder(9), &batch(64 * KIB)).unwrap();
        let size = batch(40 * KIB);
        // Stream 1 has three batches in the queue before stream 2 comes.
        let mut waiting: Vec<_> = [(1, 'a'), (1, 'b'), (1, 'c'), (2, 'd')]
            .map(|(stream, name)| (name, Box::pin(room.permit(holder(stream), &size))))
            .into();
        for (_, waiting) in &mut waiting {
            assert!(waiting.now_or_never().is_none());
        }
        let mut next = |held: Permit| {
            drop(held);
            let mut granted = Vec::new();
            waiting.retain_mut(|(name, waiting)| match waiting.now_or_never() {
                Some(permit) => {
                    granted.push((*name, permit.map_err(|error| error.to_string()).unwrap()));
                    false
                }
                None => true,
            });
            assert_eq!(granted.len(), 1, "only one fits at a time");
            granted.remove(0)
        };
        let (first, held) = next(whole);
        let (second, held) = next(held);
        let (third, held) = next(held);
        let (fourth, _held) = next(held);
        assert_eq!([first, second, third, fourth], ['a', 'd', 'b', 'c']);
    }

    fn for_node(owner: u64, stream: u128) -> Holder {
        Holder {
            owner: Some(NodeId(owner)),
            ..holder(stream)
        }
    }

    /// Queues a batch, and returns where its permit arrives.
    fn queue(all: &Admission, holder: Holder, bytes: usize) -> oneshot::Receiver<Permit> {
        let (granted, mut permit) = oneshot::channel();
        let room = all.room_of(holder);
        room.change(|shares| shares.wait(holder, bytes, granted));
        assert!(permit.try_recv().is_err(), "it has to wait");
        permit
    }

    #[test]
    fn streams_keep_their_turns_while_a_share_is_used_up() {
        let of_client = |stream| Holder {
            client: Some(Client::Token(1)),
            ..holder(stream)
        };
        let kinds: [fn(u128) -> Holder; 2] = [of_client, |stream| for_node(2, stream)];
        for (of, streams) in kinds.iter().flat_map(|of| [2, 7, 32, 100].map(|n| (of, n))) {
            let (all, size) = (room(1024), batch(8 * KIB));
            let mut held: Vec<_> = (1000..).map_while(|it| all.at_once(of(it), &size)).collect();
            let mut queues: Vec<_> = (0..streams)
                .map(|stream| [0, 1].map(|_| queue(&all, of(stream), 8 * KIB)))
                .collect();
            for round in 0..2 {
                for (stream, queue) in queues.iter_mut().enumerate() {
                    held.pop();
                    held.push(queue[round].try_recv().unwrap_or_else(|_| {
                        panic!("stream {stream} of {streams} has missed its turn in round {round}")
                    }));
                }
            }
        }
    }

    #[test]
    fn streams_of_a_silent_node_do_not_keep_a_large_batch_for_another_node_waiting() {
        for blocked in [1, 32, 200] {
            let (all, small) = (room(1024), batch(8 * KIB));
            let _unanswered: Vec<_> = (1000..)
                .map_while(|it| all.at_once(for_node(2, it), &small))
                .collect();
            let _queued: Vec<_> = (0..blocked)
                .map(|stream| queue(&all, for_node(2, stream), 8 * KIB))
                .collect();
            let mut held: Vec<_> = (2000..)
                .map_while(|it| all.at_once(for_node(3, it), &small))
                .collect();
            let mut large = queue(&all, for_node(3, 500), 160 * KIB);
            // Small batches take whatever is not reserved.
            let is_served = (3000..3030).any(|stream| {
                if stream % 3 == 0 {
                    // The first in the queue gives up.
                    let number = (stream - 3000) / 3;
                    all.forwarded
                        .change(|shares| shares.leave(StreamId(number), number as u64));
                }
                held.pop();
                held.extend((stream * 100..).map_while(|it| all.at_once(for_node(3, it), &small)));
                large.try_recv().is_ok()
            });
            assert!(is_served, "behind {blocked} streams");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_gives_up_leaves_nothing_behind() {
        let room = room(64);
        let whole = room.at_once(holder(1), &batch(64 * KIB)).unwrap();
        let refused = room.permit(holder(2), &batch(KIB)).await;
        assert!(refused.is_err(), "after the timeout");
        {
            let size = batch(KIB);
            let mut gone = Box::pin(room.permit(holder(2), &size));
            assert!((&mut gone).now_or_never().is_none());
        }
        let shares = room.room().shares.lock();
        assert!(shares.turns.is_empty() && shares.streams.len() == 1);
        drop(shares);
        drop(whole);
        assert_eq!(room.room().free(), room.room().bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_gives_up_makes_way_for_the_next() {
        let room = room(64);
        let _held = room.at_once(holder(1), &batch(32 * KIB)).unwrap();
        let (large, small) = (batch(64 * KIB), batch(8 * KIB));
        let mut first = Box::pin(room.permit(holder(2), &large));
        let mut second = Box::pin(room.permit(holder(3), &small));
        assert!((&mut first).now_or_never().is_none());
        assert!(
            (&mut second).now_or_never().is_none(),
            "what is free is kept for the first"
        );
        drop(first);
        assert!((&mut second).now_or_never().is_some_and(|permit| permit.is_ok()));
    }

    /// Nobody who waits is forgotten while room becomes free, whatever was held, granted and given up before.
    #[tokio::test(start_paused = true)]
    async fn everybody_is_served_in_the_end() {
        use rand::rngs::StdRng;
        use rand::{Rng, SeedableRng};

        for seed in millrace_testkit::seed::seeds(200) {
            let mut random = StdRng::seed_from_u64(seed);
            let room = room(64);
            let size = [KIB, 8 * KIB, 30 * KIB, 64 * KIB].map(batch);
            let mut held: Vec<Permit> = Vec::new();
            let mut waiting = Vec::new();
            for _ in 0..200 {
                // Or futures are not polled any more at some point.
                tokio::task::yield_now().await;
                match random.random_range(0..4) {
                    0 | 1 => {
                        let holder = Holder {
                            stream: StreamId(random.random_range(0..50)),
                            basin: Some(BasinId(random.random_range(0..3))),
                            client: Some(Client::Token(random.random_range(0..2))),
                            owner: None,
                        };
                        waiting.push(Box::pin(room.permit(holder, &size[random.random_range(0..4)])));
                    }
                    2 if !held.is_empty() => drop(held.swap_remove(random.random_range(0..held.len()))),
                    3 if !waiting.is_empty() => {
                        drop(waiting.swap_remove(random.random_range(0..waiting.len())));
                    }
                    _ => {}
                }
                waiting.retain_mut(|waiting| match waiting.now_or_never() {
                    Some(permit) => {
                        held.extend(permit.ok());
                        false
                    }
                    None => true,
                });
            }
            while !waiting.is_empty() {
                tokio::task::yield_now().await;
                held.clear();
                let before = waiting.len();
                waiting.retain_mut(|waiting| match waiting.now_or_never() {
                    Some(permit) => {
                        held.extend(permit.ok());
                        false
                    }
                    None => true,
                });
                assert!(waiting.len() < before, "seed {seed}: {before} wait for ever");
            }
            held.clear();
            let shares = room.room().shares.lock();
            assert_eq!(
                (shares.free, shares.streams.len(), shares.basins.len()),
                (64 * KIB, 0, 0)
            );
        }
    }

    #[tokio::test]
    async fn the_parts_of_a_group_come_back_once_and_serve_those_that_wait() {
        let (all, other, one) = (room(64), room(64), batch(8 * KIB));
        let mut group = all
            .at_once(holder(1), Cost::from(&one).plus(&one).plus(&one))
            .unwrap();
        let mut permits: Vec<_> = (0..3).map(|_| group.split_off(&one)).collect();
        drop(group);
        permits.push(other.at_once(holder(1), &one).unwrap());
        permits.push(all.at_once(holder(2), &one).unwrap());
        assert_eq!(all.room().free(), 32 * KIB);
        Permit::release_together(permits[1..].iter_mut());
        assert_eq!((all.room().free(), other.room().free()), (56 * KIB, 56 * KIB));

        let mut waiting = Box::pin(all.permit(holder(3), cost(64 * KIB)));
        assert!((&mut waiting).now_or_never().is_none());
        Permit::release_together(permits.iter_mut());
        drop(permits);
        drop(waiting.now_or_never().unwrap().unwrap());
        assert_eq!((all.room().free(), other.room().free()), (64 * KIB, 64 * KIB));
        assert!(all.room().shares.lock().streams.is_empty());
    }

    #[test]
    fn a_group_is_limited_by_its_size_and_by_the_available_memory() {
        for (memory_kib, largest) in [(64, 8 * KIB), (1024, 32 * KIB)] {
            assert!(room(memory_kib).allows_group(cost(largest)));
            assert!(!room(memory_kib).allows_group(cost(largest + 1)));
        }
    }

    #[test]
    fn a_small_forwarded_batch_also_takes_the_size_of_its_copy() {
        let (room, small, large) = (room(64), batch(2 * KIB), batch(8 * KIB));
        let forwarded = Holder {
            owner: Some(NodeId(2)),
            ..holder(1)
        };
        let taken = |holder, batch: &AppendBatch| room.at_once(holder, batch).unwrap().split_off(batch).bytes;
        assert_eq!(taken(forwarded, &small), 2 * KIB + small.input().len());
        assert_eq!(
            (taken(holder(1), &small), taken(forwarded, &large)),
            (2 * KIB, 8 * KIB)
        );
    }
}
