//! The options that the crates below the node take. `millrace-server-node` reads, checks and fills them in.

mod cluster;
mod express;
mod finalize;
mod tasks;

use std::path::PathBuf;
use std::time::Duration;

use url::Url;

pub use self::cluster::{Balance, BalanceConfig, ClusterConfig, LeaseTiming, Role, TlsFiles};
pub use self::express::{EXPRESS_ZONES, ExpressConfig, ExpressZone, STANDARD_ZONE, zone_numbers};
pub use self::finalize::FinalizeAfter;
pub use self::tasks::{Task, Tasks};

/// The text of a TOML error. For an invalid size it says what is expected, which `bytesize` does not.
pub fn toml_error(error: &toml::de::Error) -> String {
    error.to_string().replace(
        "expected parsable string",
        "expected a size such as \"512KiB\" or \"20MiB\" (rates are per second, without \"/s\")",
    )
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsConfig {
    Off,
    /// A certificate made at start.
    SelfSigned,
    Files {
        cert: PathBuf,
        key: PathBuf,
    },
}

/// Limits of what clients can make the node hold, and of how long they wait.
#[derive(Debug, Clone)]
pub struct AppendLimits {
    /// Bytes of all appends that are admitted and not acknowledged.
    pub bytes_in_flight: usize,
    /// Time in which an append gets its admission permit; then again, in which storage confirms it.
    pub timeout: Duration,
}

/// Limits the chunks of a channel that are neither full nor urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteBudget {
    /// The average time from one to the next.
    pub interval: Duration,
    /// A channel that was quiet may be this far ahead of that pace.
    pub burst: Duration,
    /// A chunk of this size is exempt too, because its request costs little per byte.
    pub exempt_bytes: u64,
}

/// When a channel flushes, and how much may wait for it.
#[derive(Debug, Clone)]
pub struct FlushLimits {
    /// A flush begins when so many bytes of frames are durable since the last one began.
    pub bytes: u64,
    /// Replaces `bytes`, if it is less, while few streams wait for a flush. That saves memory where objects are cheap.
    pub few_streams_bytes: u64,
    /// A flush begins when the oldest durable frame has waited for so long.
    pub interval: Duration,
    /// Appends are refused while so many bytes of frames wait for a flush, the one under way included. Also bounds what
    /// the channel's next owner has to replay.
    pub unflushed_bytes_max: u64,
    /// Replaces `bytes`, if it is less, for a backlog that is read back from chunks: the size of its portions, and the
    /// size above which a takeover flushes it at once. Only the simulator lowers it.
    pub portion_bytes_max: u64,
    /// The most streams in one commit. Every other metadata command waits while it is applied, but each commit waits for
    /// an upload of its own.
    pub commit_streams: usize,
    /// A channel with more active streams flushes idle ones early and makes them dormant, to free their memory.
    pub active_streams: usize,
    /// The same if their tables of producers take more memory than this.
    pub producer_bytes: usize,
}

impl FlushLimits {
    /// `commit_streams` where uploads are quick.
    pub const LOCAL_COMMIT_STREAMS: usize = 1024;

    /// Appends are refused when eight flushes' worth of bytes waits.
    pub fn new(bytes: u64, interval: Duration) -> Self {
        const UNFLUSHED_FLUSHES_MAX: u64 = 8;
        Self {
            bytes,
            few_streams_bytes: u64::MAX,
            interval,
            unflushed_bytes_max: UNFLUSHED_FLUSHES_MAX * bytes,
            portion_bytes_max: u64::MAX,
            commit_streams: 4096,
            active_streams: usize::MAX,
            producer_bytes: 128 << 20,
        }
    }
}

impl Default for FlushLimits {
    fn default() -> Self {
        Self::new(32 << 20, Duration::from_secs(20))
    }
}

/// What connections may take.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Kept at a time. Beyond this, connections are evicted.
    pub count: usize,
    /// Accepted beyond `count`, for the time that it takes to see who they are and to make room. At least 1.
    pub newcomers: usize,
    /// How long a connection is kept on which no request comes.
    pub idle_timeout: Duration,
    /// HTTP/2 connections at a time that get the full stream window and frame size. Each can hold several MiB that no
    /// budget counts, in its read buffer and its socket.
    pub wide: usize,
    /// Connections at a time that receive a long request head: over 8 KiB in HTTP/1, or several frames in HTTP/2.
    pub long_heads: usize,
    /// The stream window of all other HTTP/2 connections, in bytes.
    pub narrow_window: u32,
    /// What the client of an HTTP/2 connection may send beyond the bytes that have been counted.
    pub in_flight: u32,
    /// Open HTTP/2 streams of all connections. Each address has a share.
    pub streams: Option<usize>,
}

impl Default for ConnectionLimits {
    /// Proxies keep connections for a minute, and must be the ones who close them.
    fn default() -> Self {
        Self {
            count: 10_000,
            newcomers: 256,
            idle_timeout: Duration::from_secs(75),
            wide: usize::MAX,
            long_heads: usize::MAX,
            narrow_window: u32::MAX,
            in_flight: u32::MAX,
            streams: None,
        }
    }
}

/// How long trimmed records can still be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrimGrace {
    /// For those who were reading the stream when the trim became durable. At least this long.
    pub readers: Duration,
    /// For everybody, if the records are in the trim's own batch.
    pub own_batch: Duration,
}

impl TrimGrace {
    /// A trim is in force for everybody at once.
    pub const NONE: Self = Self {
        readers: Duration::ZERO,
        own_batch: Duration::ZERO,
    };
}

#[derive(Clone, PartialEq)]
pub struct TracesConfig {
    /// With its path.
    pub collector: Url,
    /// How many of all appends and reads are traced that no caller decides for: from 0 to 1.
    pub ratio: f64,
}

impl TracesConfig {
    /// The collector without what may be secret.
    pub fn collector_shown(&self) -> String {
        self.collector[..url::Position::BeforeUsername].to_owned()
            + &self.collector[url::Position::BeforeHost..url::Position::AfterPath]
    }
}

impl std::fmt::Debug for TracesConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TracesConfig")
            .field("collector", &self.collector_shown())
            .field("ratio", &self.ratio)
            .finish()
    }
}
