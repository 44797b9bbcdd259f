//! Usage of the account, a basin or a stream over time.
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
//! # #[tokio::main] async fn main() { with_node(|client, basin| async move {
//! use std::time::{Duration, SystemTime};
//! use millrace_client::usage::{BasinUsage, Interval, Period};
//!
//! let now = SystemTime::now();
//! let last_day = Period::new(now - Duration::from_secs(86_400)..now).interval(Interval::Hour);
//! for series in basin.usage(BasinUsage::AppendThroughput, last_day).await? {
//!     println!("{}: {:?}", series.name, series.points);
//! }
//! # drop(client); Ok(()) }).await }
//! ```

use std::ops::Range;
use std::time::SystemTime;

use millrace_api::grpc::{
    AccountUsageSet, BasinUsageSet, GetAccountUsageRequest, GetBasinUsageRequest, GetStreamUsageRequest,
    UsageInterval, UsagePeriod, UsageResponse, UsageSeries, UsageUnit,
};
pub use millrace_api::json::{Interval, Unit};

use crate::info::unix_ms;
use crate::retry::Safety;
use crate::{Basin, Client, Error, Stream, rpc};

/// The time range and resolution of a usage query.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Period(UsagePeriod);

impl Period {
    /// Creates a period, which must be at most 90 days long and not in the future.
    pub fn new(range: Range<SystemTime>) -> Self {
        let seconds = |time| Some(u32::try_from(unix_ms(time) / 1000).unwrap_or(u32::MAX));
        Self(UsagePeriod {
            start: seconds(range.start),
            end: seconds(range.end),
            ..UsagePeriod::default()
        })
    }

    /// Sets the interval between points. Storage is available only by hour for a basin, and by minute for a stream.
    pub fn interval(mut self, interval: Interval) -> Self {
        self.0.set_interval(match interval {
            Interval::Minute => UsageInterval::Minute,
            Interval::Hour => UsageInterval::Hour,
            Interval::Day => UsageInterval::Day,
        });
        self
    }
}

/// The metric that [`Basin::usage`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BasinUsage {
    /// Stored bytes.
    Storage,
    /// The number of appends.
    AppendOps,
    /// The number of reads.
    ReadOps,
    /// Bytes appended.
    AppendThroughput,
    /// Bytes read.
    ReadThroughput,
    /// The number of other operations, such as creating streams.
    BasinOps,
}

/// A time series of usage values.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Series {
    /// The name of the series, such as an operation or a storage class.
    pub name: String,
    /// The unit of the values.
    pub unit: Unit,
    /// The interval that each value sums up, starting at the point's time. `None` for a gauge, such as stored bytes.
    pub interval: Option<Interval>,
    /// Pairs of a time, in seconds since the Unix epoch, and a value.
    pub points: Vec<(u32, u64)>,
}

fn series(message: UsageSeries) -> Result<Series, Error> {
    Ok(Series {
        unit: match message.unit() {
            UsageUnit::Bytes => Unit::Bytes,
            UsageUnit::Operations => Unit::Operations,
            UsageUnit::Unspecified => return Err(Error::corrupt(format!("unknown unit {}", message.unit))),
        },
        interval: match message.interval() {
            UsageInterval::Unspecified => None,
            UsageInterval::Minute => Some(Interval::Minute),
            UsageInterval::Hour => Some(Interval::Hour),
            UsageInterval::Day => Some(Interval::Day),
        },
        points: message
            .points
            .iter()
            .map(|point| (point.time, point.value))
            .collect(),
        name: message.name,
    })
}

impl Client {
    /// Returns the names of the basins that were active in the period.
    pub async fn active_basins(&self, period: Period) -> Result<Vec<String>, Error> {
        Ok(self
            .account_usage(AccountUsageSet::ActiveBasins, period)
            .await?
            .active_basins)
    }

    /// Returns the number of account operations over time, such as creating basins.
    pub async fn usage(&self, period: Period) -> Result<Vec<Series>, Error> {
        let reply = self.account_usage(AccountUsageSet::AccountOps, period);
        reply.await?.series.into_iter().map(series).collect()
    }

    async fn account_usage(&self, set: AccountUsageSet, period: Period) -> Result<UsageResponse, Error> {
        let message = GetAccountUsageRequest {
            set: set.into(),
            period: Some(period.0),
        };
        self.shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).get_account_usage(request).await
            })
            .await
    }
}

impl Basin {
    /// Returns the combined usage of the basin's streams over time.
    pub async fn usage(&self, kind: BasinUsage, period: Period) -> Result<Vec<Series>, Error> {
        let set = match kind {
            BasinUsage::Storage => BasinUsageSet::Storage,
            BasinUsage::AppendOps => BasinUsageSet::AppendOps,
            BasinUsage::ReadOps => BasinUsageSet::ReadOps,
            BasinUsage::AppendThroughput => BasinUsageSet::AppendThroughput,
            BasinUsage::ReadThroughput => BasinUsageSet::ReadThroughput,
            BasinUsage::BasinOps => BasinUsageSet::BasinOps,
        };
        let message = GetBasinUsageRequest {
            basin: self.name().into(),
            set: set.into(),
            period: Some(period.0),
        };
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).get_basin_usage(request).await
            });
        reply.await?.series.into_iter().map(series).collect()
    }
}

impl Stream {
    /// Returns the stream's stored bytes over time.
    pub async fn usage(&self, period: Period) -> Result<Vec<Series>, Error> {
        let message = GetStreamUsageRequest {
            basin: self.basin().into(),
            stream: self.name().into(),
            period: Some(period.0),
        };
        let reply = self
            .shared()
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).get_stream_usage(request).await
            });
        reply.await?.series.into_iter().map(series).collect()
    }
}
