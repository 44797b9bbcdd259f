//! One process's connection to a shared store, on which requests can be held, failed or left unanswered.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millrace_wal::{CreateOutcome, DeadKey, MemoryStore, Payload, ReadRange, StoreError, ZoneStore};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Create,
    Get,
    List,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The request has no effect.
    Fail,
    /// The request has no effect, and retrying does not help.
    Deny,
    /// The request takes effect, and the caller gets an error.
    LoseAnswer,
    /// The request reaches the store when the rule is removed.
    Hold,
}

#[derive(Debug, Clone)]
struct Rule {
    op: Op,
    prefix: String,
    fault: Fault,
}

#[derive(Debug)]
pub struct Link {
    store: Arc<MemoryStore>,
    rules: watch::Sender<Vec<Rule>>,
    /// Of a request, and again of its answer.
    delay: Mutex<Duration>,
    /// Makes random faults and delays, if present.
    chaos: Mutex<Option<Dice>>,
}

/// A seeded generator (SplitMix64).
#[derive(Debug)]
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    /// Usually short, sometimes longer than a lease or an attempt.
    fn delay(&mut self) -> Duration {
        let most = if self.below(40) == 0 { 8_000 } else { 40 };
        Duration::from_millis(self.below(most))
    }
}

impl Link {
    pub fn to(store: &Arc<MemoryStore>) -> Arc<Self> {
        Arc::new(Self {
            store: store.clone(),
            rules: watch::Sender::new(Vec::new()),
            delay: Mutex::default(),
            chaos: Mutex::default(),
        })
    }

    /// Applies to all requests of this kind for keys with this prefix. The rule that was set last wins.
    pub fn set(&self, op: Op, prefix: &str, fault: Fault) {
        let prefix = prefix.to_owned();
        self.rules
            .send_modify(|rules| rules.push(Rule { op, prefix, fault }));
    }

    pub fn cut(&self) {
        for op in [Op::Create, Op::Get, Op::List, Op::Delete] {
            self.set(op, "", Fault::Fail);
        }
    }

    /// Removes the rules for one kind of request.
    pub fn allow(&self, op: Op) {
        self.rules.send_modify(|rules| rules.retain(|rule| rule.op != op));
    }

    pub fn heal(&self) {
        self.rules.send_modify(Vec::clear);
    }

    pub fn slow_down(&self, delay: Duration) {
        *self.delay.lock() = delay;
    }

    pub fn disturb(&self, seed: u64) {
        *self.chaos.lock() = Some(Dice(seed));
    }

    /// A random fault, and the delays of a request and of its answer.
    fn draw(&self) -> (Option<Fault>, Duration, Duration) {
        let delay = *self.delay.lock();
        let mut chaos = self.chaos.lock();
        let Some(dice) = chaos.as_mut() else {
            return (None, delay, delay);
        };
        let fault = [Fault::Fail, Fault::LoseAnswer]
            .get(dice.below(16) as usize)
            .copied();
        (fault, dice.delay(), dice.delay())
    }

    /// Runs as a task, so that a request that was sent can take effect after its caller has gone.
    async fn send<T: Send + 'static>(
        &self,
        op: Op,
        key: &str,
        request: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let mut rules = self.rules.subscribe();
        let ruled = loop {
            let fault = fault_for(&rules.borrow_and_update(), op, key);
            if fault != Some(Fault::Hold) {
                break fault;
            }
            rules.changed().await.unwrap();
        };
        let (random, there, back) = self.draw();
        let fault = ruled.or(random);
        match fault {
            Some(Fault::Fail) => return Err(StoreError::Retry("failed on purpose".into())),
            Some(Fault::Deny) => return Err(StoreError::Denied("denied on purpose".into())),
            _ => {}
        }
        let sent = tokio::spawn(async move {
            pass(there).await;
            request.await
        });
        let answer = sent.await.unwrap();
        pass(back).await;
        match fault {
            Some(Fault::LoseAnswer) => Err(StoreError::Retry("lost on purpose".into())),
            _ => answer,
        }
    }
}

fn fault_for(rules: &[Rule], op: Op, key: &str) -> Option<Fault> {
    let rule = rules
        .iter()
        .rfind(|rule| rule.op == op && key.starts_with(&rule.prefix));
    rule.map(|rule| rule.fault)
}

async fn pass(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}

#[async_trait]
impl ZoneStore for Link {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        let (store, owned, payload) = (self.store.clone(), key.to_owned(), payload.clone());
        self.send(
            Op::Create,
            key,
            async move { store.create(&owned, &payload).await },
        )
        .await
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        let (store, owned) = (self.store.clone(), key.to_owned());
        self.send(Op::Get, key, async move { store.get(&owned, range).await })
            .await
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let (store, owned, after) = (self.store.clone(), prefix.to_owned(), after.map(str::to_owned));
        let request = async move { store.list(&owned, after.as_deref(), limit).await };
        self.send(Op::List, prefix, request).await
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        let (store, owned) = (self.store.clone(), key.to_owned());
        self.send(Op::Delete, key, async move { store.delete(&owned).await })
            .await
    }
}
