//! A number of bytes that clients share.
//!
//! - **A client may hold as much as it leaves free.** One alone gets half, two get a third each, and a newcomer finds
//!   some. A client that holds nothing may take whatever is free.
//! - **A token and all tokens below it may hold three times as much as they leave free,** so issuing tokens gains little,
//!   and one of them still cannot take what its siblings need.
//! - **Clients that wait are served in turns**, and the leases of one client in the order in which they asked.
//! - **A budget may [keep turns](Budget::keeping_turns)**, so that smaller amounts cannot pass a larger one for ever.
//! - **Small amounts do not queue**, and may go an eighth beyond the share: a client's short requests pass its long ones.
//! - **Leases that grow piecemeal use [spare](Lease::try_grow_spare) memory only.** They may wait for each other, so
//!   they must leave enough for one of them to finish.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use millrace_api::error::ErrorCode;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Client;
use crate::error::ServiceError;
use crate::metrics::Counter;

/// The largest amount that does not queue.
const SMALL_BYTES: usize = 64 * 1024;
/// [`Client::Followers`] hold at most one part in so many, because any client can fill their share beside its own.
const FOLLOWERS_PART: usize = 8;
/// A [family](Client::family) holds at most this many times the bytes that are free.
const FAMILY_SHARE: usize = 3;
/// One part in so many is out of the reach of large [leases for a family](Account::try_lease_for_family).
const RESERVED_PART: usize = 8;
/// If only small amounts come back for this long, the rest is held by clients that do not read.
const STANDSTILL: Duration = Duration::from_secs(2);
/// For this long after a standstill, no turns are kept.
const PASSING: Duration = Duration::from_secs(10);

/// Clones share the bytes.
#[derive(Clone)]
pub struct Budget(Arc<Shared>);

struct Shared {
    name: &'static str,
    wait: Duration,
    refusals: Counter,
    state: Mutex<State>,
}

/// One client's access to a budget.
#[derive(Clone)]
pub struct Account {
    budget: Budget,
    client: Client,
}

/// Bytes that a client holds until this is dropped.
pub struct Lease {
    account: Account,
    bytes: usize,
    /// Set from when it queues until it learns that it was served.
    asked: Option<Asked>,
}

#[derive(Clone, Copy)]
struct Asked {
    number: u64,
    bytes: usize,
}

struct State {
    size: usize,
    free: usize,
    /// Those that hold bytes or wait for some.
    clients: BTreeMap<Client, Share>,
    /// Bytes that [`Client::Issued`] hold, by their family.
    issued: BTreeMap<Client, usize>,
    /// Those that wait, each once. The first is served next.
    turns: VecDeque<Client>,
    keeps_turns: bool,
    /// Until then no turns are kept.
    passing_until: Option<Instant>,
    /// How often more than a small amount came back.
    returns: u64,
    /// The number of the next lease that queues.
    next: u64,
}

#[derive(Default)]
struct Share {
    held: usize,
    /// Bytes that are waited for, by number.
    waiting: BTreeMap<u64, (usize, Waker)>,
}

/// The rule by which bytes are granted.
#[derive(Clone, Copy)]
enum Rule {
    Spare,
    InTurn,
    Ahead,
    Briefly,
    Family,
}

impl Rule {
    fn by_size(bytes: usize) -> Self {
        if bytes <= SMALL_BYTES {
            Self::Ahead
        } else {
            Self::InTurn
        }
    }
}

impl Budget {
    /// `wait` is the longest that [`Lease::grow_in_time`] waits.
    pub fn new(name: &'static str, size: usize, wait: Duration) -> Self {
        Self(Arc::new(Shared {
            name,
            wait,
            refusals: Counter::default(),
            state: Mutex::new(State {
                size,
                free: size,
                clients: BTreeMap::new(),
                issued: BTreeMap::new(),
                turns: VecDeque::new(),
                keeps_turns: false,
                passing_until: None,
                returns: 0,
                next: 0,
            }),
        }))
    }

    /// While a client that holds nothing waits for enough to be free, those behind it get only small amounts. Not for
    /// leases that wait while they hold bytes: they could wait for each other.
    pub fn keeping_turns(self, keeps_turns: bool) -> Self {
        self.0.state.lock().keeps_turns = keeps_turns;
        self
    }

    pub fn of(&self, client: Client) -> Account {
        Account {
            budget: self.clone(),
            client,
        }
    }

    pub fn name(&self) -> &'static str {
        self.0.name
    }

    pub fn size(&self) -> usize {
        self.0.state.lock().size
    }

    pub fn used(&self) -> usize {
        let state = self.0.state.lock();
        state.size - state.free
    }

    pub fn refusals(&self) -> u64 {
        self.0.refusals.get()
    }

    fn refuse(&self, bytes: usize) -> ServiceError {
        self.0.refusals.inc();
        let message = format!(
            "no memory for {bytes} bytes of {}: this client's share is in use; nothing was applied, retry later or \
             with fewer requests at once",
            self.0.name
        );
        ServiceError::new(ErrorCode::HotServer, message)
    }
}

impl Account {
    /// A lease of no bytes yet.
    pub fn lease(&self) -> Lease {
        Lease {
            account: self.clone(),
            bytes: 0,
            asked: None,
        }
    }

    /// Whether the bytes would fit if the client's own share did not count.
    pub fn has_room_in_family(&self, bytes: usize) -> bool {
        let state = self.budget.0.state.lock();
        let held = state.clients.get(&self.client).map_or(0, |share| share.held);
        let left = state.free.saturating_sub(bytes);
        state.free >= bytes && state.of_family(self.client, held) + bytes <= left.saturating_mul(FAMILY_SHARE)
    }

    /// For a client that loses something for lack of memory, without having been refused a lease.
    pub fn count_refusal(&self) {
        self.budget.0.refusals.inc();
    }

    /// A lease that only the share of the client's family limits, so that a single tenant can use most of the budget.
    pub fn try_lease_for_family(&self, bytes: usize) -> Option<Lease> {
        let mut lease = self.lease();
        lease.try_by(Rule::Family, bytes).then_some(lease)
    }

    /// A lease for bytes that exist already, and so cannot wait.
    pub fn lease_now(&self, bytes: usize) -> Result<Lease, ServiceError> {
        let mut lease = self.lease();
        if lease.try_by(Rule::Ahead, bytes) {
            Ok(lease)
        } else {
            Err(self.budget.refuse(bytes))
        }
    }
}

impl Lease {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it neither holds bytes nor waits for any.
    pub fn is_idle(&self) -> bool {
        self.bytes == 0 && self.asked.is_none()
    }

    /// Moves everything into a new lease, and leaves this one idle.
    pub fn take(&mut self) -> Self {
        let idle = self.account.lease();
        std::mem::replace(self, idle)
    }

    /// Grows to at least `bytes`, if that needs no waiting.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        self.try_by(Rule::by_size(bytes.saturating_sub(self.bytes)), bytes)
    }

    /// The same out of turn, like [`Account::lease_now`].
    pub fn try_grow_now(&mut self, bytes: usize) -> bool {
        self.try_by(Rule::Ahead, bytes)
    }

    /// Like [`try_grow`](Self::try_grow), but only while half of the budget stays free beyond what the client holds.
    /// So its share has room for a further quarter of the budget.
    pub fn try_grow_spare(&mut self, bytes: usize) -> bool {
        self.try_by(Rule::Spare, bytes)
    }

    /// The same out of turn and beyond the client's share, while a third of the budget stays free. For a lease that has
    /// had its turn, and is about to shrink to what it really needs.
    pub fn try_grow_briefly(&mut self, bytes: usize) -> bool {
        self.try_by(Rule::Briefly, bytes)
    }

    fn try_by(&mut self, rule: Rule, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let mut state = self.account.budget.0.state.lock();
        let is_taken = state.take(self.account.client, bytes - self.bytes, rule);
        if is_taken {
            self.bytes = bytes;
        }
        is_taken
    }

    /// Ready when it has at least `bytes`. It keeps its place in the queue until it is resized or dropped.
    pub fn poll_grow(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<()> {
        if bytes <= self.bytes {
            return Poll::Ready(());
        }
        let client = self.account.client;
        let mut state = self.account.budget.0.state.lock();
        if let Some(asked) = self.asked {
            let share = state.clients.get_mut(&client);
            if let Some((_, waker)) = share.and_then(|share| share.waiting.get_mut(&asked.number)) {
                waker.clone_from(cx.waker());
                return Poll::Pending;
            }
            self.asked = None;
            self.bytes += asked.bytes;
        }
        let missing = bytes.saturating_sub(self.bytes);
        if missing == 0 || state.take(client, missing, Rule::by_size(missing)) {
            self.bytes += missing;
            return Poll::Ready(());
        }
        self.asked = Some(state.queue(client, missing, cx.waker().clone()));
        Poll::Pending
    }

    /// Waits until it has at least `bytes`. Cancel safe.
    pub async fn grow(&mut self, bytes: usize) {
        poll_fn(|cx| self.poll_grow(cx, bytes)).await;
    }

    /// The same, but suspends [kept turns](Budget::keeping_turns) at a standstill. Otherwise a client that waits for the
    /// memory of stalled readers would hold up all others, whose amounts are free.
    pub async fn grow_or_make_way(&mut self, bytes: usize) {
        loop {
            let returns = self.account.budget.0.state.lock().returns;
            if timeout(STANDSTILL, self.grow(bytes)).await.is_ok() {
                return;
            }
            let served = self.account.budget.0.state.lock().make_way(returns);
            served.into_iter().for_each(Waker::wake);
        }
    }

    /// The same, but refuses after the budget's time to wait, with nothing applied.
    pub async fn grow_in_time(&mut self, bytes: usize) -> Result<(), ServiceError> {
        self.grow_within(bytes, Duration::MAX).await
    }

    /// The same, with a time that may be shorter.
    pub async fn grow_within(&mut self, bytes: usize, patience: Duration) -> Result<(), ServiceError> {
        let wait = self.account.budget.0.wait.min(patience);
        let grown = timeout(wait, self.grow_or_make_way(bytes)).await;
        grown.map_err(|_| self.account.budget.refuse(bytes))
    }

    /// Stops waiting, and gives back what it has beyond `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        if bytes >= self.bytes && self.asked.is_none() {
            return;
        }
        let client = self.account.client;
        let mut state = self.account.budget.0.state.lock();
        if let Some(asked) = self.asked.take()
            && !state.leave(client, asked.number)
        {
            self.bytes += asked.bytes;
        }
        let surplus = self.bytes.saturating_sub(bytes);
        self.bytes -= surplus;
        state.give_back(client, surplus);
        let served = state.serve();
        drop(state);
        served.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

impl State {
    /// What the client's whole family holds. The client itself holds `held`.
    fn of_family(&self, client: Client, held: usize) -> usize {
        let family = client.family();
        let by_issuer = match self.clients.get(&family) {
            _ if family == client => held,
            issuer => issuer.map_or(0, |share| share.held),
        };
        by_issuer + self.issued.get(&family).copied().unwrap_or(0)
    }

    fn allows(&self, client: Client, held: usize, bytes: usize, rule: Rule) -> bool {
        let Some(left) = self.free.checked_sub(bytes) else {
            return false;
        };
        let of_family = self.of_family(client, held);
        let fits = |share: usize| {
            (held == 0 || held + bytes <= share)
                && (of_family == 0 || of_family + bytes <= share.saturating_mul(FAMILY_SHARE))
        };
        match rule {
            Rule::Spare => of_family + bytes + self.size / 2 <= left,
            Rule::InTurn => fits(left),
            Rule::Ahead => fits(left + left / 8),
            Rule::Briefly => left >= self.size / 3,
            // The last lease may exceed the share, or a small budget would have room for only one. A reserve stays for
            // families that hold little.
            Rule::Family => {
                let reserve = self.size / RESERVED_PART;
                of_family <= self.free.saturating_mul(FAMILY_SHARE)
                    && (left >= reserve || of_family + bytes <= reserve)
            }
        }
    }

    /// Whether nobody may pass this client, which waits.
    fn keeps_its_turn(&self, client: Client) -> bool {
        let share = &self.clients[&client];
        let first = share.waiting.values().next();
        self.keeps_turns
            && self.of_family(client, share.held) == 0
            && first.is_some_and(|(bytes, _)| *bytes <= self.size)
            && self.passing_until.is_none_or(|until| until <= Instant::now())
    }

    /// Suspends kept turns if the count of returns is still `returns`. Returns the wakers of those that are served.
    fn make_way(&mut self, returns: u64) -> Vec<Waker> {
        if !self.keeps_turns || self.returns != returns {
            return Vec::new();
        }
        self.passing_until = Some(Instant::now() + PASSING);
        self.serve()
    }

    /// Takes the bytes if the client may have them now.
    fn take(&mut self, client: Client, bytes: usize, rule: Rule) -> bool {
        let share = self.clients.get(&client);
        let (held, waits) = share.map_or((0, false), |share| (share.held, !share.waiting.is_empty()));
        let is_behind =
            || waits || (self.keeps_turns && self.turns.iter().any(|other| self.keeps_its_turn(*other)));
        if (matches!(rule, Rule::InTurn) && is_behind()) || !self.allows(client, held, bytes, rule) {
            return false;
        }
        if client == Client::Followers && held + bytes > self.size / FOLLOWERS_PART {
            return false;
        }
        self.hold(client, bytes);
        true
    }

    fn hold(&mut self, client: Client, bytes: usize) {
        self.free -= bytes;
        self.clients.entry(client).or_default().held += bytes;
        if client.family() != client {
            *self.issued.entry(client.family()).or_default() += bytes;
        }
    }

    fn give_back(&mut self, client: Client, bytes: usize) {
        self.free += bytes;
        self.returns += u64::from(bytes > SMALL_BYTES);
        if let Entry::Occupied(mut share) = self.clients.entry(client) {
            share.get_mut().held -= bytes;
            if share.get().held == 0 && share.get().waiting.is_empty() {
                share.remove();
            }
        }
        if client.family() != client
            && let Entry::Occupied(mut held) = self.issued.entry(client.family())
        {
            *held.get_mut() -= bytes;
            if *held.get() == 0 {
                held.remove();
            }
        }
    }

    fn queue(&mut self, client: Client, bytes: usize, waker: Waker) -> Asked {
        let number = self.next;
        self.next += 1;
        let share = self.clients.entry(client).or_default();
        if share.waiting.is_empty() {
            self.turns.push_back(client);
        }
        share.waiting.insert(number, (bytes, waker));
        Asked { number, bytes }
    }

    /// Removes a lease from the queue. `false` if it was served before.
    fn leave(&mut self, client: Client, number: u64) -> bool {
        let Some(share) = self.clients.get_mut(&client) else {
            return false;
        };
        let was_waiting = share.waiting.remove(&number).is_some();
        if was_waiting && share.waiting.is_empty() {
            self.turns.retain(|waits| *waits != client);
        }
        was_waiting
    }

    /// Takes the bytes for those that can have them now, and returns their wakers.
    fn serve(&mut self) -> Vec<Waker> {
        let mut served = Vec::new();
        // Those before it cannot be served, and keep their places.
        let mut at = 0;
        while let Some(&client) = self.turns.get(at) {
            let share = &self.clients[&client];
            let first = share.waiting.values().next();
            if !first.is_some_and(|(bytes, _)| self.allows(client, share.held, *bytes, Rule::InTurn)) {
                if self.keeps_its_turn(client) {
                    break;
                }
                at += 1;
                continue;
            }
            let share = self.clients.entry(client).or_default();
            let first = share.waiting.pop_first();
            self.turns.remove(at);
            if !share.waiting.is_empty() {
                self.turns.push_back(client);
            }
            if let Some((_, (bytes, waker))) = first {
                self.hold(client, bytes);
                served.push(waker);
            }
        }
        served
    }
}
