//! The request metrics of one thread, as plain numbers.

use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_wal::LatencySnapshot;

use super::labels::{Action, Code, Protocol};

/// Upper bounds of the latency buckets. The alerts need 100 ms and 1 s among them.
const BOUNDS_MICROS: [u64; 15] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000, 30_000_000,
];

#[derive(Clone, Default)]
pub(super) struct Histogram {
    buckets: [u64; BOUNDS_MICROS.len() + 1],
    sum_micros: u64,
}

impl Histogram {
    pub fn observe(&mut self, took: Duration) {
        let micros = took.as_secs() * 1_000_000 + u64::from(took.subsec_micros());
        let bucket = BOUNDS_MICROS.iter().position(|bound| micros <= *bound);
        self.buckets[bucket.unwrap_or(BOUNDS_MICROS.len())] += 1;
        self.sum_micros += micros;
    }

    pub fn add(&mut self, other: &Self) {
        for (sum, count) in self.buckets.iter_mut().zip(other.buckets) {
            *sum += count;
        }
        self.sum_micros += other.sum_micros;
    }

    pub fn snapshot(&self) -> LatencySnapshot {
        let bounds = BOUNDS_MICROS.into_iter().map(Duration::from_micros);
        LatencySnapshot {
            buckets: bounds.chain([Duration::MAX]).zip(self.buckets).collect(),
            count: self.buckets.iter().sum(),
            sum: Duration::from_micros(self.sum_micros),
        }
    }
}

/// The requests of one action and protocol.
#[derive(Clone)]
pub(super) struct Route {
    /// By the index of their code.
    pub requests: [u64; Code::COUNT],
    pub latency: Histogram,
    /// Sessions that began, less those that ended. They may do so on different threads.
    pub sessions: i64,
}

pub(super) struct Counts {
    routes: Vec<Route>,
    standard: Histogram,
    express: Histogram,
    pub appended_bytes: u64,
    pub read_bytes: u64,
    /// Requests that were refused because they had no token.
    pub without_token: u64,
}

impl Default for Counts {
    fn default() -> Self {
        let route = Route {
            requests: [0; Code::COUNT],
            latency: Histogram::default(),
            sessions: 0,
        };
        Self {
            routes: vec![route; Action::COUNT * Protocol::ALL.len()],
            standard: Histogram::default(),
            express: Histogram::default(),
            appended_bytes: 0,
            read_bytes: 0,
            without_token: 0,
        }
    }
}

impl Counts {
    pub fn route(&mut self, action: Action, protocol: Protocol) -> &mut Route {
        &mut self.routes[action.index() * Protocol::ALL.len() + protocol as usize]
    }

    pub fn appends(&mut self, class: StorageClass) -> &mut Histogram {
        match class {
            StorageClass::Standard => &mut self.standard,
            StorageClass::Express => &mut self.express,
        }
    }

    /// Requests of all routes that ended with this code.
    pub fn responses(&self, code: Code) -> u64 {
        self.routes.iter().map(|route| route.requests[code.index()]).sum()
    }

    pub fn add(&mut self, other: &Self) {
        for (sum, route) in self.routes.iter_mut().zip(&other.routes) {
            for (sum, count) in sum.requests.iter_mut().zip(&route.requests) {
                *sum += count;
            }
            sum.latency.add(&route.latency);
            sum.sessions += route.sessions;
        }
        self.standard.add(&other.standard);
        self.express.add(&other.express);
        self.appended_bytes += other.appended_bytes;
        self.read_bytes += other.read_bytes;
        self.without_token += other.without_token;
    }
}
