//! What was used, as S2's client asks for it.

use millrace_testkit::wait::eventually;
use std::time::Duration;

use s2_sdk::S2;
use s2_sdk::types::{
    AccountMetricSet, BasinMetricSet, GetAccountMetricsInput, GetBasinMetricsInput, Metric, MetricUnit,
    TimeRange, TimeRangeAndInterval, TimeseriesInterval,
};
use time::OffsetDateTime;

use crate::http::support::{shared_addr, unique};
use crate::node::TestNode;
use crate::sdk::fixture::{append, config, stream_on};

const DAY: u32 = 24 * 60 * 60;

fn now() -> u32 {
    u32::try_from(OffsetDateTime::now_utc().unix_timestamp()).expect("before 2106")
}

async fn account_ops(s2: &S2, range: TimeRangeAndInterval) -> Vec<Metric> {
    let asked = GetAccountMetricsInput::new(AccountMetricSet::AccountOps(range));
    s2.get_account_metrics(asked).await.expect("metrics")
}

#[tokio::test]
async fn what_nobody_used_is_empty_and_of_the_right_kind() {
    let (s2, long_ago) = (S2::new(config(shared_addr())).unwrap(), TimeRange::new(0, 3600));
    let asked = GetAccountMetricsInput::new(AccountMetricSet::ActiveBasins(long_ago));
    let active = s2.get_account_metrics(asked).await.unwrap();
    assert!(matches!(&active[..], [Metric::Label(basins)] if basins.values.is_empty()));
    let asked = GetBasinMetricsInput::new(
        unique("basin").parse().unwrap(),
        BasinMetricSet::Storage(long_ago),
    );
    let stored = s2.get_basin_metrics(asked).await.unwrap();
    let is_empty = |metric: &Metric| match metric {
        Metric::Gauge(stored) => stored.values.is_empty() && stored.unit == MetricUnit::Bytes,
        _ => false,
    };
    assert!(!stored.is_empty() && stored.iter().all(is_empty), "{stored:?}");
    let range = TimeRangeAndInterval::new(now() - 3600, now());
    let asked = GetBasinMetricsInput::new(unique("basin").parse().unwrap(), BasinMetricSet::AppendOps(range));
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
    let node = TestNode::start(|settings| settings.housekeeping_interval = Some(Duration::from_millis(100)));
    let s2 = S2::new(config(node.addr)).unwrap();
    append(&stream_on(config(node.addr)).await, &["x"]).await;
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
        let counted = eventually("the creation is counted", async || {
            let mut range = TimeRangeAndInterval::new(now() - DAY, now() + 30);
            range.interval = asked;
            created(&account_ops(&s2, range).await)
        })
        .await;
        assert_eq!(
            (counted.interval, counted.unit),
            (expected, MetricUnit::Operations)
        );
    }
}
