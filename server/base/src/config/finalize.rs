//! `finalize-after`.

use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;

const NEVER: &str = "never";
const DAY: Duration = Duration::from_secs(24 * 3600);

/// How long after the last start of a node an upgrade is finalised without being asked for. `None`: never.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct FinalizeAfter(pub Option<Duration>);

impl Default for FinalizeAfter {
    fn default() -> Self {
        Self(Some(3 * DAY))
    }
}

impl FromStr for FinalizeAfter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == NEVER {
            return Ok(Self(None));
        }
        let after = humantime::parse_duration(text);
        let after =
            after.map_err(|error| format!("{error}; expected a duration such as 72h, or `{NEVER}`"))?;
        Ok(Self(Some(after)))
    }
}

impl TryFrom<String> for FinalizeAfter {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_a_duration_or_never() {
        assert_eq!("never".parse(), Ok(FinalizeAfter(None)));
        assert_eq!("72h".parse(), Ok(FinalizeAfter::default()));
        let error = "soon".parse::<FinalizeAfter>().unwrap_err();
        assert!(error.contains("`never`"), "{error}");
    }
}
