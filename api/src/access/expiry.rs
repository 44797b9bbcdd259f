//! The moment from which a token is not valid any more.

use std::cmp::Ordering;
use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::name::InvalidName;

/// A time in RFC 3339 with nanoseconds and an offset has 35 characters.
const TEXT_LEN_MAX: usize = 64;
const NANOS_PER_MILLI: i128 = 1_000_000;

/// A time to the nanosecond. It is stored as it was written, and compared as a time.
#[derive(Debug, Clone)]
pub struct Expiry {
    text: String,
    /// Since the Unix epoch.
    nanos: i128,
}

impl Expiry {
    /// Reads RFC 3339.
    pub fn parse(text: impl Into<String>) -> Result<Self, InvalidName> {
        let text = text.into();
        if text.len() > TEXT_LEN_MAX {
            return Err(InvalidName::new(format!(
                "a timestamp must be at most {TEXT_LEN_MAX} characters"
            )));
        }
        let time = OffsetDateTime::parse(&text, &Rfc3339)
            .map_err(|error| InvalidName::new(format!("invalid RFC 3339 timestamp {text:?}: {error}")))?;
        Ok(Self {
            text,
            nanos: time.unix_timestamp_nanos(),
        })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The same time in the form that every RFC 3339 parser accepts. [`Expiry::parse`] is more lenient: it also takes a
    /// space for the `T`, lower case and leap seconds, which Go's parser rejects. The offset is kept.
    #[must_use]
    pub fn normalized(&self) -> Self {
        let time = OffsetDateTime::parse(&self.text, &Rfc3339).expect("it was parsed before");
        Self {
            text: time.format(&Rfc3339).expect("a parsed time can be formatted"),
            nanos: self.nanos,
        }
    }

    /// Whether it has come when so many milliseconds have passed since the Unix epoch.
    pub fn has_come(&self, now_ms: u64) -> bool {
        self.nanos <= i128::from(now_ms) * NANOS_PER_MILLI
    }

    /// The first whole millisecond since the Unix epoch at which it [has come](Self::has_come).
    pub fn ms(&self) -> u64 {
        let up = self.nanos.saturating_add(NANOS_PER_MILLI - 1);
        u64::try_from(up.div_euclid(NANOS_PER_MILLI)).unwrap_or(0)
    }
}

impl PartialEq for Expiry {
    fn eq(&self, other: &Self) -> bool {
        self.nanos == other.nanos
    }
}

impl Eq for Expiry {}

impl PartialOrd for Expiry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Expiry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nanos.cmp(&other.nanos)
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Serialize for Expiry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Expiry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lenient_forms_are_normalized_to_the_same_instant() {
        for (written, listed) in [
            ("2031-02-03 04:05:06+00:00", "2031-02-03T04:05:06Z"),
            ("2031-02-03t04:05:06.120z", "2031-02-03T04:05:06.12Z"),
            ("2031-02-03 04:05:06-23:59", "2031-02-03T04:05:06-23:59"),
            ("2031-12-31T23:59:60Z", "2031-12-31T23:59:59.999999999Z"),
            ("9999-12-31T23:59:59-23:59", "9999-12-31T23:59:59-23:59"),
            ("0000-01-01T00:00:00+23:59", "0000-01-01T00:00:00+23:59"),
        ] {
            let expiry = Expiry::parse(written).unwrap();
            assert_eq!(expiry.as_str(), written, "replicas must store the same bytes");
            assert_eq!(expiry.normalized().as_str(), listed);
            assert_eq!(Expiry::parse(listed).unwrap(), expiry);
        }
    }
}
