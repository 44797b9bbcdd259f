//! The output of `millrace top`, as a table and as JSON.

use bytesize::ByteSize;
use millrace_api::printable;
use millrace_server_base::top::{Bounds, Kind, Measure};
use serde::Serialize;

use super::{Counted, Load, Missing};
use crate::admin::table::table;

/// It is serialized for `--json`.
#[derive(Serialize)]
pub(super) struct View<'a> {
    rows: Vec<Row<'a>>,
    total: Rates<f64>,
    nodes: &'a [Counted],
    missing: &'a [Missing],
    #[serde(skip)]
    kind: Kind,
    #[serde(skip)]
    load: &'a Load,
}

#[derive(Serialize)]
struct Row<'a> {
    name: &'a str,
    #[serde(flatten)]
    rates: Rates<Range>,
}

#[derive(Serialize)]
struct Rates<T> {
    appended_bytes_per_second: T,
    read_bytes_per_second: T,
    requests_per_second: T,
}

#[derive(Clone, Copy, Serialize)]
struct Range {
    min: f64,
    max: f64,
}

impl<T: Copy> Rates<T> {
    fn new([appended, read, requests]: [T; 3]) -> Self {
        Self {
            appended_bytes_per_second: appended,
            read_bytes_per_second: read,
            requests_per_second: requests,
        }
    }

    fn cells(&self, name: &str, range: impl Fn(T) -> Range) -> Vec<String> {
        vec![
            range(self.appended_bytes_per_second).text(bytes),
            range(self.read_bytes_per_second).text(bytes),
            range(self.requests_per_second).text(count),
            name.to_owned(),
        ]
    }
}

impl Range {
    fn text(self, show: fn(f64) -> String) -> String {
        match (show(self.min), show(self.max)) {
            (min, max) if min == max => min,
            (min, max) => format!("{min} to {max}"),
        }
    }
}

fn bytes(rate: f64) -> String {
    ByteSize(rate.round() as u64).to_string()
}

fn count(rate: f64) -> String {
    format!("{rate:.1}")
}

impl<'a> View<'a> {
    pub fn new(load: &'a Load, kind: Kind, by: Measure, limit: usize) -> Self {
        let row = |name: &'a str| Row {
            name,
            rates: Rates::new(load.rates.each_ref().map(|rates| {
                let Bounds { min, max } = rates.of(name);
                Range { min, max }
            })),
        };
        let ranked = load.rates[by as usize].ranked();
        Self {
            rows: ranked.into_iter().take(limit).map(row).collect(),
            total: Rates::new(load.rates.each_ref().map(|rates| rates.total)),
            nodes: &load.nodes,
            missing: &load.missing,
            kind,
            load,
        }
    }

    pub fn text(&self) -> String {
        let (name, all) = match self.kind {
            Kind::Streams => ("STREAM", "(all streams)"),
            Kind::Basins => ("BASIN", "(all basins)"),
            Kind::Tokens => ("TOKEN", "(all tokens)"),
            Kind::Clients => ("CLIENT", "(all clients)"),
        };
        let rows = self
            .rows
            .iter()
            .map(|row| row.rates.cells(row.name, |range| range));
        let total = self.total.cells(all, |rate| Range { min: rate, max: rate });
        let rows: Vec<_> = rows.chain([total]).collect();
        let mut text = table(&["APPENDED/S", "READ/S", "REQUESTS/S", name], &rows, &[0, 1, 2]);
        let seconds = self.nodes.iter().map(|node| node.seconds);
        let shortest = seconds.clone().fold(f64::INFINITY, f64::min);
        let span = Range {
            min: shortest,
            max: seconds.fold(0.0, f64::max),
        };
        text += &format!(
            "\nMean of the last {} s; nodes counted: {} of {}.\n",
            span.text(|seconds| format!("{seconds:.0}")),
            self.nodes.len(),
            self.nodes.len() + self.missing.len(),
        );
        text + &missing(self.load)
    }
}

/// A line for each node that is not in the sums.
pub(super) fn missing(load: &Load) -> String {
    let line = |missing: &Missing| {
        let Missing {
            node,
            address,
            reason,
        } = missing;
        printable::line(&format!("Node {node} at {address} is not counted: {reason}")) + "\n"
    };
    load.missing.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::admin::client::{CallError, Failure};
    use crate::admin::pb;

    fn answer(seconds: f64, unlisted_max: f64, listed: &[(&str, f64)]) -> pb::TopResponse {
        let rate = |(name, rate): &(&str, f64)| pb::TopRate {
            name: (*name).to_owned(),
            min: *rate,
            max: *rate,
        };
        pb::TopResponse {
            seconds,
            requests: Some(pb::TopRates {
                total: 100.0,
                unlisted_max,
                listed: listed.iter().map(rate).collect(),
            }),
            ..pb::TopResponse::default()
        }
    }

    #[test]
    fn nodes_are_added_up_with_their_errors_and_missing_ones_are_named() {
        let answers = [
            Ok(answer(
                12.0,
                0.0,
                &[("b/a\x1b[2J", 50.0), ("b/both", 40.0), ("b/small", 1.0)],
            )),
            Ok(answer(17.0, 2.0, &[("b/both", 30.0)])),
            Err(CallError::new(Failure::Unsupported, "unknown method")),
            Err(CallError::new(Failure::Transient, "connection refused")),
        ];
        let mut load = Load::default();
        for (node, answer) in (1..).zip(answers) {
            let node = pb::Node {
                node,
                cluster_address: format!("n{node}:9080"),
                ..pb::Node::default()
            };
            load.add(&node, answer);
        }
        let view = View::new(&load, Kind::Streams, Measure::Requests, 2);
        let expected = r"APPENDED/S  READ/S    REQUESTS/S  STREAM
       0 B     0 B          70.0  b/both
       0 B     0 B  50.0 to 52.0  b/a\u{1b}[2J
       0 B     0 B         200.0  (all streams)

Mean of the last 12 to 17 s; nodes counted: 2 of 4.
Node 3 at n3:9080 is not counted: unknown method
Node 4 at n4:9080 is not counted: connection refused
";
        assert_eq!(view.text(), expected);
        let json = serde_json::to_value(&view).unwrap();
        assert_eq!(json["rows"][1]["name"], "b/a\x1b[2J");
        assert_eq!(
            json["rows"][1]["requests_per_second"],
            json!({"min": 50.0, "max": 52.0})
        );
        assert_eq!(json["missing"][1]["node"], 4);
    }
}
