//! Usage in messages.

use millrace_api::grpc::{
    AccountUsageSet, BasinUsageSet, UsageInterval, UsagePeriod, UsagePoint, UsageResponse, UsageSeries,
    UsageUnit,
};
use millrace_api::json::{Interval, Metric, Unit};
use millrace_server_base::error::ServiceError;
use millrace_server_service::operations::usage::{AccountSet, Asked, BasinSet};

pub(super) fn account_set(set: AccountUsageSet) -> Result<AccountSet, ServiceError> {
    match set {
        AccountUsageSet::ActiveBasins => Ok(AccountSet::ActiveBasins),
        AccountUsageSet::AccountOps => Ok(AccountSet::AccountOps),
        AccountUsageSet::Unspecified => Err(no_set()),
    }
}

pub(super) fn basin_set(set: BasinUsageSet) -> Result<BasinSet, ServiceError> {
    match set {
        BasinUsageSet::Storage => Ok(BasinSet::Storage),
        BasinUsageSet::AppendOps => Ok(BasinSet::AppendOps),
        BasinUsageSet::ReadOps => Ok(BasinSet::ReadOps),
        BasinUsageSet::ReadThroughput => Ok(BasinSet::ReadThroughput),
        BasinUsageSet::AppendThroughput => Ok(BasinSet::AppendThroughput),
        BasinUsageSet::BasinOps => Ok(BasinSet::BasinOps),
        BasinUsageSet::Unspecified => Err(no_set()),
    }
}

fn no_set() -> ServiceError {
    ServiceError::invalid("the usage set is missing or unknown")
}

pub(super) fn asked(period: Option<UsagePeriod>) -> Result<Asked, ServiceError> {
    let UsagePeriod { start, end, interval } = period.unwrap_or_default();
    let interval = match UsageInterval::try_from(interval) {
        Ok(UsageInterval::Unspecified) => None,
        Ok(UsageInterval::Minute) => Some(Interval::Minute),
        Ok(UsageInterval::Hour) => Some(Interval::Hour),
        Ok(UsageInterval::Day) => Some(Interval::Day),
        Err(_) => {
            return Err(ServiceError::invalid(format!(
                "unknown usage interval {interval}"
            )));
        }
    };
    Ok(Asked {
        start,
        end,
        interval,
        byte_hours: false,
    })
}

pub(super) fn response(metrics: Vec<Metric>) -> UsageResponse {
    let mut response = UsageResponse::default();
    for metric in metrics {
        match metric {
            Metric::Accumulation(it) => {
                response
                    .series
                    .push(series(it.name, it.unit, Some(it.interval), &it.values));
            }
            Metric::Gauge(it) => response.series.push(series(it.name, it.unit, None, &it.values)),
            Metric::Label(it) => response.active_basins = it.values,
        }
    }
    response
}

fn series(name: String, unit: Unit, interval: Option<Interval>, values: &[(u32, u64)]) -> UsageSeries {
    let unit = match unit {
        Unit::Bytes => UsageUnit::Bytes,
        Unit::Operations => UsageUnit::Operations,
    };
    let interval = match interval {
        None => UsageInterval::Unspecified,
        Some(Interval::Minute) => UsageInterval::Minute,
        Some(Interval::Hour) => UsageInterval::Hour,
        Some(Interval::Day) => UsageInterval::Day,
    };
    UsageSeries {
        name,
        unit: unit.into(),
        interval: interval.into(),
        points: values
            .iter()
            .map(|&(time, value)| UsagePoint { time, value })
            .collect(),
    }
}
