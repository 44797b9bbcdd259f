//! Points in time on the command line, as milliseconds since the Unix epoch.
//!
//! A time is `now`, a duration from now, a date with an optional time of day and offset, or `@` and a timestamp.
//! Without an offset it is in UTC, whatever the machine's time zone. A bare number is never a time.

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// From 2001 to 2099. It leaves out 1000000000 and 9999999999, which scripts use to mean "no limit".
const PLAUSIBLE_SECS: Range<u64> = 1_000_000_001..4_102_444_800;

/// Parses a time in which `1h` and `1h ago` both mean an hour before `now_ms`. `None` if the text is not a time.
///
/// # Errors
///
/// If it is a timestamp whose unit is unclear.
pub fn past(text: &str, now_ms: u64) -> Result<Option<u64>> {
    parse(text.trim(), now_ms, u64::saturating_sub)
}

/// Parses a time after `now_ms`, in which `1h` and `in 1h` both mean an hour later.
pub fn future(text: &str, now_ms: u64) -> Result<u64> {
    let text = text.trim();
    let ms = parse(text.strip_prefix("in ").unwrap_or(text), now_ms, u64::saturating_add)?.context(
        "expected a time such as 1h (from now), '2036-01-31 12:00' (UTC) or @2085393600000 (Unix milliseconds)",
    )?;
    ensure!(
        ms > now_ms,
        "{} has passed; expected a future time, such as 1h (from now)",
        millrace_api::json::Rfc3339(ms)
    );
    Ok(ms)
}

/// A time with its distance from `now_ms`, to show how an option was understood.
pub fn described(ms: u64, now_ms: u64) -> String {
    let (time, secs) = (
        millrace_api::json::Rfc3339(ms),
        ms.abs_diff(now_ms).saturating_add(500) / 1000,
    );
    if ms > now_ms {
        format!("{time} (in {})", in_words(secs))
    } else {
        format!("{time} ({} ago)", in_words(secs))
    }
}

/// The two largest units of a duration. They are words, because `6m` is easily taken for months.
pub fn in_words(secs: u64) -> String {
    let units = [
        (secs / 86_400, "day"),
        (secs / 3600 % 24, "hour"),
        (secs / 60 % 60, "minute"),
        (secs % 60, "second"),
    ];
    let largest = units.into_iter().skip_while(|(count, _)| *count == 0).take(2);
    let words: Vec<_> = largest
        .filter(|(count, _)| *count > 0)
        .map(|(count, unit)| format!("{count} {unit}{}", if count == 1 { "" } else { "s" }))
        .collect();
    if words.is_empty() {
        "0 seconds".to_owned()
    } else {
        words.join(" ")
    }
}

/// Refuses a date or time without an offset, for options where assuming the wrong one would lose records.
pub fn require_offset(text: &str) -> Result<()> {
    if let Some((local, "")) = split_offset(text.trim()) {
        bail!("this option needs a time zone, such as {local}Z for UTC or {local}+01:00");
    }
    Ok(())
}

/// The milliseconds of a number that looks like a Unix time in seconds, milliseconds, microseconds or nanoseconds.
pub fn as_timestamp(number: u64) -> Option<u64> {
    [
        number.saturating_mul(1000),
        number,
        number / 1000,
        number / 1_000_000,
    ]
    .into_iter()
    .find(|ms| looks_like_seconds(ms / 1000))
}

pub fn looks_like_seconds(timestamp: u64) -> bool {
    PLAUSIBLE_SECS.contains(&timestamp)
}

fn parse(text: &str, now_ms: u64, shift: fn(u64, u64) -> u64) -> Result<Option<u64>> {
    if let Some(number) = text.strip_prefix('@') {
        return timestamp(number);
    }
    if let Some(ago) = text.strip_suffix("ago") {
        return Ok(duration_ms(ago).map(|ms| now_ms.saturating_sub(ms)));
    }
    if text == "now" {
        return Ok(Some(now_ms));
    }
    ensure!(
        !with_unit(text).is_some_and(|ms| looks_like_seconds(ms / 1000)),
        "write a timestamp with @, such as @{text}"
    );
    let relative = duration_ms(text).filter(|_| text != "0");
    Ok(relative.map(|ms| shift(now_ms, ms)).or_else(|| calendar(text)))
}

fn duration_ms(text: &str) -> Option<u64> {
    humantime::parse_duration(text).ok()?.as_millis().try_into().ok()
}

fn timestamp(text: &str) -> Result<Option<u64>> {
    let Ok(number) = text.trim_end_matches(['m', 's']).parse::<u64>() else {
        return Ok(None);
    };
    let stated = with_unit(text);
    match as_timestamp(number) {
        Some(ms) if stated.unwrap_or(number) > ms => {
            bail!("this timestamp is too large for its unit; give milliseconds, such as @{ms}")
        }
        _ if text.ends_with(['m', 's']) => Ok(stated),
        Some(ms) if ms == number => Ok(Some(ms)),
        _ => bail!(
            "this timestamp needs a unit, such as @{number}s for seconds or @{number}ms for milliseconds"
        ),
    }
}

fn with_unit(text: &str) -> Option<u64> {
    match text.strip_suffix("ms") {
        Some(ms) => ms.parse().ok(),
        None => text.strip_suffix('s')?.parse::<u64>().ok()?.checked_mul(1000),
    }
}

fn calendar(text: &str) -> Option<u64> {
    let (local, offset) = split_offset(text)?;
    let offset = match offset {
        "" | "UTC" | "utc" => "Z".to_owned(),
        _ if offset.len() == "+01".len() => format!("{offset}:00"),
        _ if offset.len() == "+0100".len() => format!("{}:{}", offset.get(..3)?, offset.get(3..)?),
        _ => offset.to_owned(),
    };
    rfc3339(&(local + &offset))
}

/// A valid date and time, completed to `YYYY-MM-DDTHH:MM:SS`, and the text after it.
fn split_offset(text: &str) -> Option<(String, &str)> {
    let (date, rest) = text.split_at_checked("YYYY-MM-DD".len())?;
    let rest = match rest {
        "" => "00:00",
        // RFC 3339 allows any separator, but after a sign the rest reads as an offset.
        _ if rest.starts_with(['+', '-']) && rest.len() <= "+01:00".len() => return None,
        _ => rest.get(1..)?,
    };
    let offset = rest.trim_start_matches(|it| matches!(it, '0'..='9' | ':' | '.'));
    let clock = rest.strip_suffix(offset)?;
    let seconds = if clock.len() == "HH:MM".len() { ":00" } else { "" };
    let local = format!("{date}T{clock}{seconds}");
    rfc3339(&format!("{local}Z")).map(|_| (local, offset.trim_start()))
}

fn rfc3339(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    (time.unix_timestamp_nanos() / 1_000_000).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31T12:00:00Z
    const NOON: u64 = 1_769_860_800_000;
    const HOUR: u64 = 3_600_000;

    #[test]
    fn every_spelling_of_a_time_means_the_same() {
        for text in [
            "1h",
            "1h ago",
            "60 minutes ago",
            "2026-01-31 12:00",
            "2026-01-31T12:00:00",
            "2026-01-31 12:00 UTC",
            "2026-01-31t12:00:00.000z",
            "2026-01-31 13:00+01:00",
            "2026-01-31 13:00:00+01",
            "2026-01-31 06:30:00 -0530",
            "@1769860800000",
            "@1769860800000ms",
            "@1769860800s",
        ] {
            assert_eq!(past(text, NOON + HOUR).unwrap(), Some(NOON), "{text}");
        }
        assert_eq!(past("2026-01-31", 0).unwrap(), Some(NOON - 12 * HOUR));
        assert_eq!(past("99y ago", NOON).unwrap(), Some(0));
        for text in ["1h", "in 1h", "2026-01-31 12:00"] {
            assert_eq!(future(text, NOON - HOUR).unwrap(), NOON, "{text}");
        }
    }

    #[test]
    fn a_description_tells_minutes_from_months() {
        let said = |text| described(past(text, NOON).unwrap().unwrap(), NOON);
        assert_eq!(said("6m"), "2026-01-31T11:54:00Z (6 minutes ago)");
        assert!(said("6M").ends_with("(182 days 15 hours ago)"));
        assert!(said("now").ends_with("(0 seconds ago)"));
        assert!(described(NOON + HOUR, NOON).ends_with("(in 1 hour)"));
    }

    #[test]
    fn unclear_times_are_refused() {
        for text in [
            "",
            "0",
            "-1",
            "@",
            "12:00",
            "1769860800000",
            "1969-01-01",
            "2026-02-30",
            "2026-01-31+01:00",
            "2026-01-31 12:00 CET",
            "2026-01-31 01:00 pm",
            "2026-01-31é",
        ] {
            assert_eq!(past(text, NOON).unwrap(), None, "{text}");
        }
        for text in [
            "@1769860800",
            "@1769860800000000",
            "@1769860800000s",
            "1769860800s",
            "1769860800000ms",
        ] {
            assert!(past(text, NOON).is_err(), "{text}");
        }
        for text in ["now", "1h ago", "2026-01-31"] {
            assert!(future(text, NOON).is_err(), "{text}");
        }
    }
}
