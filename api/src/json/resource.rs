//! Requests to create basins and streams, and the replies that describe them.

use serde::{Deserialize, Serialize};

use super::{BasinConfig, QueueSpec, Rfc3339, StreamConfig, WatchSpec};
use crate::config::Cipher;
use crate::durable::ContentType;
use crate::name::{BasinName, ClassName, LocationName, StreamName};
use crate::position::StreamPosition;

/// `POST /basins`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateBasinRequest {
    pub basin: BasinName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<BasinConfig>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<LocationName>,
}

/// `PUT /basins/{basin}`; the body may be missing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EnsureBasinRequest {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<BasinConfig>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<LocationName>,
}

/// `POST /streams`. The body of `PUT /streams/{stream}` is a [`StreamConfig`], or missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateStreamRequest {
    pub stream: StreamName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<StreamConfig>,
    /// Makes the stream a watch. Not in S2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch: Option<WatchSpec>,
    /// Makes the stream a queue. Not in S2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueSpec>,
}

/// Follows from `deleted_at`; kept for clients that read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Active,
    Deleting,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasinInfo {
    pub name: BasinName,
    #[serde(default)]
    pub location: Option<String>,
    pub created_at: Rfc3339,
    /// Set from the request to delete until the basin is gone.
    #[serde(default)]
    pub deleted_at: Option<Rfc3339>,
    #[serde(default = "State::active")]
    pub state: State,
}

impl State {
    fn active() -> Self {
        Self::Active
    }
}

impl BasinInfo {
    pub fn new(
        name: BasinName,
        location: Option<String>,
        created_at: Rfc3339,
        deleted_at: Option<Rfc3339>,
    ) -> Self {
        let state = match deleted_at {
            None => State::Active,
            Some(_) => State::Deleting,
        };
        Self {
            name,
            location,
            created_at,
            deleted_at,
            state,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamInfo {
    pub name: StreamName,
    pub created_at: Rfc3339,
    /// Set from the request to delete until the stream is gone.
    #[serde(default)]
    pub deleted_at: Option<Rfc3339>,
    /// Fixed when the stream was created; `None` is not encrypted.
    #[serde(default)]
    pub cipher: Option<Cipher>,
    #[serde(flatten)]
    pub durable: DurableInfo,
    /// As in the events of watches. Only in lists, and not in S2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Set if the stream is a watch. Not in S2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch: Option<WatchSpec>,
    /// Set if the stream is a queue. Not in S2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueSpec>,
    /// Only in a list with `summary=true`. Not in S2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<StreamSummary>,
}

/// The settings of a stream that the Durable Streams protocol created. Empty for other streams, and not in S2.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DurableInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<ContentType>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_secs: Option<u64>,
    /// With a TTL, only the earliest time at which the stream may expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Rfc3339>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forked_from: Option<StreamName>,
}

/// What a stream holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSummary {
    /// Those that are not trimmed, including commands.
    pub records: u64,
    /// An estimate of their metered size.
    pub bytes: Option<u64>,
    pub tail: StreamPosition,
    pub closed: bool,
    /// The class that appends are written with, which may differ from the configured one.
    pub storage_class: ClassName,
    /// The queues that deliver it, as far as the caller may list them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<StreamName>,
}

/// `GET /locations/default`, and an item of `GET /locations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationInfo {
    pub name: LocationName,
    pub is_private: bool,
    /// The classes that streams may ask for. Older servers send neither this nor the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_classes: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_storage_class: Option<String>,
}

/// A page of `GET /basins`, in order of names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListBasinsResponse {
    pub basins: Vec<BasinInfo>,
    /// Whether names behind the last one match as well.
    pub has_more: bool,
}

/// A page of `GET /streams`, in order of names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListStreamsResponse {
    pub streams: Vec<StreamInfo>,
    /// Whether names behind the last one match as well.
    pub has_more: bool,
}
