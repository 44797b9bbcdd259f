//! Watches, and the events that wait in their outboxes.
//!
//! An event counts as 24 bytes, or 32 plus the name for a deletion. Outboxes hold 256 MiB in all, and one change of the
//! metadata may add 16 MiB.

use millrace_api::config::{RetentionPolicy, StreamConfig, TimestampingMode};
use millrace_api::durable::{Offset, Tags};
use millrace_api::id::{BasinId, StreamId};
use millrace_api::json::{QueueSpec, WatchSpec, WatchedStream};
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;

use super::StreamRecord;
use super::prefix_tree::Tree;
use super::tenant::{Creator, Shares};

/// Bounds the rows that the lookup of one name reads.
const INDEXED_PREFIX_MAX: usize = 128;
/// The number of the prefix tree with all watches of a basin. [`Creator::pools`] uses the others.
pub const WATCH_TREE: u64 = 0;
/// An event in JSON without its name, and the overhead of its record.
const ENCODED_EVENT_BYTES: usize = 192;

pub fn watch_tree(basin: BasinId) -> Tree {
    let number = WATCH_TREE;
    Tree { number, basin }
}

/// A watch or a queue. Only `epoch`, `is_without_deletions` and the number in `max_attempts` ever change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Watch {
    /// Includes the automatic prefix of the creator's token.
    pub spec: WatchSpec,
    /// `None` if it was created below cluster version 6.
    pub creator: Option<Creator>,
    /// Without a creator: it counts toward the limit for tokens that see only part of the basin.
    pub is_scoped: bool,
    /// Starts at a random value, and changes whenever events may have been lost.
    pub epoch: u64,
    /// No deletion has been reported in this epoch, so an import cannot bring back a stream that counts as deleted.
    pub is_without_deletions: bool,
    /// For tests: a lower limit on the outbox.
    pub outbox_bytes: Option<u64>,
    /// For tests: no prompt events or wake-ups, which would hide a mistake in the path of flushes.
    pub outbox_only: bool,
    /// Set for a queue, which has no events, epoch or outbox.
    pub max_attempts: Option<u32>,
    /// A queue delivers only the names that end with this. Its limits and permissions go by the prefix alone.
    pub suffix: String,
}

impl Watch {
    /// What an operator's request for this watch or queue creates. Fails if it asks for both, or for an invalid one.
    pub fn requested(watch: Option<WatchSpec>, queue: Option<QueueSpec>) -> Result<Option<Self>, String> {
        let (spec, max_attempts, suffix) = match (watch, queue) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err("a stream cannot be both a watch and a queue".into()),
            (Some(spec), None) => (spec, None, String::new()),
            (None, Some(queue)) => (
                WatchSpec::new(queue.prefix),
                Some(queue.max_attempts),
                queue.suffix,
            ),
        };
        let watch = Self {
            spec,
            max_attempts,
            suffix,
            creator: Some(Creator::default()),
            ..Self::default()
        };
        watch.validate().map(|()| Some(watch))
    }

    pub fn validate(&self) -> Result<(), String> {
        self.queue_spec()
            .map_or_else(|| self.spec.validate(), |it| it.validate())
    }

    /// `None` for a watch.
    pub fn queue_spec(&self) -> Option<QueueSpec> {
        Some(QueueSpec {
            max_attempts: self.max_attempts?,
            prefix: self.spec.prefix.clone(),
            suffix: self.suffix.clone(),
        })
    }

    pub fn covers(&self, name: &str) -> bool {
        name.starts_with(&self.spec.prefix) && name.ends_with(&self.suffix)
    }

    pub fn is_queue(&self) -> bool {
        self.max_attempts.is_some()
    }

    /// For messages.
    pub fn kind(&self) -> &'static str {
        if self.is_queue() { "queue" } else { "watch" }
    }

    /// The requested configuration with a watch's default and fixed values.
    pub fn config(requested: StreamConfig) -> StreamConfig {
        StreamConfig {
            storage_class: requested.storage_class,
            retention: requested.retention.or(Some(RetentionPolicy::Age(3600))),
            timestamping_mode: Some(TimestampingMode::Arrival),
            timestamping_uncapped: Some(false),
            delete_on_empty_min_age_secs: Some(0),
        }
    }

    /// [`Self::config`], unless the request contradicts a fixed value.
    pub fn checked_config(requested: StreamConfig) -> Result<StreamConfig, &'static str> {
        if requested
            .delete_on_empty_min_age_secs
            .is_some_and(|secs| secs > 0)
        {
            Err("a watch or queue cannot have delete-on-empty")
        } else if requested
            .timestamping_mode
            .is_some_and(|mode| mode != TimestampingMode::Arrival)
            || requested.timestamping_uncapped == Some(true)
        {
            Err("a watch or queue always has arrival timestamps")
        } else {
            Ok(Self::config(requested))
        }
    }

    /// Events are queued for all names that start with this, and [`Self::show`] checks the rest of a long prefix.
    pub fn indexed_prefix(&self) -> &[u8] {
        &self.spec.prefix.as_bytes()[..self.spec.prefix.len().min(INDEXED_PREFIX_MAX)]
    }

    /// The length of its creator's stream prefix, or a lower bound if that is not recorded.
    pub fn scope_len(&self) -> usize {
        match self.creator {
            Some(creator) => creator.scope_len as usize,
            None => self.spec.strip_prefix.len().max(self.is_scoped.into()),
        }
    }

    pub fn shares(&self, basin: BasinId) -> Shares {
        let unknown = Creator {
            scope_len: self.scope_len() as u32,
            ..Creator::default()
        };
        self.creator.unwrap_or(unknown).shares(basin, &self.spec.prefix)
    }

    pub fn epoch_text(&self) -> String {
        format!("{:x}", self.epoch)
    }

    /// The event as clients see it. `None` if it is outside the prefix, or no valid name remains after stripping.
    pub fn show(&self, event: &Event) -> Option<WatchedStream> {
        if !event.name.starts_with(&self.spec.prefix) {
            return None;
        }
        let offset = Offset {
            seq_num: event.closed_at.unwrap_or(event.tail),
            tag: event.offset_tag,
        };
        Some(WatchedStream {
            stream: StreamName::new(event.name.strip_prefix(&self.spec.strip_prefix)?).ok()?,
            tag: tag_text(event.tag),
            tail: event.tail,
            offset: offset.to_string(),
            closed: event.closed_at.is_some(),
            deleted: event.deleted,
        })
    }
}

pub fn tag_text(tag: u64) -> String {
    format!("{tag:x}")
}

/// The state of a watched stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub name: StreamName,
    pub tag: u64,
    pub tail: SeqNum,
    pub closed_at: Option<SeqNum>,
    pub offset_tag: u64,
    pub deleted: bool,
}

impl Event {
    /// Its size for the limits on outboxes.
    pub fn bytes(&self) -> u64 {
        32 + self.name.len() as u64
    }

    /// An upper bound on the size of its record. JSON takes up to six bytes for a control character.
    pub fn encoded_bytes(&self) -> usize {
        let escaped = self.name.bytes().filter(|it| matches!(it, ..0x20 | b'"' | b'\\'));
        ENCODED_EVENT_BYTES + self.name.len() + 5 * escaped.count()
    }
}

/// A part of an outbox.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutboxRow {
    pub events: Vec<Event>,
    /// Streams whose events are made from their rows when they are written, so that long names take no space here. The
    /// row of a deleted stream may be gone by then, so a deletion is always in `events`.
    pub streams: Vec<StreamId>,
}

impl OutboxRow {
    /// Its size for the limits on outboxes.
    pub fn bytes(&self) -> u64 {
        self.events.iter().map(Event::bytes).sum::<u64>() + 24 * self.streams.len() as u64
    }

    /// A lower bound on the size of its records.
    pub(crate) fn encoded_bytes_min(&self) -> usize {
        ENCODED_EVENT_BYTES * (self.events.len() + self.streams.len())
    }
}

/// The part of a stream's events that appends do not change.
#[derive(Debug)]
pub struct Identity {
    name: StreamName,
    pub tag: u64,
    pub(crate) offset_tags: Tags,
}

impl Identity {
    pub fn event(&self, tail: SeqNum, closed_at: Option<SeqNum>, deleted: bool) -> Event {
        Event {
            name: self.name.clone(),
            tag: self.tag,
            tail,
            closed_at,
            offset_tag: self.offset_tags.offset(closed_at.unwrap_or(tail)).tag,
            deleted,
        }
    }
}

impl StreamRecord {
    /// Consumers keep checkpoints by tag, so it is the stream's first offset tag, which restores and copies preserve.
    /// A fork shares that with its source, and uses its ID instead.
    pub fn identity(&self) -> Identity {
        let settings = self.durable_settings();
        let tag = match settings.fork {
            None => settings
                .tags
                .inherited
                .first()
                .map_or(settings.tags.own, |it| it.tag),
            Some(_) => Tags::of(self.id).own,
        };
        // A channel keeps this for each active stream. Of a fork's many tags, only those from its end on can occur.
        let end = self.fencing.closed_at.unwrap_or(self.tail.seq_num);
        let mut offset_tags = settings.tags.clone();
        offset_tags.inherited.retain(|it| it.through >= end);
        offset_tags.inherited.dedup_by_key(|it| it.through);
        offset_tags.inherited.shrink_to_fit();
        Identity {
            name: self.name.clone(),
            tag,
            offset_tags,
        }
    }

    /// `None` for a deleted watch or queue, and for any other stream.
    pub fn live_watch(&self) -> Option<&Watch> {
        self.watch.as_deref().filter(|_| self.deletion.is_none())
    }

    pub fn is_watchable(&self) -> bool {
        self.watch.is_none() && !self.is_importing()
    }

    /// The event for this tail. `None` if the stream has never been readable.
    pub fn event_at(&self, tail: SeqNum, closed_at: Option<SeqNum>) -> Option<Event> {
        let deleted = self.deletion.is_some();
        // An active stream may be deleted with a first append that was reported but never flushed.
        let is_hidden = if deleted {
            self.is_unfinished()
        } else {
            self.has_first_append() && tail == 0
        };
        (self.is_watchable() && !is_hidden).then(|| self.identity().event(tail, closed_at, deleted))
    }

    pub fn flushed_event(&self) -> Option<Event> {
        self.event_at(self.tail.seq_num, self.fencing.closed_at)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WatchTotals {
    pub watches: u64,
    pub outbox_bytes: u64,
    pub overflows: u64,
    /// They do not count as `watches`.
    pub queues: u64,
}

/// Counts the watches of a basin whose prefixes have this length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PrefixLength {
    pub is_scoped: bool,
    pub len: u32,
    pub watches: u64,
}

/// The place of a row in an outbox: the log index that wrote it, and a count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct OutboxPosition {
    pub index: u64,
    pub part: u32,
}

/// Exists only while there is something to append to the watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outbox {
    /// All its rows follow this position, so that a scan passes no deleted ones.
    pub after: OutboxPosition,
    pub bytes: u64,
    /// The watch's epoch has yet to be announced.
    pub has_new_epoch: bool,
    /// An overflow is the reason for that.
    pub has_overflowed: bool,
    /// The log index of the new epoch. Earlier rows are not appended, because the events that correct them may be lost.
    pub valid_from: u64,
    /// The [`Shares`] that `bytes` counts toward, kept here because the watch may be purged first. Empty until it gets
    /// its first events at cluster version 6.
    pub shares: Vec<u64>,
}
