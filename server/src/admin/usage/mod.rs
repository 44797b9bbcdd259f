//! `millrace usage`: adds up what `/v1/metrics…` tells, for a bill. Any client could do the same.

pub mod args;

use std::collections::BTreeSet;
use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use millrace_api::json::{self, Metric, MetricsResponse};
use millrace_server_base::env::Env;
use serde::Serialize;

use self::args::UsageArgs;
use super::api::Api;
use super::endpoint::Fallback;
use super::table::table;
use crate::output;

/// Longest period that one request asks for. Older servers accept no more.
const REQUEST_SECS_MAX: u32 = 30 * 24 * 3600;
/// Basins that are asked for at once.
const BASINS_AT_ONCE: usize = 8;
const HOUR_SECS: u32 = 3600;

/// What was used of one basin.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
struct BasinUsage {
    basin: String,
    appended_bytes: u64,
    read_bytes: u64,
    append_operations: u64,
    read_operations: u64,
    other_operations: u64,
    /// So many bytes for an hour.
    stored_byte_hours: u64,
}

#[derive(Debug, Serialize)]
struct Bill {
    /// Seconds since the Unix epoch.
    from: u32,
    /// Exclusive.
    to: u32,
    account_operations: u64,
    basins: Vec<BasinUsage>,
}

/// Runs the command.
///
/// # Errors
///
/// If not everything could be added up. The text is for the operator.
pub async fn run(args: UsageArgs, env: Env) -> anyhow::Result<()> {
    let now = u32::try_from(env.now_ms() / 1000)?;
    let period = args.period(now)?;
    let endpoint = Endpoint(args.endpoint.connect(Fallback::Url, &env).await?);
    let basins = if args.basins.is_empty() {
        endpoint.active_basins(&period).await?
    } else {
        args.basins.iter().map(ToString::to_string).collect()
    };
    let basins = stream::iter(basins)
        .map(|basin| endpoint.basin(basin, &period))
        .buffered(BASINS_AT_ONCE);
    let bill = Bill {
        from: period.start,
        to: period.end,
        account_operations: endpoint.sum("", "account-ops", &period).await?,
        basins: basins.try_collect().await?,
    };
    if args.endpoint.reach.json {
        output::print(&(serde_json::to_string(&bill)? + "\n"))?;
    } else {
        output::print(&rendered(&bill))?;
    }
    Ok(())
}

/// The API of a node.
struct Endpoint(Api);

impl Endpoint {
    async fn active_basins(&self, period: &Range<u32>) -> anyhow::Result<BTreeSet<String>> {
        let mut active = BTreeSet::new();
        for part in parts(period) {
            for metric in self.metrics("", "active-basins", "", &part).await? {
                if let Metric::Label(label) = metric {
                    active.extend(label.values);
                }
            }
        }
        Ok(active)
    }

    async fn basin(&self, basin: String, period: &Range<u32>) -> anyhow::Result<BasinUsage> {
        Ok(BasinUsage {
            appended_bytes: self.sum(&basin, "append-throughput", period).await?,
            read_bytes: self.sum(&basin, "read-throughput", period).await?,
            append_operations: self.sum(&basin, "append-ops", period).await?,
            read_operations: self.sum(&basin, "read-ops", period).await?,
            other_operations: self.sum(&basin, "basin-ops", period).await?,
            stored_byte_hours: self.stored(&basin, period).await?,
            basin,
        })
    }

    /// Everything that a set counts in the period.
    async fn sum(&self, basin: &str, set: &str, period: &Range<u32>) -> anyhow::Result<u64> {
        let mut sum = 0u64;
        for part in parts(period) {
            for metric in self.metrics(basin, set, "&interval=day", &part).await? {
                if let Metric::Accumulation(accumulation) = metric {
                    let values = accumulation.values.iter().map(|(_, value)| *value);
                    sum = values.fold(sum, u64::saturating_add);
                }
            }
        }
        Ok(sum)
    }

    async fn stored(&self, basin: &str, period: &Range<u32>) -> anyhow::Result<u64> {
        let mut byte_hours = 0u64;
        for part in parts(period) {
            for metric in self.metrics(basin, "storage", "&byte_hours=true", &part).await? {
                let Metric::Accumulation(hours) = metric else {
                    anyhow::bail!("the server runs a release that does not report byte-hours; upgrade it");
                };
                byte_hours = hours
                    .values
                    .iter()
                    .map(|(_, value)| *value)
                    .fold(byte_hours, u64::saturating_add);
            }
        }
        Ok(byte_hours)
    }

    /// Of a basin, or of the account if its name is empty.
    async fn metrics(
        &self,
        basin: &str,
        set: &str,
        options: &str,
        period: &Range<u32>,
    ) -> anyhow::Result<Vec<Metric>> {
        let separator = if basin.is_empty() { "" } else { "/" };
        let Range { start, end } = period;
        let path = format!("metrics{separator}{basin}?set={set}&start={start}&end={end}{options}");
        let body = self.0.request(Method::GET, &path, Vec::new()).await?;
        Ok(json::parse::<MetricsResponse>(&body)?.values)
    }
}

/// Periods that may be asked for, one after the other.
fn parts(period: &Range<u32>) -> impl Iterator<Item = Range<u32>> + use<> {
    let end = period.end;
    let starts = period.clone().step_by(REQUEST_SECS_MAX as usize);
    starts.map(move |start| start..end.min(start.saturating_add(REQUEST_SECS_MAX)))
}

fn rendered(bill: &Bill) -> String {
    let hours = u64::from((bill.to - bill.from) / HOUR_SECS).max(1);
    let total = bill
        .basins
        .iter()
        .fold(BasinUsage::default(), |sum, one| BasinUsage {
            basin: "total".into(),
            appended_bytes: sum.appended_bytes.saturating_add(one.appended_bytes),
            read_bytes: sum.read_bytes.saturating_add(one.read_bytes),
            append_operations: sum.append_operations.saturating_add(one.append_operations),
            read_operations: sum.read_operations.saturating_add(one.read_operations),
            other_operations: sum.other_operations.saturating_add(one.other_operations),
            stored_byte_hours: sum.stored_byte_hours.saturating_add(one.stored_byte_hours),
        });
    let row = |used: &BasinUsage| {
        let mut cells = vec![used.basin.clone()];
        let numbers = [
            used.appended_bytes,
            used.read_bytes,
            used.append_operations,
            used.read_operations,
            used.other_operations,
            used.stored_byte_hours,
            used.stored_byte_hours / hours,
        ];
        cells.extend(numbers.map(|number| number.to_string()));
        cells
    };
    let total = (bill.basins.len() > 1).then_some(&total);
    let rows: Vec<_> = bill.basins.iter().chain(total).map(row).collect();
    let heading = [
        "BASIN",
        "APPENDED",
        "READ",
        "APPENDS",
        "READS",
        "OTHER",
        "BYTE-HOURS",
        "MEAN STORED",
    ];
    let text = table(&heading, &rows, &[1, 2, 3, 4, 5, 6, 7]);
    let time = |secs: u32| json::Rfc3339(u64::from(secs) * 1000).to_string();
    format!(
        "{text}{} to {}, {} account operations\n",
        time(bill.from),
        time(bill.to),
        bill.account_operations
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u32 = 24 * HOUR_SECS;

    #[test]
    fn a_long_period_is_asked_for_in_parts_that_meet() {
        let all: Vec<_> = parts(&(DAY..63 * DAY)).collect();
        assert_eq!(all, [DAY..31 * DAY, 31 * DAY..61 * DAY, 61 * DAY..63 * DAY]);
        assert_eq!(parts(&(5..6)).count(), 1);
    }

    #[test]
    fn a_bill_has_a_line_for_each_basin_and_their_sum() {
        let used = |basin: &str, each| BasinUsage {
            basin: basin.into(),
            appended_bytes: each,
            stored_byte_hours: 48 * each,
            ..BasinUsage::default()
        };
        let bill = Bill {
            from: 0,
            to: 2 * DAY,
            account_operations: 7,
            basins: vec![used("basin-one", 1), used("basin-two", 20)],
        };
        let text = rendered(&bill);
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(lines[1], ["basin-one", "1", "0", "0", "0", "0", "48", "1"]);
        assert_eq!(lines[3], ["total", "21", "0", "0", "0", "0", "1008", "21"]);
        assert!(
            text.ends_with("1970-01-03T00:00:00Z, 7 account operations\n"),
            "{text}"
        );
    }
}
