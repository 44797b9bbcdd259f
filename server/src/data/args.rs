//! The values that several data commands take.

use std::fmt;

use anyhow::{Context, Result};
use millrace_api::json::Rfc3339;
use millrace_api::name::{BasinName, InvalidName, StreamName};
use millrace_api::position::{SeqNum, Timestamp};
use millrace_copy::Name;
use millrace_server::times;
use millrace_server_base::env::Env;

use super::failure::{self, Exit};
use super::note;

#[derive(Clone)]
pub struct StreamPath {
    pub basin: BasinName,
    pub stream: StreamName,
}

impl StreamPath {
    pub fn parse(text: &str) -> Result<Self> {
        Self::of(&Name::parse(text)?).context("expected BASIN/STREAM, such as my-basin/events")
    }

    /// `None` for the name of a basin.
    pub fn of(name: &Name) -> Option<Self> {
        Some(Self {
            basin: name.basin.clone(),
            stream: name.stream.clone()?,
        })
    }
}

impl fmt::Display for StreamPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.basin, self.stream)
    }
}

pub fn basin_and_prefix(text: &str) -> Result<(BasinName, String), InvalidName> {
    let text = text.strip_prefix("s2://").unwrap_or(text);
    let (basin, prefix) = text.split_once('/').unwrap_or((text, ""));
    Ok((basin.parse()?, prefix.to_owned()))
}

pub fn described(name: &Name) -> String {
    match StreamPath::of(name) {
        Some(path) => format!("stream {path}"),
        None => format!("basin {}", name.basin),
    }
}

/// A place in a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    SeqNum(SeqNum),
    /// That of the first record at or after this time.
    Time(Timestamp),
}

impl Position {
    pub fn parse(text: &str) -> Result<Self> {
        if let Ok(seq_num) = text.trim().parse() {
            return Ok(Self::SeqNum(seq_num));
        }
        times::past(text, Env::system().now_ms())?
            .map(Self::Time)
            .context(
                "expected a sequence number, or a time such as 1h (ago), 2026-01-31, '2026-01-31 12:00Z' or \
             @1769860800000 (Unix milliseconds)",
            )
    }

    /// Refuses a sequence number that looks like a timestamp, or warns if the stream is known to be that long.
    pub fn check_not_timestamp(self, option: &str, tail: Option<SeqNum>) -> failure::Result<()> {
        let Self::SeqNum(number) = self else {
            return Ok(());
        };
        let Some(ms) = times::as_timestamp(number) else {
            return Ok(());
        };
        let remedy = format!("for the time {}, use {option} @{ms}", Rfc3339(ms));
        match tail {
            None => Err(Exit::Denied.because(format!(
                "{option} {number} looks like a timestamp, so as a sequence number it needs the check-tail \
                 permission; {remedy} and a token that may read"
            ))),
            Some(tail) if number > tail => Err(Exit::Conflict.because(format!(
                "{option} {number} is a sequence number beyond the end of the stream; {remedy}"
            ))),
            Some(_) => {
                note(&format!(
                    "millrace: warning: {option} {number} is a sequence number; {remedy}"
                ));
                Ok(())
            }
        }
    }
}
