//! What was used, as `/v1/metrics…` tells it.

use std::collections::BTreeSet;

use millrace_api::access::Names;
use millrace_api::json::{Interval, Label, Metric, Unit};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{BasinRecord, Holder};
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::OfBasin;
use millrace_server_base::usage::counter::{ACCOUNT_OPERATIONS, BASIN_OPERATIONS, Counter};
use millrace_server_base::usage::reports::SETTLE_SECS;
use millrace_server_base::usage::series::{Period, accumulations, byte_hours, stored};

use super::{Frontend, read_error};
pub use crate::clusters::{AccountSet, Asked, BasinSet, Located};

/// Streams of a basin that are looked at for one that was there in a period.
const STREAMS_LOOKED_AT: usize = 16;

impl BasinSet {
    /// Its counters, their unit, and the interval if none is asked for. `None`: it is read off, not counted.
    fn counted(self) -> Option<(&'static [Counter], Unit, Interval)> {
        const APPENDS: &[Counter] = &[Counter::AppendsStandard, Counter::AppendsExpress];
        const READS: &[Counter] = &[Counter::ReadsStreaming, Counter::ReadsUnary];
        Some(match self {
            Self::Storage => return None,
            Self::AppendOps => (APPENDS, Unit::Operations, Interval::Minute),
            Self::ReadOps => (READS, Unit::Operations, Interval::Minute),
            Self::ReadThroughput => (&[Counter::ReadBytes], Unit::Bytes, Interval::Minute),
            Self::AppendThroughput => (&[Counter::AppendedBytes], Unit::Bytes, Interval::Minute),
            Self::BasinOps => (&BASIN_OPERATIONS, Unit::Operations, Interval::Hour),
        })
    }
}

impl Frontend {
    /// Of these basins. Operations of the account belong to no basin, and are told only with `totals`.
    pub(crate) async fn cluster_usage(
        &self,
        set: AccountSet,
        asked: Asked,
        basins: &Names,
        totals: bool,
    ) -> Result<Vec<Metric>, ServiceError> {
        let period = self.period(asked).await?;
        let metrics = match set {
            AccountSet::ActiveBasins => self.active_basins(period, basins).map(|values| {
                let name = "active_basins".to_owned();
                vec![Metric::Label(Label { name, values })]
            }),
            AccountSet::AccountOps => {
                let interval = asked.interval.unwrap_or(Interval::Hour);
                let rows = if totals {
                    self.meta.state().usage(None, period.minutes())
                } else {
                    Ok(Vec::new())
                };
                rows.map(|rows| accumulations(&rows, &ACCOUNT_OPERATIONS, Unit::Operations, interval))
            }
            AccountSet::EstimatedBillableUsage if asked.interval == Some(Interval::Minute) => {
                return Err(ServiceError::invalid(
                    "interval must be hour or day for this metric set (got minute)",
                ));
            }
            AccountSet::EstimatedBillableUsage => Ok(Vec::new()),
        };
        metrics.map_err(|error| read_error(&error.into()))
    }

    /// Of all basins that had this name in the period.
    pub(crate) async fn cluster_basin_usage(
        &self,
        basin: &BasinName,
        set: BasinSet,
        asked: Asked,
    ) -> Result<Vec<Metric>, ServiceError> {
        // Before the metadata is brought up to date, so that it has every reading until then.
        let mut settled_secs = (self.clock.earlier_ms().unwrap_or(0) / 1000).saturating_sub(SETTLE_SECS);
        if !self
            .meta
            .version()
            .is_ok_and(|version| version.has(Feature::AccruedStorage))
        {
            // A reading then counts from the start of its minute.
            settled_secs -= settled_secs % 60;
        }
        let period = self.period(asked).await?;
        let state = self.meta.state();
        let metrics = match set.counted() {
            Some((counters, unit, interval)) => {
                let interval = asked.interval.unwrap_or(interval);
                let rows = state.usage(Some(basin), period.minutes());
                rows.map(|rows| accumulations(&rows, counters, unit, interval))
            }
            None => {
                let interval = only(Interval::Hour, asked.interval)?;
                let readings = state.stored(&Holder::Basin(basin.clone()));
                readings.map(|readings| {
                    vec![if asked.byte_hours {
                        byte_hours(&readings, period, settled_secs)
                    } else {
                        stored(&readings, period, interval, self.minute())
                    }]
                })
            }
        };
        metrics.map_err(|error| read_error(&error.into()))
    }

    /// How much the stream stores that has this name now.
    pub async fn stream_usage(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        asked: Asked,
    ) -> Result<Vec<Metric>, ServiceError> {
        let interval = only(Interval::Minute, asked.interval)?;
        let period = self.period(asked).await?;
        // Only operators get here, whose requests are not forwarded.
        if self.clusters.account()?.is_some()
            && !self.clusters.owns(basin)?
            && let Located::At(peer) = self.clusters.locate(basin, false).await?
        {
            return Err(ServiceError::invalid(format!(
                "basin {basin:?} is in location {}; connect to that cluster, or use --url",
                peer.location
            )));
        }
        let readings = self.meta.state().at_once(|view| {
            let found = match view.basin(basin)? {
                Some(basin) => view.stream(basin.id, stream)?,
                None => None,
            };
            match found {
                Some(stream) => view.stored(&Holder::Stream(stream.id)),
                None => Ok(Default::default()),
            }
        });
        let readings = readings.map_err(|error: StoreError| read_error(&error.into()))?;
        self.usage.basin_did(basin, Counter::StreamMetrics);
        Ok(vec![stored(&readings, period, interval, self.minute())])
    }

    /// Counts for a basin.
    pub(super) fn used(&self, basin: &BasinName) -> OfBasin {
        self.usage.of_basin(basin)
    }

    /// The period that is asked for, when this node knows what was used in it.
    pub(super) async fn period(&self, asked: Asked) -> Result<Period, ServiceError> {
        self.admit()?;
        let period = Period::new(asked.start, asked.end, self.clock.records_ms() / 1000);
        let period = period.map_err(ServiceError::invalid)?;
        self.metadata.linearize().await?;
        Ok(period)
    }

    fn minute(&self) -> u32 {
        u32::try_from(self.clock.records_ms() / 60_000).unwrap_or(u32::MAX)
    }

    /// Names of basins that had a stream in the period, deleted ones included.
    fn active_basins(&self, period: Period, among: &Names) -> Result<Vec<String>, StoreError> {
        let (Names::Exact(prefix) | Names::Prefix(prefix)) = among;
        let state = self.meta.state();
        let mut names: BTreeSet<BasinName> = state.used_basins()?.into_iter().collect();
        let mut active = BTreeSet::new();
        let mut after = String::new();
        loop {
            let page = state.list_basins(prefix, &after, 0)?;
            for basin in &page.items {
                if among.contain(&basin.name) && self.had_stream(basin, period)? {
                    active.insert(basin.name.clone());
                }
            }
            match page.items.last() {
                Some(last) if page.has_more => after = last.name.to_string(),
                _ => break,
            }
        }
        names.retain(|name| among.contain(name) && !active.contains(name));
        for name in names {
            let stored = state.stored(&Holder::Basin(name.clone()))?;
            if period.had_stored(&stored) || state.is_used(&name, period.minutes())? {
                active.insert(name);
            }
        }
        Ok(active.iter().map(ToString::to_string).collect())
    }

    /// Whether one of the streams that are there now was there in the period.
    fn had_stream(&self, basin: &BasinRecord, period: Period) -> Result<bool, StoreError> {
        let streams = self
            .meta
            .state()
            .list_streams(basin.id, "", "", STREAMS_LOOKED_AT)?;
        let mut streams = streams.items.iter();
        Ok(streams.any(|stream| stream.created_at_ms < period.end_ms()))
    }
}

/// What is read off is told for one interval alone.
fn only(interval: Interval, asked: Option<Interval>) -> Result<Interval, ServiceError> {
    match asked {
        Some(other) if other != interval => {
            let interval = format!("{interval:?}").to_lowercase();
            Err(ServiceError::invalid(format!(
                "interval must be {interval} for this metric set"
            )))
        }
        _ => Ok(interval),
    }
}
