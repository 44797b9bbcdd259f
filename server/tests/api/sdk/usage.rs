//! What was used, as S2's client asks for it.

use std::time::Duration;

use s2_sdk::S2;
use s2_sdk::types::{
    AccountMetricSet, BasinConfig, BasinMetricSet, GetAccountMetricsInput, GetBasinMetricsInput,
    GetStreamMetricsInput, Metric, MetricUnit, StreamMetricSet, TimeRange, TimeRangeAndInterval,
    TimeseriesInterval,
};
use time::OffsetDateTime;

use crate::node::TestNode;
use crate::sdk::fixture::{
    Refused, append, basin_name, basin_on, client, client_of, soon, stream_in, stream_name,
};

const DAY: u32 = 24 * 60 * 60;

fn now() -> u32 {
    u32::try_from(OffsetDateTime::now_utc().unix_timestamp()).expect("before 2106")
}

async fn account_ops(s2: &S2, range: TimeRangeAndInterval) -> Vec<Metric> {
    let asked = GetAccountMetricsInput::new(AccountMetricSet::AccountOps(range));
    s2.get_account_metrics(asked).await.expect("metrics")
}

#[tokio::test]
async fn times_that_make_no_sense_are_refused() {
    let (s2, now) = (client(), now());
    for (start, end) in [(now, now - 3600), (now - 3600, now + 600), (now - 91 * DAY, now)] {
        let range = TimeRange::new(start, end);
        let of_account = GetAccountMetricsInput::new(AccountMetricSet::ActiveBasins(range));
        let of_basin = GetBasinMetricsInput::new(basin_name(), BasinMetricSet::Storage(range));
        let storage = StreamMetricSet::Storage(range);
        let of_stream = GetStreamMetricsInput::new(basin_name(), stream_name(), storage);
        for refused in [
            s2.get_account_metrics(of_account).await,
            s2.get_basin_metrics(of_basin).await,
            s2.get_stream_metrics(of_stream).await,
        ] {
            assert_eq!(refused.unwrap_err().refusal(), (422, "invalid"), "{start}..{end}");
        }
    }
}

#[tokio::test]
async fn what_nobody_used_is_empty_and_of_the_right_kind() {
    let (s2, long_ago) = (client(), TimeRange::new(0, 3600));
    let asked = GetAccountMetricsInput::new(AccountMetricSet::ActiveBasins(long_ago));
    let active = s2.get_account_metrics(asked).await.unwrap();
    assert!(matches!(&active[..], [Metric::Label(basins)] if basins.values.is_empty()));
    let asked = GetBasinMetricsInput::new(basin_name(), BasinMetricSet::Storage(long_ago));
    let stored = s2.get_basin_metrics(asked).await.unwrap();
    let is_empty = |metric: &Metric| match metric {
        Metric::Gauge(stored) => stored.values.is_empty() && stored.unit == MetricUnit::Bytes,
        _ => false,
    };
    assert!(!stored.is_empty() && stored.iter().all(is_empty), "{stored:?}");
    let range = TimeRangeAndInterval::new(now() - 3600, now());
    let asked = GetBasinMetricsInput::new(basin_name(), BasinMetricSet::AppendOps(range));
    let appends = s2.get_basin_metrics(asked).await.unwrap();
    let is_empty = |metric: &Metric| match metric {
        Metric::Accumulation(appends) => {
            appends.values.is_empty()
                && (appends.unit, appends.interval) == (MetricUnit::Operations, TimeseriesInterval::Minute)
        }
        _ => false,
    };
    assert!(!appends.is_empty() && appends.iter().all(is_empty), "{appends:?}");
}

#[tokio::test]
async fn operations_are_counted_by_the_interval_that_is_asked_for_and_by_the_hour_otherwise() {
    // It says what was used as often as it keeps house.
    let node = TestNode::start(|settings| settings.housekeeping_interval = Some(Duration::from_secs(1)));
    let s2 = client_of(node.addr);
    let basin = basin_on(&s2, BasinConfig::new()).await;
    append(&stream_in(&basin).await, &["x"]).await;
    let created = |metrics: &[Metric]| {
        let created = metrics.iter().find_map(|metric| match metric {
            Metric::Accumulation(metric) if metric.name == "create-basin" => Some(metric.clone()),
            _ => None,
        });
        created.filter(|created| !created.values.is_empty())
    };
    for (asked, expected) in [
        (None, TimeseriesInterval::Hour),
        (Some(TimeseriesInterval::Minute), TimeseriesInterval::Minute),
        (Some(TimeseriesInterval::Day), TimeseriesInterval::Day),
    ] {
        let counted = soon(async {
            loop {
                let range = TimeRangeAndInterval::new(now() - DAY, now() + 30);
                let range = match asked {
                    Some(interval) => range.with_interval(interval),
                    None => range,
                };
                match created(&account_ops(&s2, range).await) {
                    Some(counted) => break counted,
                    None => tokio::time::sleep(Duration::from_millis(100)).await,
                }
            }
        })
        .await;
        assert_eq!(
            (counted.interval, counted.unit),
            (expected, MetricUnit::Operations)
        );
    }
}
