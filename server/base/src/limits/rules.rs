//! The operator's file: what each token, basin and stream may use.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use serde::Deserialize;

/// What one name may use; as much as there is where it says nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct Limit {
    /// Metered bytes a second, as of records.
    pub append_bytes: Option<ByteSize>,
    /// Batches a second.
    pub append_batches: Option<u64>,
    /// Metered bytes a second.
    pub read_bytes: Option<ByteSize>,
    /// Sessions that are open at a time.
    pub sessions: Option<u64>,
    /// Bytes that are stored.
    pub storage: Option<ByteSize>,
    pub streams: Option<u64>,
}

/// By names, or by what they begin with: `logs/*`.
type ByName = BTreeMap<String, Limit>;

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Rules {
    /// By their ids.
    tokens: ByName,
    basins: ByName,
    /// By basin, slash and name.
    streams: ByName,
}

/// Whose limits they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    Token,
    Basin,
    Stream,
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Token => "access token",
            Self::Basin => "basin",
            Self::Stream => "stream",
        }
    }
}

impl Rules {
    /// # Errors
    ///
    /// What to write instead, for people.
    pub fn parse(text: &str) -> Result<Self, String> {
        let rules: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        let tables = [
            ("tokens", &rules.tokens),
            ("basins", &rules.basins),
            ("streams", &rules.streams),
        ];
        for (table, limits) in tables {
            for (name, limit) in limits {
                let refused = |why: &str| Err(format!("[{table}.{name:?}]: {why}"));
                if limit.streams.is_some() && table != "basins" {
                    return refused("a `streams` limit applies only to basins");
                }
                if limit.storage.is_some() && table == "tokens" {
                    return refused("a `storage` limit applies only to basins and streams");
                }
                let rates = [limit.append_bytes, limit.read_bytes].map(|rate| rate.map(|rate| rate.0));
                if rates.contains(&Some(0)) || limit.append_batches == Some(0) {
                    return refused(
                        "a rate limit must be at least 1 (got 0); to deny access, use an access token \
                         without that permission",
                    );
                }
                if table == "streams" && !name.contains(['/', '*']) {
                    return refused("a stream name must include its basin, as in \"my-basin/my-stream\"");
                }
            }
        }
        Ok(rules)
    }

    /// The limits of this name alone, or else those of the longest beginning.
    pub fn of(&self, kind: Kind, name: &str) -> Limit {
        let limits = match kind {
            Kind::Token => &self.tokens,
            Kind::Basin => &self.basins,
            Kind::Stream => &self.streams,
        };
        if let Some(own) = limits.get(name) {
            return *own;
        }
        let begins = limits.iter().filter(|(pattern, _)| {
            let beginning = pattern.strip_suffix('*');
            beginning.is_some_and(|beginning| name.starts_with(beginning))
        });
        let longest = begins.max_by_key(|(pattern, _)| pattern.len());
        longest.map_or_else(Limit::default, |(_, limit)| *limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_exact_entry_counts_alone() {
        let rules = Rules::parse(
            r#"
            [basins."*"]
            append-bytes = "1MiB"
            streams = 100
            [basins."team-*"]
            append-batches = 7
            [basins.team-a]
            storage = "1GiB"
            [streams."team-a/*"]
            sessions = 3
            "#,
        )
        .unwrap();
        let of = |name| rules.of(Kind::Basin, name);
        assert_eq!(of("other").append_bytes, Some(ByteSize::mib(1)));
        assert_eq!(
            (of("team-b").append_batches, of("team-b").streams),
            (Some(7), None)
        );
        assert_eq!(
            (of("team-a").append_batches, of("team-a").storage),
            (None, Some(ByteSize::gib(1)))
        );
        assert_eq!(rules.of(Kind::Stream, "team-a/x").sessions, Some(3));
        assert_eq!(rules.of(Kind::Stream, "team-ab/x"), Limit::default());
        assert_eq!(rules.of(Kind::Token, "team-a"), Limit::default());
    }

    #[test]
    fn what_would_limit_nothing_is_refused() {
        for (text, why) in [
            ("[basin.a]", "basin"),
            ("[basins.a]\nappend-rate = 1", "append-rate"),
            ("[basins.a]\nappend-bytes = 0", "at least 1"),
            ("[tokens.a]\nstorage = '1GiB'", "only to basins and streams"),
            (
                "[tokens.a]\nstreams = 1",
                "`streams` limit applies only to basins",
            ),
            ("[streams.a]\nsessions = 1", "my-basin/my-stream"),
        ] {
            let error = Rules::parse(text).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(Rules::parse("").unwrap(), Rules::default());
    }
}
