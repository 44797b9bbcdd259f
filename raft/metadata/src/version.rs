//! The version of a cluster: a number that says what its members tell each other and store.
//!
//! While a cluster is upgraded, programs of two releases run side by side. All of them keep to the version that the
//! state names, whatever more they can. It is raised when every member can do more, and never lowered
//! ([`crate::command::SetVersion`]).
//!
//! Other code asks for a [`Feature`], and only this module knows its number. Nodes serve only from [`VERSION_MIN`] on, so
//! features up to that version matter only to `apply`, which replays old logs, and to offline tools.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u32);

/// The newest version that this program knows.
pub const VERSION_MAX: Version = Version(7);
/// The newest version of the previous release, which is the oldest one that can share a cluster with this program.
pub const VERSION_PREVIOUS: Version = Version(6);
/// A starting node raises a lower version to this one. It cannot be higher, because the home of an account passes no
/// version that it has recorded for a member, and updates those records only while it serves.
pub const VERSION_MIN: Version = Version(5);

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident since $version:literal,)*) => {
        /// Behavior that a cluster may use only once all of its members support it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Feature { $($(#[$doc])* $name),* }

        impl Feature {
            /// The first cluster version with this feature.
            pub const fn since(self) -> Version {
                match self { $(Self::$name => Version($version)),* }
            }
        }
    };
}

// A released version never gains a feature.
features! {
    /// Commands that every member knows, because they belong to [`VERSION_MIN`] or an earlier version.
    Base since 1,

    /// Changing delete-on-empty restarts its timer.
    EmptyTimerReset since 2,
    /// In a basin's configuration, a field set to its default differs from an unset one.
    ExplicitDefaults since 2,

    /// The metadata log can be kept in the object store.
    BucketMetadata since 3,
    /// The metadata holds the security settings.
    RecordedSecurity since 3,
    /// Streams move by offer, and `MoveStream` is refused.
    SpeculativeMoves since 3,
    /// Nodes that own channels without voting.
    Workers since 3,

    /// Streams can be closed, expire and fork, and have idempotent producers.
    DurableStreams since 4,

    /// A deleted stream counts toward its basin's limit while forks hold its name.
    CountedForkSources since 5,
    /// The stream index lists the streams with many segments.
    IndexedLongStreams since 5,
    /// Ensuring a stream without a retention policy does not shorten the retention of its records.
    KeptRetention since 5,
    /// Changes to a large table of producers have a row of their own.
    ProducerChanges since 5,
    /// Any stream can get a new offset tag, also by a repair.
    RenewedTags since 5,

    /// The metadata records the uptime of each storage class.
    ClassUptime since 6,
    /// The readings of a basin's storage keep the byte-seconds between them.
    AccruedStorage since 6,
    /// The metadata records which nodes may have audit events that are not written yet.
    AuditRuns since 6,
    /// One entry can drop the trimmed segments of many streams.
    BatchedTrims since 6,
    /// Voters declare the settings by which one of them deletes for all.
    SharedSettings since 6,
    /// Watches record their creators, and the limits on watches and their events apply to each tenant.
    WatchTenants since 6,
    /// A frontend marks a producer's request that it resends by itself.
    MarkedResends since 6,
    /// Every node marks its responses, so that another cluster can tell them from a proxy's.
    MarkedResponses since 6,
    /// A join code records the token that asked for it, and a member's revocation who made it.
    AccountActors since 6,
    /// Objects that hold removed records are marked, and rewritten by a deadline.
    Erasure since 6,
    /// Streams can be queues.
    Queues since 6,

    /// Ensuring a basin keeps an omitted cipher and default retention.
    KeptBasinSettings since 7,
    /// A new encrypted stream accepts only the key of its first records.
    KeyChecks since 7,
    /// A seek can depend on the stream's position.
    ConditionalSeeks since 7,
    /// Claims, acknowledgements and failures say where a job and its stream end.
    QueueJobEnds since 7,
    /// Queues count the records that are removed unhandled, and flushes say which records are commands.
    QueueSkips since 7,
    /// A stream that a claim leaves to another one keeps its place in the queue.
    KeptTurns since 7,
    /// Queues have alarms, suffixes, chosen delays and forced seeks, record their workers and times, and can change
    /// `max_attempts`.
    Alarms since 7,
    /// Owners answer at once only while their lease is fresh, so the leader expires a suspected one early.
    FreshLeases since 7,
    /// A takeover that finds an acknowledged chunk lost tells queues, watches and readers, as a repair does.
    TakeoverLosses since 7,
}

impl Version {
    /// Of a state that names none.
    pub const FIRST: Self = Self(1);

    /// Whether a cluster at this version may use the feature.
    pub fn has(self, feature: Feature) -> bool {
        self >= feature.since()
    }

    /// This version, for a program that knows versions up to `knows`.
    pub fn known_up_to(self, knows: Self) -> Result<Self, TooNew> {
        if self <= knows {
            Ok(self)
        } else {
            Err(TooNew { needs: self, knows })
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A program does not know a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "cluster version {needs} is required, but this release supports versions up to {knows}: run a newer release"
)]
pub struct TooNew {
    pub needs: Version,
    pub knows: Version,
}

/// What a member runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// For people; empty if it is not known.
    pub name: String,
    /// The newest version of a cluster that it knows.
    pub version_max: Version,
}

impl Default for Release {
    /// This program, built by somebody who gave it no name.
    fn default() -> Self {
        Self {
            name: String::new(),
            version_max: VERSION_MAX,
        }
    }
}
