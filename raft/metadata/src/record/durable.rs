//! What a stream's row holds for the Durable Streams protocol.

use std::borrow::Cow;

use millrace_api::bug::{Bug, planted};
use millrace_api::durable::{ContentType, Expiry, Tags};
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;

use super::StreamRecord;

/// A creation or fork that its request has left unfinished is removed after this long.
const ABANDONED_AFTER_MS: u64 = 20_000;

/// Fixed when the stream is created, except that a loss of records renews the tags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurableSettings {
    pub content_type: ContentType,
    pub expiry: Option<Expiry>,
    pub tags: Tags,
    pub fork: Option<ForkRequest>,
    /// The creation includes an append. Until that is stored, the stream counts as missing.
    pub has_first_append: bool,
}

/// Kept to recognize a repeated request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForkRequest {
    pub source: StreamName,
    /// `None` for the tail.
    pub offset: Option<SeqNum>,
    pub sub_offset: u64,
}

/// How much later than necessary a deadline is set, so that few uses have to renew it.
pub fn ttl_slack_ms(ttl_ms: u64) -> u64 {
    (ttl_ms / 10).max(1000)
}

impl StreamRecord {
    /// A stream that was created through S2's API holds bytes and never expires.
    pub fn durable_settings(&self) -> Cow<'_, DurableSettings> {
        match &self.durable {
            Some(settings) => Cow::Borrowed(settings),
            None => Cow::Owned(DurableSettings {
                content_type: ContentType::default(),
                expiry: None,
                tags: self.tags.as_deref().cloned().unwrap_or_else(|| Tags::of(self.id)),
                fork: None,
                has_first_append: false,
            }),
        }
    }

    /// The own tag of [`durable_settings`](Self::durable_settings), without allocating.
    pub fn own_tag(&self) -> u64 {
        let tags = self.durable.as_ref().map(|it| &it.tags).or(self.tags.as_deref());
        tags.map_or_else(|| Tags::of(self.id).own, |it| it.own)
    }

    pub fn is_json(&self) -> bool {
        self.durable.as_ref().is_some_and(|it| it.content_type.is_json())
            || (self.is_importing() && self.import.as_ref().is_some_and(|it| it.json))
    }

    pub fn has_first_append(&self) -> bool {
        self.durable.as_ref().is_some_and(|it| it.has_first_append)
    }

    /// Whether its first append is certainly missing. The row of an active stream lags behind the tail.
    pub fn is_unfinished(&self) -> bool {
        self.has_first_append() && self.open.is_none() && self.tail.seq_num == 0
    }

    /// Whether it is a fork whose records are still being copied.
    pub fn is_forking(&self) -> bool {
        self.is_importing() && self.durable.as_ref().is_some_and(|it| it.fork.is_some())
    }

    /// How long the stream must outlive each use.
    pub fn ttl_ms(&self) -> Option<u64> {
        match self.durable.as_ref()?.expiry {
            _ if self.is_forking() => Some(ABANDONED_AFTER_MS),
            Some(Expiry::TtlSecs(secs)) => Some(secs.saturating_mul(1000)),
            Some(Expiry::AtMs(_)) | None => None,
        }
    }

    /// The deadline that a use at `now_ms` gives it.
    pub fn deadline_after(&self, now_ms: u64) -> Option<u64> {
        match (self.ttl_ms(), self.durable.as_ref()?.expiry) {
            (Some(ttl_ms), _) => Some(now_ms.saturating_add(ttl_ms).saturating_add(ttl_slack_ms(ttl_ms))),
            (None, Some(Expiry::AtMs(at_ms))) => Some(at_ms),
            (None, _) => None,
        }
    }

    /// From when [`ExpireStream`](crate::command::ExpireStream) deletes it.
    pub fn expires_at_ms(&self) -> Option<u64> {
        let abandoned = self
            .is_unfinished()
            .then(|| self.created_at_ms.saturating_add(ABANDONED_AFTER_MS));
        if planted(Bug::UnflushedCreationRemoved) && self.has_first_append() && self.tail.seq_num == 0 {
            // Sooner than usual, because few flushes are that late.
            return Some(self.created_at_ms + 500);
        }
        self.deadline_ms.into_iter().chain(abandoned).min()
    }
}
