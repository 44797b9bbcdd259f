//! Watches: streams into which the server writes the state of other streams.

use serde::{Deserialize, Serialize};

use crate::name::StreamName;
use crate::position::SeqNum;

/// The streams that a watch reports.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a watch: an object with a `prefix`")]
pub struct WatchSpec {
    pub prefix: String,
    /// The start of `prefix` that events leave out of names.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub strip_prefix: String,
}

impl WatchSpec {
    pub fn new(prefix: impl Into<String>) -> Self {
        Self {
            prefix: prefix.into(),
            strip_prefix: String::new(),
        }
    }

    pub fn validate(&self) -> Result<(), String> {
        StreamName::check_prefix(&self.prefix).map_err(|error| format!("invalid watch prefix: {error}"))?;
        if !self.prefix.starts_with(&self.strip_prefix) {
            return Err("a watch's prefix must start with its strip_prefix".into());
        }
        Ok(())
    }
}

/// The body of a record in a watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchEvent {
    pub epoch: String,
    /// `None` if the event only announces its epoch.
    #[serde(flatten)]
    pub state: Option<WatchedStream>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedStream {
    pub stream: StreamName,
    /// Distinguishes the stream from earlier ones of its name.
    pub tag: String,
    pub tail: SeqNum,
    /// The end of the stream in the Durable Streams protocol.
    pub offset: String,
    pub closed: bool,
    pub deleted: bool,
}

/// A page of `GET /streams/{watch}/watched`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListWatchedResponse {
    pub epoch: String,
    /// Every change that this page and later ones miss is reported from this position of the watch on.
    pub next_seq_num: SeqNum,
    pub next_offset: String,
    pub streams: Vec<WatchedStream>,
    /// The `start_after` of the next page; `None` on the last one.
    pub next_start_after: Option<String>,
}
