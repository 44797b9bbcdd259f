//! The arguments of `millrace usage`.

use std::ops::Range;

use clap::Args;
use millrace_api::name::BasinName;
use time::macros::format_description;
use time::{Date, Month, OffsetDateTime, Time};

use crate::admin::endpoint::EndpointArgs;

/// Show usage per basin, for billing
///
/// Sizes are in metered bytes: 8 bytes per record, plus its body and headers. Counts lag by up to a minute.
/// Usage is attributed by basin name, so it includes deleted basins of the same name.
///
/// Connects to a node as `millrace token` does. With an access token or without settings, and unless
/// --data-dir, --node or --url is given, connects to the http-addr of --config, or http://127.0.0.1:8080.
#[derive(Debug, Args)]
pub struct UsageArgs {
    /// Calendar month to report, in UTC [default: the current month to date]
    #[arg(long, value_name = "YYYY-MM", value_parser = month, conflicts_with = "from")]
    month: Option<Date>,

    /// First day to report, in UTC
    #[arg(long, value_name = "YYYY-MM-DD", value_parser = day)]
    from: Option<Date>,

    /// End of the period (exclusive), in UTC [default: now]
    #[arg(long, value_name = "YYYY-MM-DD", value_parser = day, requires = "from")]
    to: Option<Date>,

    /// Report only these basins; repeatable or comma-separated
    #[arg(long = "basin", value_name = "NAME", value_delimiter = ',')]
    pub basins: Vec<BasinName>,

    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

impl UsageArgs {
    /// The time that is asked for, in seconds since the Unix epoch. It ends at `now` at the latest.
    pub fn period(&self, now: u32) -> anyhow::Result<Range<u32>> {
        let today = OffsetDateTime::from_unix_timestamp(now.into())?.date();
        let (from, to) = match (self.month, self.from) {
            (Some(month), _) => (month, Some(next_month(month))),
            (None, Some(from)) => (from, self.to),
            (None, None) => (today.replace_day(1)?, None),
        };
        let end = to.map(seconds).transpose()?.unwrap_or(now).min(now);
        let start = seconds(from)?;
        anyhow::ensure!(
            start < end,
            "invalid period: the start date {from} must be in the past and before --to"
        );
        Ok(start..end)
    }
}

fn seconds(day: Date) -> anyhow::Result<u32> {
    Ok(u32::try_from(
        day.with_time(Time::MIDNIGHT).assume_utc().unix_timestamp(),
    )?)
}

fn next_month(first: Date) -> Date {
    let year = first.year() + i32::from(first.month() == Month::December);
    Date::from_calendar_date(year, first.month().next(), 1).expect("every month has a first day")
}

fn day(text: &str) -> Result<Date, String> {
    let form = format_description!("[year]-[month]-[day]");
    Date::parse(text, form).map_err(|_| "expected a date, such as 2026-01-31".into())
}

fn month(text: &str) -> Result<Date, String> {
    day(&format!("{text}-01")).map_err(|_| "expected a month, such as 2026-01".into())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        usage: UsageArgs,
    }

    /// 2024-02-29, some time in the morning.
    const NOW: u32 = 1_709_200_000;
    const DAY: u32 = 24 * 3600;

    fn period(args: &str) -> Result<Range<u32>, String> {
        let args = ["usage"].into_iter().chain(args.split_whitespace());
        let cli = Cli::try_parse_from(args).map_err(|error| error.to_string())?;
        cli.usage.period(NOW).map_err(|error| error.to_string())
    }

    #[test]
    fn without_a_period_it_is_this_month() {
        let february = 1_706_745_600;
        assert_eq!(period(""), Ok(february..NOW));
        assert_eq!(period("--month 2024-02"), Ok(february..NOW));
        assert_eq!(
            period("--month 2023-12"),
            Ok(february - 62 * DAY..february - 31 * DAY)
        );
        assert_eq!(period("--from 2024-02-01"), Ok(february..NOW));
        assert_eq!(
            period("--from 2024-01-31 --to 2024-02-02"),
            Ok(february - DAY..february + DAY)
        );
    }

    #[test]
    fn a_period_without_length_is_refused() {
        for args in [
            "--month 2024-03",
            "--from 2024-02-02 --to 2024-02-02",
            "--from 2024-02-30",
            "--month 2024",
            "--to 2024-02-02",
            "--from 1969-01-01",
        ] {
            assert!(period(args).is_err(), "{args}");
        }
    }
}
