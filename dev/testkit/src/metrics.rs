//! Asks a node what was used in the last hour.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use crate::http_client;

/// Longer than it takes until something is reported, unless it hangs.
const PATIENCE: Duration = Duration::from_secs(60);

/// The metrics of a set, by their names: `path` is that of a basin or stream.
pub struct Metrics(Vec<(String, Value)>);

impl Metrics {
    pub async fn of(node: SocketAddr, path: &str, set: &str) -> Self {
        let now = UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs();
        let query = format!("set={set}&start={}&end={}", now - 3600, now + 30);
        let answer = http_client::get(format!("http://{node}/v1/metrics{path}?{query}")).await;
        let answer = answer.expect("an answer");
        assert_eq!(answer.status(), 200, "{set} of {path:?}");
        let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
        let metrics = body["values"].as_array().expect("metrics").iter();
        let named = metrics.map(|metric| {
            let metric = metric.as_object().expect("an object").values().next();
            let metric = metric.expect("one kind").clone();
            (metric["name"].as_str().expect("a name").to_owned(), metric)
        });
        Self(named.collect())
    }

    fn values(&self, name: &str) -> &[Value] {
        let (_, metric) = self.0.iter().find(|(known, _)| known == name).expect(name);
        metric["values"].as_array().expect("values")
    }

    /// Everything that was counted.
    pub fn sum(&self, name: &str) -> u64 {
        let values = self.values(name).iter();
        values.map(|point| point[1].as_u64().expect("a number")).sum()
    }

    /// The last value; 0 if there is none.
    pub fn last(&self, name: &str) -> u64 {
        self.values(name)
            .last()
            .map_or(0, |point| point[1].as_u64().expect("a number"))
    }

    pub fn texts(&self, name: &str) -> Vec<String> {
        let values = self.values(name).iter();
        values
            .map(|text| text.as_str().expect("a text").to_owned())
            .collect()
    }
}

/// Asks until the answer is the expected one. It stays that.
pub async fn settles<T: PartialEq + std::fmt::Debug>(expected: T, ask: impl AsyncFn() -> T) {
    let settled = async {
        while ask().await != expected {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    if tokio::time::timeout(PATIENCE, settled).await.is_err() {
        assert_eq!(ask().await, expected, "in time");
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(ask().await, expected, "it stays so");
}
