//! What was used, as `/v1/metrics…` tells it. Times are in seconds since the Unix epoch.

use serde::{Deserialize, Serialize};

/// The resolution of a usage series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Interval {
    /// One point per minute.
    Minute,
    /// One point per hour.
    Hour,
    /// One point per day.
    Day,
}

/// The unit of a usage series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Unit {
    /// A number of bytes.
    Bytes,
    /// A number of operations.
    Operations,
}

/// A time and the value that begins there, or holds there.
pub type Point = (u32, u64);

/// Sums over intervals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accumulation {
    pub name: String,
    pub unit: Unit,
    pub interval: Interval,
    pub values: Vec<Point>,
}

/// What was read off at times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gauge {
    pub name: String,
    pub unit: Unit,
    pub values: Vec<Point>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    pub name: String,
    pub values: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Metric {
    Accumulation(Accumulation),
    Gauge(Gauge),
    Label(Label),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricsResponse {
    pub values: Vec<Metric>,
}
