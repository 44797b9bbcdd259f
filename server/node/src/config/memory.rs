//! The setting `memory`: divides one amount among the node's caches, buffers and budgets.
//!
//! Each gets a share, stated here for 256 MiB and proportional otherwise. A share is never below what the largest legal
//! request needs, and never above the default without a limit, except for the caches of a remote store and of the
//! metadata.

use std::fmt;

use bytesize::ByteSize;
use millrace_server_base::memory::{Buffers, Sizes};
use millrace_server_segments::compactor::choose::small_bytes;

use super::{ConfigError, NodeConfig};

const MIB: u64 = 1 << 20;
/// The least memory that a node starts with.
pub const MEMORY_MIN: u64 = 80 * MIB;
/// The amount for which shares are stated, and the least in which they hold under full load.
const REFERENCE: u64 = 256 * MIB;
/// Four times the largest reservation, which is for a compressed JSON append. With less, uploads could block each other.
const REQUESTS_MIN: u64 = 50 * MIB;
/// The largest batch in JSON, beside what followers share.
const RESPONSES_MIN: u64 = 8 * MIB;
/// What a read reserves before it fetches from a store: enough for the largest batch in protobuf.
const FETCH_BYTES: u64 = 2 * MIB + (128 << 10);
/// Memory per client connection, of which an idle one uses a small part.
const PER_CONNECTION: u64 = 128 << 10;
/// Memory per connection to another location.
const PER_FORWARDING_CONNECTION: u64 = 512 << 10;
/// Memory per HTTP/2 connection with the full stream window.
const PER_WIDE_CONNECTION: u64 = 32 * MIB;
/// Memory per long HTTP/1 request head that is arriving, which takes up to 128 KiB.
const PER_LONG_HEAD: u64 = 4 * MIB;
/// Memory per byte of the stream window of other connections.
const PER_WINDOW_BYTE: u64 = 4096;
/// Memory per byte that a client may have in flight on one HTTP/2 connection.
const PER_BYTE_IN_FLIGHT: u64 = 256;
/// Memory per open HTTP/2 stream. An address gets more of them than one client may have open requests, so that a tenant
/// behind a proxy leaves some for the others.
const PER_HTTP2_STREAM: u64 = 24 << 10;
/// Memory per active stream, of which the stream and its flush use a small part.
const PER_ACTIVE_STREAM: u64 = 16 << 10;

/// How much memory a node may use, and who says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryLimit {
    pub bytes: u64,
    /// Otherwise it is the limit of the control group.
    pub is_set: bool,
}

impl MemoryLimit {
    /// The setting, or else the limit of the control group. A setting of 0 means no limit.
    pub fn of(setting: Option<ByteSize>, cgroup: Option<u64>) -> Option<Self> {
        match setting.map(|size| size.as_u64()) {
            Some(0) => None,
            Some(bytes) => Some(Self { bytes, is_set: true }),
            None => cgroup.map(|bytes| Self { bytes, is_set: false }),
        }
    }

    /// The share that is `mib` MiB out of 256.
    fn share(self, mib: u64) -> u64 {
        self.bytes / 256 * mib
    }

    /// The same, at least `min` and at most `default`.
    fn fit(self, mib: u64, min: u64, default: usize) -> usize {
        self.share(mib).max(min).min(default as u64) as usize
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = if self.is_set {
            "the memory setting"
        } else {
            "the cgroup's limit"
        };
        write!(f, "{} ({source})", size(self.bytes))
    }
}

/// Parses the value of `--memory`.
pub fn parse_memory(text: &str) -> Result<ByteSize, &'static str> {
    text.parse()
        .map_err(|_| "expected a size such as 256MiB or 2GiB, or 0 for no limit")
}

/// What follows from `memory`, beside the defaults of other settings.
#[derive(Debug, Clone, Default)]
pub struct MemoryConfig {
    pub limit: Option<MemoryLimit>,
    pub clients: Sizes,
    pub buffers: Buffers,
    pub warnings: Vec<String>,
}

impl MemoryConfig {
    /// The most for the block cache of a metadata database, and for its write buffers.
    pub fn database_bytes(&self) -> usize {
        let share = |limit: MemoryLimit| limit.share(4) + limit.bytes.saturating_sub(2048 * MIB) / 32;
        self.limit.map_or(256 * MIB, share).clamp(2 * MIB, 1024 * MIB) as usize
    }
}

/// Replaces the defaults in `config` by their shares. `given` names the fields of the settings that were set.
pub(super) fn divide(
    config: &mut NodeConfig,
    limit: MemoryLimit,
    cgroup: Option<u64>,
    given: &[&str],
    has_local_pages: bool,
) -> Result<(), ConfigError> {
    if limit.bytes < MEMORY_MIN {
        let remedy = if limit.is_set {
            "raise it, or set 0 for no limit"
        } else {
            "raise the memory limit of the container or service"
        };
        return Err(ConfigError::Invalid(format!(
            "memory must be at least {}, but is {limit}: {remedy}",
            size(MEMORY_MIN)
        )));
    }
    config.memory.limit = Some(limit);
    if let Some(cgroup) = cgroup.filter(|cgroup| *cgroup < limit.bytes) {
        config.memory.warnings.push(format!(
            "memory is {}, but the cgroup allows only {}: the kernel may kill the node; lower or remove the setting",
            size(limit.bytes),
            size(cgroup)
        ));
    }
    let mut excess = Vec::new();
    let mut choose = |name: &str, value: &mut usize, share: &dyn Fn(usize) -> usize| {
        if !given.contains(&name) {
            *value = share(*value);
        } else if *value > share(*value) {
            excess.push((name.replace('_', "-"), (*value - share(*value)) as u64));
        }
    };
    choose("footer_cache_bytes", &mut config.footer_cache_bytes, &|it| {
        limit.fit(2, MIB, it)
    });
    config.connections.wide = usize::try_from(limit.bytes / PER_WIDE_CONNECTION).unwrap_or(usize::MAX);
    config.connections.long_heads = usize::try_from(limit.bytes / PER_LONG_HEAD).unwrap_or(usize::MAX);
    config.connections.narrow_window = u32::try_from(limit.bytes / PER_WINDOW_BYTE).unwrap_or(u32::MAX);
    config.connections.in_flight = u32::try_from(limit.bytes / PER_BYTE_IN_FLIGHT).unwrap_or(u32::MAX);
    config.connections.streams = usize::try_from(limit.bytes / PER_HTTP2_STREAM).ok();
    if config.is_cache() {
        // Its other defaults come from `cache::narrowed`.
        choose("cache_bytes", &mut config.cache_bytes, &|it| {
            limit.fit(128, 0, it)
        });
        choose("chunk_cache_bytes", &mut config.chunk_cache_bytes, &|it| {
            limit.fit(16, 0, it)
        });
        warn_of_excess(config, limit, &excess);
        return Ok(());
    }
    // The system caches local files. For a remote store, pages are the best use of memory that nothing else needs.
    let pages = limit.share(12) + limit.bytes.saturating_sub(1024 * MIB) / 4;
    let is_capped = has_local_pages || given.contains(&"cache_bytes");
    choose("cache_bytes", &mut config.cache_bytes, &|it| {
        let pages = usize::try_from(pages).unwrap_or(usize::MAX);
        if is_capped { pages.min(it) } else { pages }
    });
    choose("chunk_cache_bytes", &mut config.chunk_cache_bytes, &|it| {
        limit.fit(4, 0, it)
    });
    choose("recent_bytes", &mut config.recent_bytes, &|it| {
        limit.fit(8, 0, it)
    });
    choose("read_ahead_bytes", &mut config.read_ahead_bytes, &|it| {
        limit.fit(4, 4 * MIB, it)
    });
    choose(
        "append_bytes_in_flight",
        &mut config.appends.bytes_in_flight,
        &|it| limit.fit(12, 4 * MIB, it),
    );
    // Chunks in flight hold unacknowledged appends, so that budget bounds them. It should hold several.
    let chunk_bytes = (config.appends.bytes_in_flight / 4).max(MIB as usize);
    if !given.contains(&"chunk_bytes") {
        config.chunk_bytes = config.chunk_bytes.min(chunk_bytes);
    }
    // A single channel does not take it all: a flush briefly needs several times its size.
    let flush_share = (limit.share(8) / channels_expected(config).max(2)).max(MIB);
    if !given.contains(&"flush_bytes") {
        // The backlog keeps its bound, which decides how long an outage of the store can last. It waits in chunks.
        config.flush.bytes = config.flush.bytes.min(flush_share);
    } else if config.flush.bytes > flush_share {
        let more = (config.flush.bytes - flush_share) * FLUSHES_HELD * channels_expected(config);
        excess.push(("flush-bytes".into(), more));
    }
    let streams = limit.bytes / PER_ACTIVE_STREAM / channels_expected(config);
    config.flush.active_streams = usize::try_from(streams).unwrap_or(usize::MAX);
    config.flush.producer_bytes =
        (limit.share(8) / channels_expected(config)).min(config.flush.producer_bytes as u64) as usize;
    let fitting = usize::try_from(limit.bytes / PER_CONNECTION).unwrap_or(usize::MAX);
    if !given.contains(&"connections_max") {
        config.connections.count = config.connections.count.min(fitting);
    } else if config.connections.count > fitting {
        config.memory.warnings.push(format!(
            "connections-max is {}, but memory of {limit} suits {fitting}: the node may run out of memory; lower or \
             remove the setting, or give it more memory",
            config.connections.count
        ));
    }
    if let Some(cluster) = config
        .cluster
        .as_mut()
        .filter(|_| !given.contains(&"channels_max"))
    {
        let fitting = (limit.bytes / REFERENCE).max(u64::from(config.channels.max(1)));
        cluster.balance.channels_max = (cluster.balance.channels_max as u64).min(fitting) as usize;
    }
    let fitting = usize::try_from(limit.bytes / PER_FORWARDING_CONNECTION).unwrap_or(usize::MAX);
    config.locations.limit_connections(fitting);
    config.memory.clients = clients(limit);
    config.memory.buffers = buffers(limit);
    warn_of_excess(config, limit, &excess);
    Ok(())
}

/// A channel holds up to twice `flush-bytes` of records, and those of a flush under way.
const FLUSHES_HELD: u64 = 3;

/// The channels that the node may own at once: in a cluster, also those of a node that has failed.
fn channels_expected(config: &NodeConfig) -> u64 {
    let classes = u64::from(config.store.is_some()) + u64::from(config.express.is_some());
    let nodes = if config.cluster.is_some() { 2 } else { 1 };
    classes.max(1) * u64::from(config.channels.max(1)) * nodes
}

fn clients(limit: MemoryLimit) -> Sizes {
    let default = Sizes::default();
    let responses = limit.fit(24, RESPONSES_MIN, default.responses);
    Sizes {
        unread: limit.fit(16, 0, default.unread),
        requests: limit.fit(32, REQUESTS_MIN, default.requests),
        responses,
        open: Some(limit.fit(64, 0, usize::MAX)),
        // Once the budget has its full size, more memory lets more reads fetch at a time.
        fetch: (FETCH_BYTES * responses as u64 / limit.share(24).max(RESPONSES_MIN)) as usize,
    }
}

fn buffers(limit: MemoryLimit) -> Buffers {
    let default = Buffers::default();
    let fit = |mib, default: u64| limit.share(mib).max(4 * MIB).min(default);
    Buffers {
        object_bytes: fit(8, default.object_bytes),
        // Each has up to 4 MiB.
        downloads: (limit.share(32) / (4 * MIB)).clamp(4, default.downloads as u64) as usize,
        chunk_bytes: fit(8, default.chunk_bytes),
        transfer_bytes: fit(16, default.transfer_bytes),
        backup_mib: (fit(16, u64::from(default.backup_mib) * MIB) / MIB) as u32,
        event_bytes: limit.share(4).max(2 * MIB).min(default.event_bytes),
    }
}

/// What the caches and budgets hold when all are full.
fn planned(config: &NodeConfig) -> u64 {
    let mut parts = vec![
        config.cache_bytes,
        config.chunk_cache_bytes,
        config.footer_cache_bytes,
    ];
    let mut unflushed = 0;
    if !config.is_cache() {
        let clients = &config.memory.clients;
        parts.extend([
            clients.unread,
            clients.requests,
            // The pages that a response was cut from stay with its reader.
            2 * clients.responses,
            // In a cluster, as much again for appends that are forwarded.
            config.appends.bytes_in_flight * (1 + usize::from(config.cluster.is_some())),
            config.recent_bytes,
            // For chunks and for segments.
            2 * config.read_ahead_bytes,
            // Half of each of three budgets.
            3 * config.memory.buffers.event_bytes as usize / 2,
            millrace_raft::store::total_memory(config.memory.database_bytes()),
        ]);
        unflushed = FLUSHES_HELD * config.flush.bytes * channels_expected(config);
    }
    parts
        .into_iter()
        .fold(unflushed, |sum, part| sum.saturating_add(part as u64))
}

/// `excess` has the settings that exceed their shares, and by how much.
fn warn_of_excess(config: &mut NodeConfig, limit: MemoryLimit, excess: &[(String, u64)]) {
    let planned = planned(config);
    // The rest is for the program itself, its streams and its connections.
    if planned <= limit.share(224) {
        return;
    }
    let warning = if excess.is_empty() {
        if limit.bytes < REFERENCE {
            format!(
                "memory is {limit}, which suits only light load: the largest requests of many clients at once \
                 need {}",
                size(REFERENCE)
            )
        } else {
            format!(
                "memory is {limit}, but with channels = {} the buffers can take {}: the node may run out of memory; \
                 lower channels, or give it more memory",
                config.channels,
                size(planned)
            )
        }
    } else {
        let named = excess
            .iter()
            .map(|(name, more)| format!("{name} by {}", size(*more)));
        format!(
            "memory is {limit}, but caches and buffers can take {}, because settings exceed their shares ({}): the \
             node may run out of memory; lower or remove them, or give it more memory",
            size(planned),
            named.collect::<Vec<_>>().join(", ")
        )
    };
    config.memory.warnings.push(warning);
}

impl NodeConfig {
    /// Compaction joins objects below this size. It is well below the size at which objects are closed: otherwise the new
    /// objects would be small too, and would be joined again for ever.
    pub(crate) fn small_object_bytes(&self) -> u64 {
        let flush_bytes = self.flush.bytes.min(self.flush.few_streams_bytes);
        small_bytes(flush_bytes.min(self.memory.buffers.object_bytes))
    }

    /// One line that says how much memory the node goes by, why, and which sizes it has.
    pub fn memory_summary(&self) -> String {
        let mut sizes = vec![
            ("cache-bytes", self.cache_bytes),
            ("chunk-cache-bytes", self.chunk_cache_bytes),
            ("footer-cache-bytes", self.footer_cache_bytes),
        ];
        if !self.is_cache() {
            sizes.extend([
                ("recent-bytes", self.recent_bytes),
                ("read-ahead-bytes", self.read_ahead_bytes),
                ("append-bytes-in-flight", self.appends.bytes_in_flight),
                ("chunk-bytes", self.chunk_bytes),
                ("flush-bytes", self.flush.bytes as usize),
                ("unread input", self.memory.clients.unread),
                ("requests", self.memory.clients.requests),
                ("responses", self.memory.clients.responses),
            ]);
        }
        let sizes = sizes
            .iter()
            .map(|(name, bytes)| format!("{name} {}", size(*bytes as u64)));
        let limit = self
            .memory
            .limit
            .map_or_else(|| "not limited".into(), |limit| limit.to_string());
        let forwarding = if self.is_cache() {
            String::new()
        } else {
            format!(
                ", connections to other locations {}",
                self.locations.connections_max
            )
        };
        format!(
            "memory is {limit}: {}{forwarding}, connections-max {}",
            sizes.collect::<Vec<_>>().join(", "),
            self.connections.count
        )
    }
}

fn size(bytes: u64) -> String {
    ByteSize::b(bytes).display().iec().to_string()
}

#[cfg(test)]
mod tests {
    use millrace_api::limits::HTTP_JSON_APPEND_MAX;
    use millrace_server_base::memory::{Client, Memory};

    use super::*;

    const BUCKET: &str = "store = 's3://bucket'\n";
    const MEMBER: &str = "store = 's3://bucket'\nexpress = 'disk://1,disk://2,disk://3'\nnode-id = 1\n\
                          cluster-addr = '127.0.0.1:7001'\ncluster-plain = true\npeers = '1=a:7001,2=b:7002,3=c:7003'\n";

    fn within(settings: &str, cgroup: Option<u64>) -> NodeConfig {
        NodeConfig::resolve_within(toml::from_str(settings).unwrap(), cgroup).unwrap()
    }

    #[test]
    fn without_a_limit_the_defaults_stay() {
        for config in [
            within(BUCKET, None),
            within("store = 's3://b'\nmemory = 0", Some(REFERENCE)),
        ] {
            assert_eq!((config.cache_bytes, config.flush.bytes), (256 << 20, 32 << 20));
            assert_eq!(config.memory.clients, Sizes::default());
            assert_eq!(config.memory.buffers, Buffers::default());
            assert_eq!(config.connections.wide, usize::MAX);
            assert_eq!(config.flush.active_streams, usize::MAX);
            assert!(config.memory_summary().starts_with("memory is not limited: "));
        }
    }

    #[test]
    fn the_shares_fit_from_256_mib_on() {
        for shape in ["", "channels = 4", BUCKET, MEMBER] {
            for mib in [256, 300, 512, 1024, 1500, 2048, 3000, 4096, 65_536] {
                let config = within(shape, Some(mib * MIB));
                assert_eq!(config.memory.warnings, [] as [String; 0], "{mib} MiB, {shape}");
            }
        }
        assert!(within(BUCKET, Some(16 << 30)).cache_bytes > 4 << 30);
        assert_eq!(within("", Some(16 << 30)).cache_bytes, 32 << 20);
    }

    #[test]
    fn settings_win_with_a_warning_if_they_cannot_fit() {
        let config = within(
            "memory = '256MiB'\ncache-bytes = '1GiB'\nrecent-bytes = '1MiB'",
            None,
        );
        assert_eq!((config.cache_bytes, config.recent_bytes), (1 << 30, 1 << 20));
        let [warning] = &config.memory.warnings[..] else {
            panic!("{:?}", config.memory.warnings)
        };
        assert!(warning.contains("(cache-bytes by 1012"), "{warning}");
        let config = within("memory = '1GiB'", Some(REFERENCE));
        assert!(config.memory_summary().contains("(the memory setting)"));
        assert!(config.memory.warnings[0].contains("the cgroup allows only 256"));
    }

    #[test]
    fn a_limit_makes_flushes_smaller_but_not_the_backlog() {
        let flush = within(MEMBER, Some(REFERENCE)).flush;
        assert_eq!((flush.bytes, flush.unflushed_bytes_max), (2 * MIB, 256 * MIB));
        assert_eq!(within("", Some(REFERENCE)).flush.bytes, 4 * MIB);
    }

    #[test]
    fn more_connections_than_fit_get_a_warning() {
        let warnings = |line| within(line, Some(REFERENCE)).memory.warnings;
        assert!(warnings("connections-max = 2048").is_empty());
        assert!(warnings("connections-max = 2049")[0].contains("suits 2048"));
    }

    #[test]
    fn a_value_that_is_no_size_is_answered_with_examples() {
        assert_eq!(parse_memory("256MiB"), Ok(ByteSize::mib(256)));
        assert!(parse_memory("max").unwrap_err().contains("0 for no limit"));
    }

    #[test]
    fn a_limit_bounds_windows_and_active_streams() {
        let config = within("", Some(REFERENCE));
        assert_eq!(
            (config.connections.wide, config.connections.narrow_window),
            (8, 64 << 10)
        );
        assert_eq!(config.connections.long_heads, 64);
        assert_eq!(config.flush.active_streams, 16_384);
        assert_eq!(config.flush.producer_bytes, 8 << 20);
        assert_eq!(within("channels = 4", Some(REFERENCE)).flush.active_streams, 4096);
    }

    #[test]
    fn a_full_object_is_not_small_whatever_the_size_of_a_flush() {
        let large_flushes = "flush-bytes = '128MiB'";
        for limit in [MEMORY_MIN, REFERENCE, 4 * REFERENCE] {
            let config = within(large_flushes, Some(limit));
            assert!(8 * config.small_object_bytes() <= config.memory.buffers.object_bytes);
        }
        assert_eq!(within(large_flushes, None).small_object_bytes(), 4 * MIB);
    }

    #[test]
    fn too_little_is_refused() {
        for (settings, cgroup, source) in [("memory = 256", None, "setting"), ("", Some(32 * MIB), "cgroup")]
        {
            let refused = NodeConfig::resolve_within(toml::from_str(settings).unwrap(), cgroup);
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("at least 80") && why.contains(source), "{why}");
        }
    }

    #[test]
    fn the_largest_upload_can_finish_beside_others_in_the_least_memory() {
        let sizes = within("", Some(MEMORY_MIN)).memory.clients;
        let account = Memory::new(sizes).requests.of(Client::Local);
        let mut others = account.lease();
        assert!(others.try_grow_spare(sizes.requests / 4));
        assert!(account.lease().try_grow(2 * HTTP_JSON_APPEND_MAX));
    }

    #[test]
    fn a_cache_takes_half_for_pages() {
        let cache = "role = 'cache'\nstore = 's3://b'\ncluster-addr = '127.0.0.1:7004'\ncluster-plain = true\n\
                     peers = '1=a:7001'";
        let config = within(cache, Some(REFERENCE));
        assert_eq!(
            (config.cache_bytes, config.chunk_cache_bytes),
            (128 << 20, 16 << 20)
        );
        assert!(config.memory.warnings.is_empty());
    }
}
