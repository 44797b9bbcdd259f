//! What one name uses of what it may.

use std::array;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::LimitKey;
use super::rules::{Kind, Limit};

/// What is limited by the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rate {
    AppendBytes,
    AppendBatches,
    ReadBytes,
}

impl Rate {
    pub const ALL: [Self; 3] = [Self::AppendBytes, Self::AppendBatches, Self::ReadBytes];

    /// For people: `10 appends a second`.
    fn text(self, allowed: u64) -> String {
        match self {
            Self::AppendBytes => format!("{} of appends per second", bytesize::ByteSize(allowed)),
            Self::AppendBatches => format!("{allowed} appends per second"),
            Self::ReadBytes => format!("{} of reads per second", bytesize::ByteSize(allowed)),
        }
    }
}

/// Something for each [`Rate`].
pub type Each<T> = [T; Rate::ALL.len()];

/// Whoever was idle may use what a second allows at once.
const SAVED: Duration = Duration::from_secs(1);
/// Nothing is paid off later than this: a limit may be raised meanwhile.
const DEBT_MAX: Duration = Duration::from_secs(60);
/// A demand is judged over this time at least.
const LOOKS_APART: Duration = Duration::from_millis(500);
/// However much is asked for elsewhere, a node may use this part of a rate: somebody may just have come.
const PART_MIN: f64 = 0.05;
/// How much of a demand is forgotten with each look at it.
const FORGOTTEN: f64 = 0.5;

/// What the clients of one or several nodes ask for.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Demand {
    /// A second.
    pub rates: Each<f64>,
    pub sessions: u64,
}

impl Demand {
    pub fn add(&mut self, other: &Self) {
        for (sum, rate) in self.rates.iter_mut().zip(other.rates) {
            *sum += rate;
        }
        self.sessions += other.sessions;
    }
}

/// Takes are paid for with time: the next may come when all before it are paid for. So a take of any size passes, and is
/// made up for afterwards.
pub struct Meter {
    kind: Kind,
    state: Mutex<State>,
}

struct State {
    limit: Limit,
    /// When all that was taken is paid for.
    paid: Each<Instant>,
    /// What was asked for since the last look, refused or not.
    asked: Each<u64>,
    looked: Instant,
    own: Demand,
    /// Of the other nodes.
    others: Demand,
}

/// What has to be waited for.
#[derive(Debug, PartialEq, Eq)]
pub struct Exceeded {
    pub key: LimitKey,
    pub after: Duration,
    pub why: String,
}

impl Meter {
    pub fn new(kind: Kind, limit: Limit, now: Instant) -> Self {
        Self {
            kind,
            state: Mutex::new(State {
                limit,
                paid: [saved(now); 3],
                asked: [0; 3],
                looked: now,
                own: Demand::default(),
                others: Demand::default(),
            }),
        }
    }

    pub fn limit(&self) -> Limit {
        self.state.lock().limit
    }

    pub fn change(&self, limit: Limit) {
        self.state.lock().limit = limit;
    }

    /// Whether something of this may be taken now.
    pub fn ask(&self, amounts: &Each<u64>, now: Instant) -> Result<(), Exceeded> {
        let mut state = self.state.lock();
        let wanted = Rate::ALL.into_iter().filter(|rate| amounts[*rate as usize] > 0);
        let latest = wanted
            .filter(|rate| state.limit.of(*rate).is_some())
            .max_by_key(|rate| state.paid[*rate as usize]);
        match latest.map(|rate| (rate, state.paid[rate as usize])) {
            Some((rate, paid)) if paid > now => {
                state.note(amounts);
                let allowed = rate.text(state.limit.of(rate).unwrap_or_default());
                Err(Exceeded {
                    key: rate.into(),
                    after: paid - now,
                    why: format!(
                        "rate limit exceeded: the {} is limited to {allowed}",
                        self.kind.as_str()
                    ),
                })
            }
            _ => Ok(()),
        }
    }

    /// Takes these amounts, whatever was taken before.
    pub fn take(&self, amounts: &Each<u64>, now: Instant) {
        let mut state = self.state.lock();
        state.note(amounts);
        for rate in Rate::ALL {
            let amount = amounts[rate as usize];
            let Some(allowed) = state.limit.of(rate).filter(|_| amount > 0) else {
                continue;
            };
            let cost = state.cost(rate, allowed, amount);
            let paid = &mut state.paid[rate as usize];
            *paid = ((*paid).max(saved(now)) + cost).min(now + DEBT_MAX);
        }
    }

    /// Gives back what was taken and not used.
    pub fn give_back(&self, amounts: &Each<u64>) {
        let mut state = self.state.lock();
        for rate in Rate::ALL {
            let amount = amounts[rate as usize];
            let asked = &mut state.asked[rate as usize];
            *asked = asked.saturating_sub(amount);
            if let Some(allowed) = state.limit.of(rate).filter(|_| amount > 0) {
                let paid = state.paid[rate as usize];
                let cost = state.cost(rate, allowed, amount);
                state.paid[rate as usize] = paid.checked_sub(cost).unwrap_or(paid);
            }
        }
    }

    /// What is asked for on this node a second, and in how many of `sessions`.
    pub fn look(&self, sessions: u64, now: Instant) -> Demand {
        let mut state = self.state.lock();
        let passed = now.duration_since(state.looked).as_secs_f64();
        if passed >= LOOKS_APART.as_secs_f64() {
            let asked = std::mem::take(&mut state.asked);
            let before = state.own.rates;
            state.own.rates = array::from_fn(|rate| {
                before[rate] * FORGOTTEN + asked[rate] as f64 / passed * (1.0 - FORGOTTEN)
            });
            state.looked = now;
        }
        state.own.sessions = sessions;
        state.own
    }

    /// What the clients of the other nodes ask for.
    pub fn hear(&self, others: Demand) {
        self.state.lock().others = others;
    }

    /// Refuses one more session than there may be in the cluster.
    pub fn check_sessions(&self, here: u64) -> Result<(), String> {
        let state = self.state.lock();
        match state.limit.sessions {
            Some(most) if here + state.others.sessions >= most => {
                let kind = self.kind.as_str();
                Err(format!(
                    "session limit reached: the {kind} is limited to {most} concurrent sessions"
                ))
            }
            _ => Ok(()),
        }
    }

    /// Whether everything is as for a name that nobody has used.
    pub fn is_idle(&self, now: Instant) -> bool {
        let state = self.state.lock();
        state.paid.iter().all(|paid| *paid + SAVED <= now)
    }
}

/// From when on nothing was used, for somebody who was idle until now.
fn saved(now: Instant) -> Instant {
    now.checked_sub(SAVED).unwrap_or(now)
}

impl Limit {
    fn of(&self, rate: Rate) -> Option<u64> {
        match rate {
            Rate::AppendBytes => self.append_bytes.map(|bytes| bytes.0),
            Rate::AppendBatches => self.append_batches,
            Rate::ReadBytes => self.read_bytes.map(|bytes| bytes.0),
        }
    }
}

impl State {
    fn note(&mut self, asked: &Each<u64>) {
        for (sum, asked) in self.asked.iter_mut().zip(asked) {
            *sum += asked;
        }
    }

    /// The time that pays for so much.
    fn cost(&self, rate: Rate, allowed: u64, amount: u64) -> Duration {
        let cost = amount as f64 / (allowed as f64 * self.part(rate, allowed)).max(f64::MIN_POSITIVE);
        Duration::from_secs_f64(cost.min(DEBT_MAX.as_secs_f64()))
    }

    /// This node's part of a rate: as much as its part of the demand, or all that the others leave.
    fn part(&self, rate: Rate, allowed: u64) -> f64 {
        let (own, others) = (self.own.rates[rate as usize], self.others.rates[rate as usize]);
        let left = 1.0 - others / allowed.max(1) as f64;
        if others > 0.0 {
            (own / (own + others)).max(left).max(PART_MIN)
        } else {
            1.0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn bytes(amount: u64) -> Each<u64> {
        [amount, 1, 0]
    }

    fn meter(append_bytes: u64, now: Instant) -> Meter {
        let limit = Limit {
            append_bytes: Some(bytesize::ByteSize(append_bytes)),
            ..Limit::default()
        };
        Meter::new(Kind::Basin, limit, now)
    }

    /// Takes as much as it may, 100 bytes at a time, for so many seconds.
    fn taken(meter: &Meter, from: Instant, seconds: u32) -> u64 {
        let mut taken = 0;
        for at in 0..seconds * 1000 {
            let now = from + Duration::from_millis(at.into());
            while meter.ask(&bytes(100), now).is_ok() {
                meter.take(&bytes(100), now);
                taken += 100;
            }
        }
        taken
    }

    #[test]
    fn a_rate_holds_over_time_and_a_second_can_be_saved() {
        let now = Instant::now() + Duration::from_secs(10);
        let limited = meter(10_000, now);
        let taken = taken(&limited, now, 20);
        assert!((200_000..=210_100).contains(&taken), "{taken}");
    }

    #[test]
    fn a_take_of_any_size_passes_and_is_made_up_for() {
        let now = Instant::now() + Duration::from_secs(10);
        let limited = meter(1000, now);
        limited.ask(&bytes(5000), now).unwrap();
        limited.take(&bytes(5000), now);
        let refused = limited.ask(&bytes(1), now).unwrap_err();
        assert_eq!(refused.after, Duration::from_secs(4));
        assert_eq!(
            refused.why,
            "rate limit exceeded: the basin is limited to 1000 B of appends per second"
        );
        assert!(limited.ask(&bytes(1), now + refused.after).is_ok());
        limited.ask(&[0, 0, 9], now).unwrap();
    }

    #[test]
    fn nodes_share_a_rate_by_what_their_clients_ask_for() {
        let mut now = Instant::now() + Duration::from_secs(10);
        let nodes = [meter(10_000, now), meter(10_000, now), meter(10_000, now)];
        let mut last = 0;
        for _ in 0..10 {
            // The third has no clients.
            last = nodes[..2].iter().map(|node| taken(node, now, 1)).sum();
            now += Duration::from_secs(1);
            let demands: Vec<_> = nodes.iter().map(|node| node.look(1, now)).collect();
            for (at, node) in nodes.iter().enumerate() {
                let mut others = Demand::default();
                let all = demands.iter().enumerate();
                all.filter(|(other, _)| *other != at)
                    .for_each(|(_, demand)| others.add(demand));
                node.hear(others);
            }
        }
        assert!((9_000..=11_500).contains(&last), "{last}");
        assert!(taken(&nodes[2], now, 1) > 0, "whoever comes finds something");
        assert!(nodes[0].check_sessions(1).is_ok());
        nodes[0].change(Limit {
            sessions: Some(4),
            ..Limit::default()
        });
        assert!(nodes[0].check_sessions(1).is_ok());
        assert!(nodes[0].check_sessions(2).is_err(), "two are elsewhere");
    }
}
