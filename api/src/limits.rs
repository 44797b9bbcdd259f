//! The limits of the S2 v1 API. Sizes are in bytes unless the name says otherwise. Every limit is inclusive.

use std::time::Duration;

pub const BASIN_NAME_LEN_MIN: usize = 8;
pub const BASIN_NAME_LEN_MAX: usize = 48;
pub const STREAM_NAME_LEN_MAX: usize = 512;
pub const ACCESS_TOKEN_ID_LEN_MAX: usize = 96;
pub const FENCING_TOKEN_LEN_MAX: usize = 36;
pub const REQUEST_TOKEN_LEN_MAX: usize = 36;
pub const LOCATION_NAME_LEN_MAX: usize = 64;
/// Characters of a storage class's name.
pub const CLASS_NAME_CHARS_MAX: usize = 64;

/// Records in one append batch, one unary read reply, or one batch of a read session.
pub const BATCH_RECORDS_MAX: usize = 1000;
/// Metered bytes of one append batch, one unary read reply, or one batch of a read session; also of one record.
pub const BATCH_METERED_BYTES_MAX: usize = 1024 * 1024;

/// The last sequence number that a record encrypted with AES-256-GCM may have.
pub const AES_GCM_SEQ_NUM_MAX: u64 = u32::MAX as u64;

/// Items of a list page. Absent, zero and larger limits all mean this.
pub const LIST_PAGE_MAX: usize = 1000;

/// Encoded S2S frame: flag byte and body.
pub const S2S_FRAME_LEN_MAX: usize = 2 * 1024 * 1024;
/// Body of an S2S frame after decompression.
pub const S2S_BODY_DECOMPRESSED_MAX: usize = 2 * 1024 * 1024 - 1;
/// Bodies smaller than this are never compressed by the sender.
pub const S2S_COMPRESS_MIN: usize = 1024;

/// Body of a unary HTTP request, after decompression.
pub const HTTP_BODY_MAX: usize = 2 * 1024 * 1024;
/// The same for an append in JSON: a batch in which every byte is written as six, as in `\u0001`, and the JSON around
/// its records.
pub const HTTP_JSON_APPEND_MAX: usize = 6 * BATCH_METERED_BYTES_MAX + 64 * 1024;

/// A gRPC message with an append: an input as large as HTTP allows, and the names around it. Replies with records are
/// smaller.
pub const GRPC_APPEND_LEN_MAX: usize = HTTP_BODY_MAX + 4 * 1024;

/// The longest `wait` of a unary read. Clients ask for a minute, but proxies give up a request that is not answered
/// within one, and an empty answer is better than their error.
pub const UNARY_WAIT_MAX: Duration = Duration::from_secs(55);
/// A read session in follow mode is never silent for longer than this.
pub const HEARTBEAT_MAX: Duration = Duration::from_secs(15);
/// Heartbeats of a read session are at least this far apart.
pub const HEARTBEAT_MIN: Duration = Duration::from_secs(5);

/// Retention of a stream for which nobody chose another: seven days.
pub const RETENTION_AGE_DEFAULT_SECS: u64 = 604_800;

/// Failures without progress after which a queue parks a stream, unless it was created with another number.
pub const QUEUE_ATTEMPTS_DEFAULT: u32 = 20;
/// The part of a failure's text that a queue keeps.
pub const QUEUE_ERROR_LEN_MAX: usize = 200;
/// Streams in one `seek`.
pub const SEEK_STREAMS_MAX: usize = 256;
/// Bytes of a queue's suffix, and of a worker's label.
pub const QUEUE_SUFFIX_LEN_MAX: usize = 64;
pub const WORKER_LABEL_LEN_MAX: usize = 64;
/// An earlier alarm is postponed to this, so that a worker cannot spin on one stream.
pub const ALARM_AHEAD_MIN: Duration = Duration::from_secs(1);
pub const ALARM_AHEAD_MAX: Duration = Duration::from_secs(366 * 86_400);
/// The longest delay that a worker can choose for a failed job.
pub const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);
pub const LEASE_DEFAULT: Duration = Duration::from_secs(30);
pub const LEASE_MAX: Duration = Duration::from_secs(3600);
/// Below the usual timeouts of proxies. The longest wait is [`UNARY_WAIT_MAX`].
pub const CLAIM_WAIT_DEFAULT: Duration = Duration::from_secs(20);
/// A worker or forwarder that stops still waits this long for a claim's response, which may be on its way with a lease.
pub const CLAIM_STOP_GRACE: Duration = Duration::from_millis(500);
/// A worker retries the report of a result at least this long. An expired lease is valid until a claim has ended it.
pub const REPORT_PATIENCE: Duration = Duration::from_secs(300);

/// How long a worker waits for one response about a lease. It leaves time to try another node if one hangs, but
/// does not give up on a slow commit for the sake of a short lease.
pub fn attempt_timeout(lease: Duration) -> Duration {
    (lease / 5).clamp(Duration::from_secs(3), Duration::from_secs(10))
}
