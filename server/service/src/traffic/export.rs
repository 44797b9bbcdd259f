//! The request metrics as Prometheus sees them.
//!
//! `rate()` misses the first event of a series that did not exist before it. So the metrics for alerts have few labels
//! and always have all their series, while the detailed ones leave out those that are still zero.

use millrace_api::config::StorageClass;
use millrace_api::error::ErrorCode;
use millrace_server_base::metrics::{Labels, Registry, Samples};
use millrace_wal::LatencySnapshot;

use super::Traffic;
use super::counts::Counts;
use super::labels::{Action, Code, Protocol};

const SESSIONS: [(Action, Protocol); 5] = [
    (Action::AppendSession, Protocol::S2s),
    (Action::AppendSession, Protocol::Grpc),
    (Action::ReadSession, Protocol::S2s),
    (Action::ReadSession, Protocol::Sse),
    (Action::ReadSession, Protocol::Grpc),
];

impl Traffic {
    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "API requests that have ended. A session counts once, and each batch that it appends counts as \
                    an append";
        metrics.counters("requests", help, |traffic| requests(traffic.sum()));
        let help =
            "The requests of millrace_requests_total by code alone. Every series exists from the start";
        metrics.counters("responses", help, |traffic| responses(&traffic.sum()));
        let help = "Latency from the head of a request to the head of its response, and of each batch of an append \
                    session. Excludes sessions and reads that may wait for records";
        metrics.latencies("request", help, |traffic| latencies(traffic.sum()));
        let help = "Latency of appends, also in sessions, from the received batch to its outcome. Excludes waiting \
                    for rate limits";
        metrics.latencies("append", help, |traffic| appends(traffic.sum()));
        let help = "Open append and read sessions";
        metrics.gauges("sessions", help, |traffic| sessions(traffic.sum()));
        let help =
            "Requests and sessions refused because the access token was missing, invalid or out of scope";
        metrics.counters("auth_refusals", help, |traffic| auth_refusals(&traffic.sum()));
        let help = "Metered bytes of appends acknowledged to this node's clients";
        metrics.counter("appended_bytes", help, |traffic| traffic.sum().appended_bytes);
        let help = "Metered bytes of records read by this node's clients";
        metrics.counter("read_bytes", help, |traffic| traffic.sum().read_bytes);
        let help = "Access log lines dropped because the log was too slow or could not be written";
        metrics.counter("access_log_lines_dropped", help, |traffic| {
            traffic.0.log.as_ref().map_or(0, |log| log.dropped())
        });
    }

    fn sum(&self) -> Counts {
        let mut sum = Counts::default();
        self.0.counts.for_each(|counts| sum.add(counts));
        sum
    }
}

fn routes() -> impl Iterator<Item = (Action, Protocol)> {
    Action::all().flat_map(|action| Protocol::ALL.map(|protocol| (action, protocol)))
}

/// Whether the route is exported before it is used, so that a metric is never empty.
fn is_always_shown(action: Action, protocol: Protocol) -> bool {
    action == Action::APPEND && protocol != Protocol::Sse
}

fn of_route(action: Action, protocol: Protocol) -> Labels {
    vec![("operation", action.name()), ("protocol", protocol.name().into())]
}

fn of_code(code: Code) -> Labels {
    vec![
        ("code", code.name().into()),
        ("status", code.status().to_string()),
    ]
}

fn requests(mut counts: Counts) -> Samples<u64> {
    let mut samples = Vec::new();
    for (action, protocol) in routes() {
        for (code, count) in Code::all().zip(counts.route(action, protocol).requests) {
            if count > 0 || (code == Code::Ok && is_always_shown(action, protocol)) {
                samples.push(([of_route(action, protocol), of_code(code)].concat(), count));
            }
        }
    }
    samples
}

fn responses(counts: &Counts) -> Samples<u64> {
    let sample = |code| (of_code(code), counts.responses(code));
    Code::all().map(sample).collect()
}

fn latencies(mut counts: Counts) -> Samples<LatencySnapshot> {
    let sample = |(action, protocol)| {
        let latency = counts.route(action, protocol).latency.snapshot();
        let is_shown = latency.count > 0 || is_always_shown(action, protocol);
        is_shown.then(|| (of_route(action, protocol), latency))
    };
    routes().filter_map(sample).collect()
}

fn appends(mut counts: Counts) -> Samples<LatencySnapshot> {
    let classes = [
        ("standard", StorageClass::Standard),
        ("express", StorageClass::Express),
    ];
    let samples =
        classes.map(|(name, class)| (vec![("class", name.to_owned())], counts.appends(class).snapshot()));
    samples.into()
}

fn sessions(mut counts: Counts) -> Samples<u64> {
    let samples = SESSIONS.map(|(action, protocol)| {
        // A scrape may see the end of a session on one thread without its beginning on another.
        let open = u64::try_from(counts.route(action, protocol).sessions).unwrap_or(0);
        (of_route(action, protocol), open)
    });
    samples.into()
}

fn auth_refusals(counts: &Counts) -> Samples<u64> {
    let refused = |code| counts.responses(Code::Api(code));
    let reasons = [
        ("missing", counts.without_token),
        ("invalid", refused(ErrorCode::Authn) - counts.without_token),
        ("scope", refused(ErrorCode::PermissionDenied)),
    ];
    let samples = reasons.map(|(reason, count)| (vec![("reason", reason.to_owned())], count));
    samples.into()
}
