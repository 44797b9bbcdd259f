//! What a record of the audit says.

use millrace_api::access::{Expiry, Operation, Scope};
use millrace_api::json::{QueueSpec, Rfc3339, WatchSpec};
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_metadata::command::{Outcome, TokensRevoked};
use millrace_metadata::query::AccessTokenRecord;
use serde::Serialize;

use crate::context::Actor;

/// What an operation was about. Names of streams are whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Subject {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basin: Option<BasinName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_token: Option<AccessTokenId>,
    #[serde(flatten)]
    pub detail: Option<Box<Detail>>,
}

/// What some operations say beside names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Detail {
    Issued {
        scope: Scope,
        #[serde(skip_serializing_if = "Option::is_none")]
        expires_at: Option<Expiry>,
        #[serde(skip_serializing_if = "String::is_empty")]
        stream_prefix: String,
    },
    Trim {
        trim_point: SeqNum,
    },
    /// Of a stream that the server deleted by itself.
    Deletion {
        cause: &'static str,
    },
    /// A step of an import, and the sequence number that it names.
    Import {
        import: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        seq_num: Option<SeqNum>,
    },
    Fork {
        forked_from: StreamName,
    },
    /// A process that ended without writing all its events, and when it started.
    UncleanStop {
        of_node: u64,
        since: Rfc3339,
    },
    /// A change of the metadata that may have been applied.
    UnknownOutcome {
        command: &'static str,
    },
    /// Of a new watch, whose readers learn the names with this prefix.
    Watch {
        watch: WatchSpec,
    },
    /// Of a new queue.
    Queue {
        queue: QueueSpec,
    },
    /// The number of streams in a queue's seek.
    Seek {
        seek: usize,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Of a queue that is changed.
    MaxAttempts {
        max_attempts: u32,
    },
    /// Of an operator's command.
    Command {
        arguments: serde_json::Value,
    },
}

impl Subject {
    pub fn basin(name: &BasinName) -> Self {
        Self {
            basin: Some(name.clone()),
            ..Self::default()
        }
    }

    pub fn stream(basin: &BasinName, name: &StreamName) -> Self {
        Self {
            stream: Some(name.clone()),
            ..Self::basin(basin)
        }
    }

    pub fn access_token(id: &AccessTokenId) -> Self {
        Self {
            access_token: Some(id.clone()),
            ..Self::default()
        }
    }

    /// A new token, with what it may do and until when.
    pub fn issued(token: &AccessTokenRecord) -> Self {
        Self::access_token(&token.id).with(Detail::Issued {
            scope: token.scope.clone(),
            expires_at: token.expires_at.as_ref().map(Expiry::normalized),
            stream_prefix: token.stream_prefix.clone(),
        })
    }

    /// One event for each token of a step of a cascade.
    pub(crate) fn revoked(step: &TokensRevoked) -> Vec<(Operation, Self)> {
        let event = |id| (Operation::RevokeAccessToken, Self::access_token(id));
        step.ids.iter().map(event).collect()
    }

    pub fn with(self, detail: Detail) -> Self {
        Self {
            detail: Some(Box::new(detail)),
            ..self
        }
    }

    /// What came of a request to create this basin or stream, or to configure it.
    pub fn provisioned(self, outcome: Outcome) -> Option<(Operation, Self)> {
        let operation = match (outcome, &self.stream) {
            (Outcome::Noop, _) => return None,
            (Outcome::Created, None) => Operation::CreateBasin,
            (Outcome::Created, Some(_)) => Operation::CreateStream,
            (Outcome::Updated, None) => Operation::ReconfigureBasin,
            (Outcome::Updated, Some(_)) => Operation::ReconfigureStream,
        };
        Some((operation, self))
    }
}

/// Who asked for what.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Action {
    #[serde(flatten)]
    pub by: Actor,
    /// An [`Operation`], or an operator's command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<&'static str>,
    #[serde(flatten)]
    pub subject: Subject,
}

/// The body of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Event {
    pub at: Rfc3339,
    pub node: u64,
    #[serde(flatten)]
    pub action: Action,
    /// `done`, or the code of the error.
    pub outcome: &'static str,
    /// Events before this one that were not noted. A gap of unknown size counts as one.
    #[serde(skip_serializing_if = "is_zero")]
    pub left_out: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
