//! The version of a cluster: a number that says what its members tell each other and store.
//!
//! While a cluster is upgraded, programs of two releases run side by side. All of them keep to the version that the
//! state names, whatever more they can. It is raised when every member can do more, and never lowered
//! ([`crate::command::SetVersion`]).
//!
//! Other code asks for a [`Feature`], and only this module knows its number. What only clusters below version 3 need is in
//! modules named `legacy`.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u32);

/// The newest version that this program knows.
pub const VERSION_MAX: Version = Version(7);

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
    /// Everything that the first release has.
    Base since 1,

    /// Tokens are stored, and every node checks them.
    AccessTokens since 2,
    /// Storage classes other than `standard` and `express`.
    ClassNames since 2,
    /// Changing delete-on-empty restarts its timer.
    EmptyTimerReset since 2,
    /// A basin can give its streams a cipher.
    Encryption since 2,
    /// In a basin's configuration, a field set to its default differs from an unset one.
    ExplicitDefaults since 2,
    /// Nodes that only serve clients.
    Frontends since 2,
    /// A standalone node writes chunks to a log, if its store can have one.
    StandaloneLog since 2,
    /// Streams can move between channels.
    StreamMoves since 2,
    /// Usage is recorded.
    Usage since 2,

    /// Replicas compute their checksums from snapshots, outside `apply`.
    BackgroundChecksums since 3,
    /// One entry can create and activate a stream, or deactivate or purge many.
    BatchedLifecycle since 3,
    /// The metadata log can be kept in the object store.
    BucketMetadata since 3,
    /// Every node understands a list of caches.
    CacheNodes since 3,
    /// Channels can close, retire and reopen.
    ChannelRetirement since 3,
    /// Heartbeats go to the cluster port instead of the forward port.
    ClusterPortHeartbeats since 3,
    /// Heartbeats say how full the disks of replica stores are.
    DiskReports since 3,
    /// Nodes declare their number of channels and their background tasks.
    Duties since 3,
    /// Streams can be copied from another server.
    Imports since 3,
    /// Heartbeats carry a digest of the node's limits.
    LimitDigests since 3,
    /// Every node answers requests for chunks.
    PeerChunks since 3,
    /// Tokens record their issuers, and tokens, basins and streams are counted.
    Quotas since 3,
    /// Read links can be created.
    ReadLinks since 3,
    /// The metadata holds the security settings.
    RecordedSecurity since 3,
    /// New log files are salted. Earlier releases cannot open them.
    SaltedLogs since 3,
    /// Streams move by offer, and `MoveStream` is refused.
    SpeculativeMoves since 3,
    /// Background tasks find their work in the stream index.
    StreamIndex since 3,
    /// A background task removes expired tokens.
    TokenCleanup since 3,
    /// Nodes that own channels without voting.
    Workers since 3,
    /// A replica store can be replaced by URL.
    ZoneRelocation since 3,

    /// Streams can be closed, expire and fork, and have idempotent producers.
    DurableStreams since 4,
    /// Every node accepts SSE event IDs that identify their stream.
    TaggedEventIds since 4,

    /// One entry can expire the records of many streams, or delete or close many streams.
    BatchedEndings since 5,
    /// One entry can renew the TTLs of many streams.
    BatchedRenewals since 5,
    /// A deleted stream counts toward its basin's limit while forks hold its name.
    CountedForkSources since 5,
    /// The stream index lists the streams with many segments.
    IndexedLongStreams since 5,
    /// Ensuring a stream without a retention policy does not shorten the retention of its records.
    KeptRetention since 5,
    /// Clusters can join an account.
    Locations since 5,
    /// Changes to a large table of producers have a row of their own.
    ProducerChanges since 5,
    /// The metadata records which objects compaction has sorted.
    RecordedSorting since 5,
    /// The metadata records when the cluster was available.
    RecordedUptime since 5,
    /// Any stream can get a new offset tag, also by a repair.
    RenewedTags since 5,
    /// Small writes to another node's disk share one long-lived call.
    StreamedDiskWrites since 5,
    /// Streams can be watches.
    Watches since 5,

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
