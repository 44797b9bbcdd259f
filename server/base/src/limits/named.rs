//! The names that limits apply to, and what a node knows of those in use.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::meter::{Each, Exceeded, Meter};
use super::rules::{Kind, Limit, ROOT, Rules};

/// How long a number that is read off the metadata is believed.
const READ_OFF_FOR: Duration = Duration::from_secs(10);
/// The same if it leads to a refusal: somebody may have made room.
const REFUSED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Name {
    /// A token and all tokens below it; the root token alone.
    Token(AccessTokenId),
    /// The root token and all tokens below it: see [`Rules::of_issuer`].
    RootTree,
    Basin(BasinName),
    Stream(BasinName, StreamName),
}

impl Name {
    /// Those that a request counts against, each once. `tokens` are the caller's and then its issuers.
    pub fn all<'a>(
        tokens: impl Iterator<Item = &'a AccessTokenId>,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Vec<Self> {
        let mut names = Self::of_tokens(tokens);
        names.extend([
            Self::Basin(basin.clone()),
            Self::Stream(basin.clone(), stream.clone()),
        ]);
        names
    }

    pub fn of_tokens<'a>(tokens: impl Iterator<Item = &'a AccessTokenId>) -> Vec<Self> {
        let mut names = Vec::new();
        for (depth, id) in tokens.enumerate() {
            let is_root = id.as_str() == ROOT;
            let own = (depth == 0 || !is_root).then(|| Self::Token(id.clone()));
            for name in own.into_iter().chain(is_root.then_some(Self::RootTree)) {
                if !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        names
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Token(_) | Self::RootTree => Kind::Token,
            Self::Basin(_) => Kind::Basin,
            Self::Stream(..) => Kind::Stream,
        }
    }

    pub fn limit(&self, rules: &Rules) -> Limit {
        match self {
            Self::RootTree => rules.of_issuer(ROOT),
            _ => rules.of(self.kind(), &self.text()),
        }
    }

    /// As it stands in the file.
    fn text(&self) -> String {
        match self {
            Self::Token(id) => id.to_string(),
            // No token has this ID.
            Self::RootTree => String::new(),
            Self::Basin(name) => name.to_string(),
            Self::Stream(basin, name) => format!("{basin}/{name}"),
        }
    }

    /// The same on every node.
    fn number(&self) -> u64 {
        let kind = self.kind() as u8;
        let hash = Sha256::digest([&[kind], self.text().as_bytes()].concat());
        u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"))
    }
}

/// What is known of a name in use.
pub(super) struct Named {
    pub name: Name,
    /// See [`Name::number`].
    pub number: u64,
    pub meter: Meter,
    /// The failed appends of this very token on this node, under the tightest rates of it and its issuers. No other name
    /// pays for them, or a writer that was fenced out could use up the rate of its successor, and a tenant its issuer's.
    pub failures: Meter,
    /// The streams of this name's seeks on this node, under its `append-batches`. One seek can be worth minutes of that
    /// rate, which must not stop the appends.
    pub seeks: Meter,
    pub sessions: AtomicU64,
    pub stored: Mutex<Option<ReadOff>>,
    pub claims: Mutex<Claims>,
    /// What the meter's limit says, for sessions to read without a lock.
    is_limited: AtomicBool,
    limits_reads: AtomicBool,
}

impl Named {
    pub fn new(name: Name, rules: &Rules) -> Self {
        let named = Self {
            number: name.number(),
            meter: Meter::new(name.kind(), Limit::default(), Instant::now()),
            failures: Meter::new(name.kind(), Limit::default(), Instant::now()),
            seeks: Meter::new(name.kind(), Limit::default(), Instant::now()),
            name,
            sessions: AtomicU64::new(0),
            stored: Mutex::default(),
            claims: Mutex::default(),
            is_limited: AtomicBool::new(false),
            limits_reads: AtomicBool::new(false),
        };
        named.follow(rules);
        named
    }

    /// Takes its limits from these rules.
    pub fn follow(&self, rules: &Rules) {
        let limit = self.name.limit(rules);
        self.meter.change(limit);
        self.seeks.change(Limit {
            append_batches: limit.append_batches,
            ..Limit::default()
        });
        // The next failure sets the new rates.
        self.failures.change(Limit::default());
        self.is_limited.store(limit != Limit::default(), Relaxed);
        self.limits_reads.store(limit.read_bytes.is_some(), Relaxed);
    }

    /// Refuses an append while the token's failed appends are not paid for.
    pub fn ask_failures(&self, amounts: &Each<u64>, now: Instant) -> Result<(), Exceeded> {
        self.failures.ask(amounts, now).map_err(|mut exceeded| {
            exceeded.why += ", and has sent too many malformed or rejected appends";
            exceeded
        })
    }

    pub fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    pub fn limits_reads(&self) -> bool {
        self.limits_reads.load(Relaxed)
    }
}

/// The bytes of this node's [claims](super::StorageClaim) on the name's storage.
#[derive(Default)]
pub(super) struct Claims {
    pub open: u64,
    /// Of all claims that were ever stored. It only grows.
    pub stored: u64,
}

/// A number that was read off the metadata.
#[derive(Clone, Copy)]
pub(super) struct ReadOff {
    at: Instant,
    pub value: u64,
}

impl ReadOff {
    pub fn now(value: u64) -> Self {
        let at = Instant::now();
        Self { at, value }
    }

    /// Whether it is recent enough to decide about this limit.
    pub fn is_believed(&self, most: u64) -> bool {
        let for_long = if self.value >= most {
            REFUSED_FOR
        } else {
            READ_OFF_FOR
        };
        self.at.elapsed() < for_long
    }
}
