//! The operator's file: what each token, basin and stream may use.

use std::collections::{BTreeMap, BTreeSet};

use bytesize::ByteSize;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use serde::Deserialize;
use sha2::{Digest, Sha256};

/// The ID of the root token.
pub const ROOT: &str = "root";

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
    /// Basins that a token and the tokens below it have created.
    pub basins: Option<u64>,
    /// Tokens below a token.
    pub tokens: Option<u64>,
}

impl Limit {
    /// The values that are set, by their keys.
    fn values(self) -> impl Iterator<Item = (&'static str, u64)> {
        let bytes = |size: Option<ByteSize>| size.map(|size| size.0);
        let Self {
            append_bytes,
            append_batches,
            read_bytes,
            sessions,
            storage,
            streams,
            basins,
            tokens,
        } = self;
        let all = [
            ("append-bytes", bytes(append_bytes)),
            ("append-batches", append_batches),
            ("read-bytes", bytes(read_bytes)),
            ("sessions", sessions),
            ("storage", bytes(storage)),
            ("streams", streams),
            ("basins", basins),
            ("tokens", tokens),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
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
    /// The lengths of all prefixes, so that a lookup does not depend on the number of entries.
    #[serde(skip)]
    prefix_lens: BTreeSet<usize>,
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
        let mut rules: Self = toml::from_str(text).map_err(|error| crate::config::toml_error(&error))?;
        for (table, _, limits) in rules.tables() {
            for (name, limit) in limits {
                let refused = |why: &str| Err(format!("[{table}.{name:?}]: {why}"));
                if limit.streams.is_some() && table != "basins" {
                    return refused("a `streams` limit applies only to basins");
                }
                if limit.storage.is_some() && table == "tokens" {
                    return refused("a `storage` limit applies only to basins and streams");
                }
                if (limit.basins.is_some() || limit.tokens.is_some()) && table != "tokens" {
                    return refused("`basins` and `tokens` limits apply only to tokens");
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
        let names = rules
            .tables()
            .into_iter()
            .flat_map(|(_, _, limits)| limits.keys());
        rules.prefix_lens = names
            .filter_map(|name| Some(name.strip_suffix('*')?.len()))
            .collect();
        Ok(rules)
    }

    fn tables(&self) -> [(&'static str, Kind, &ByName); 3] {
        [
            ("tokens", Kind::Token, &self.tokens),
            ("basins", Kind::Basin, &self.basins),
            ("streams", Kind::Stream, &self.streams),
        ]
    }

    /// What is wrong with each entry that cannot match the names it is meant for.
    pub fn unmatchable(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (table, kind, limits) in self.tables() {
            for name in limits.keys() {
                if let Err(why) = check_pattern(kind, name) {
                    found.push(format!("[{table}.{name:?}]: {why}"));
                }
            }
        }
        found
    }

    /// The entries that are valid exact names, but were probably meant as prefixes.
    pub fn probable_prefixes(&self) -> Vec<String> {
        let tables = self.tables().into_iter();
        let names = tables.flat_map(|(table, _, limits)| limits.keys().map(move |name| (table, name)));
        names
            .filter(|(_, name)| name.ends_with(['/', '-', '_', ':', '.']))
            .map(|(table, name)| {
                format!("[{table}.{name:?}] matches only this exact name; for a prefix, add a final `*`")
            })
            .collect()
    }

    /// The same for files with the same rules, however they are written. Nodes of different releases compare it.
    pub fn digest(&self) -> u64 {
        let mut hash = Sha256::new();
        for (table, _, limits) in self.tables() {
            for (name, limit) in limits {
                hash.update(format!("[{table} {} {name}]", name.len()));
                for (key, value) in limit.values() {
                    hash.update(format!("{key}={value};"));
                }
            }
        }
        u64::from_be_bytes(*hash.finalize().first_chunk().expect("a hash is longer"))
    }

    /// The limits on a token together with all tokens below it. The root token issues those of all tenants, who must not
    /// share one allowance because of an entry like `*`: only an entry with its exact ID counts.
    pub fn of_issuer(&self, id: &str) -> Limit {
        if id == ROOT {
            self.tokens.get(id).copied().unwrap_or_default()
        } else {
            self.of(Kind::Token, id)
        }
    }

    /// Whether there is any `[tokens.…]` entry.
    pub fn has_tokens(&self) -> bool {
        !self.tokens.is_empty()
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
        let prefixes = self
            .prefix_lens
            .range(..=name.len())
            .rev()
            .filter_map(|len| name.get(..*len));
        let mut matches = prefixes.filter_map(|prefix| limits.get(&format!("{prefix}*")));
        matches.next().copied().unwrap_or_default()
    }
}

fn check_pattern(kind: Kind, pattern: &str) -> Result<(), String> {
    let (text, is_prefix) = pattern
        .strip_suffix('*')
        .map_or((pattern, false), |text| (text, true));
    if text.contains('*') {
        return Err("`*` is a wildcard only at the end of a name; use an exact name or a prefix".into());
    }
    let checked = match (kind, text.split_once('/'), is_prefix) {
        (Kind::Token, _, true) => AccessTokenId::check_prefix(text),
        (Kind::Token, _, false) => AccessTokenId::new(text).map(drop),
        (Kind::Stream, Some((basin, stream)), true) => {
            BasinName::new(basin).and(StreamName::check_prefix(stream))
        }
        (Kind::Stream, Some((basin, stream)), false) => {
            BasinName::new(basin).and(StreamName::new(stream).map(drop))
        }
        (Kind::Basin | Kind::Stream, _, true) => BasinName::check_prefix(text),
        (Kind::Basin | Kind::Stream, _, false) => BasinName::new(text).map(drop),
    };
    checked.map_err(|why| format!("no {} can match: {why}", kind.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_without_its_wildcard_is_noticed() {
        let text = "[streams.'team-alpha/logs/']\n[streams.'team-alpha/logs/*']\n[tokens.ci-]\n[tokens.ci]";
        let found = Rules::parse(text).unwrap().probable_prefixes();
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("[tokens.\"ci-\"]") && found[1].contains("logs/\"]"));
    }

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
            ("[basins.a]\nbasins = 1", "only to tokens"),
            ("[streams.'*']\ntokens = 1", "only to tokens"),
            ("[streams.a]\nsessions = 1", "my-basin/my-stream"),
        ] {
            let error = Rules::parse(text).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(Rules::parse("").unwrap(), Rules::default());
    }

    #[test]
    fn entries_that_match_nothing_parse_and_are_reported() {
        let reported = |entry: &str| Rules::parse(&format!("[{entry}]")).unwrap().unmatchable().len();
        for entry in [
            "basins.Team-Alpha",
            "basins.team_alpha",
            "basins.short",
            "basins.'Team*'",
            "basins.'*-prod'",
            "basins.'team-alpha '",
            "streams.'*/logs'",
            "streams.'*/logs/*'",
            "streams.'short/*'",
            "streams.'team-alpha/'",
            "streams.'team-alpha/*/x'",
            "tokens.''",
            "tokens.'ci-**'",
        ] {
            assert_eq!(reported(entry), 1, "{entry}");
        }
        for entry in [
            "basins.'*'",
            "basins.'team-*'",
            "basins.team-alpha",
            "streams.'*'",
            "streams.'team*'",
            "streams.'team-alpha/*'",
            "streams.'team-alpha/Logs/a b'",
            "tokens.'*'",
            "tokens.'CI/7'",
        ] {
            assert_eq!(reported(entry), 0, "{entry}");
        }
    }

    #[test]
    fn the_digest_is_of_the_rules_and_not_of_the_text() {
        let digest = |text: &str| Rules::parse(text).unwrap().digest();
        let first = digest("[tokens.a]\nread-bytes = '1KiB'\n[tokens.b]");
        assert_eq!(first, digest("# note\n[tokens.b]\n[tokens.a]\nread-bytes = 1024"));
        for other in [
            "[tokens.a]\nread-bytes = '1KiB'",
            "[tokens.a]\nread-bytes = '2KiB'\n[tokens.b]",
            "[tokens.a]\nappend-bytes = '1KiB'\n[tokens.b]",
            "[basins.a]\nread-bytes = '1KiB'\n[basins.b]",
        ] {
            assert_ne!(first, digest(other), "{other}");
        }
    }

    #[test]
    fn an_invalid_size_says_what_is_expected() {
        let error = Rules::parse("[basins.'*']\nappend-bytes = '20MiB/s'").unwrap_err();
        assert!(error.contains("expected a size such as"), "{error}");
    }
}
