//! Explains a name prefix that is spelled as another command or file would have it.
//!
//! `read` and `list` take BASIN/PREFIX, the limits file takes BASIN/PREFIX*, and options take the bare prefix. Names may
//! contain `*` and begin with their basin's name, so the text is always taken literally.

/// Why the prefix is probably a mistake. `basin` is that of the streams that it selects, if it selects any.
pub fn mistake(prefix: &str, basin: Option<&str>) -> Option<String> {
    explain(prefix, basin, "")
}

/// The same for the part of BASIN/PREFIX that follows the basin.
pub fn mistake_in_path(prefix: &str, basin: &str) -> Option<String> {
    explain(prefix, Some(basin), &format!("{basin}/"))
}

/// Why a queue's suffix is probably a mistake.
pub fn mistake_in_suffix(suffix: &str) -> Option<String> {
    let (_, meant) = suffix.rsplit_once('*')?;
    Some(format!(
        "the suffix {suffix:?} is taken literally, including the '*'; did you mean {meant:?}?"
    ))
}

fn explain(prefix: &str, basin: Option<&str>, before: &str) -> Option<String> {
    let path = prefix.strip_prefix("s2://").unwrap_or(prefix);
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    let (bare, has_basin) = if basin == Some(first) {
        (rest, true)
    } else {
        (prefix, false)
    };
    let (meant, why) = match (bare.split_once('*'), has_basin) {
        (None, false) => return None,
        (None, true) => (bare, "the basin's name"),
        (Some((start, _)), false) => (start, "the '*'"),
        (Some((start, _)), true) => (start, "the basin's name and the '*'"),
    };
    let meant = [before, meant].concat();
    Some(format!(
        "the prefix {prefix:?} is taken literally, including {why}; did you mean {meant:?}?"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spellings_lead_to_the_bare_prefix() {
        for (typed, meant) in [
            ("logs/*", "logs/"),
            ("logs/*/errors", "logs/"),
            ("my-basin/logs/", "logs/"),
            ("s2://my-basin/logs/*", "logs/"),
            ("my-basin", ""),
            ("*", ""),
        ] {
            let said = mistake(typed, Some("my-basin")).unwrap();
            assert!(said.ends_with(&format!("did you mean {meant:?}?")), "{said}");
        }
        assert!(
            mistake_in_path("p*", "my-basin")
                .unwrap()
                .ends_with("\"my-basin/p\"?")
        );
        assert!(mistake_in_suffix("*.chat").unwrap().ends_with("\".chat\"?"));
        assert_eq!(mistake_in_suffix(".chat"), None);
        for right in ["", "logs/", "my-basin-logs/", "other-basin/logs/"] {
            assert_eq!(mistake(right, Some("my-basin")), None);
        }
    }
}
