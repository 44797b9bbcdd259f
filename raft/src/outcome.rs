//! The result of a command: what the log decided, or why nothing was decided.

use millrace_metadata::command::Response;
use millrace_metadata::refused::Refused;

use crate::error::MetaError;

/// The log's answer to a command.
#[derive(Debug, Clone)]
pub struct Decided {
    pub answer: Result<Response, Refused>,
    /// The place in the log. A state that has applied this entry shows what the answer says.
    pub index: u64,
}

/// Nothing was done here, or the outcome is not known.
#[derive(Debug, Clone)]
pub enum Undone {
    /// This member does not lead, and did nothing. The named node may lead.
    NotLeading(Option<u64>),
    Error(MetaError),
}

impl Undone {
    pub fn retry(why: impl std::fmt::Display) -> Self {
        Undone::Error(MetaError::Retry(why.to_string().into()))
    }

    pub fn unknown(why: impl std::fmt::Display) -> Self {
        Undone::Error(MetaError::Unknown(why.to_string().into()))
    }

    pub fn closed(why: impl std::fmt::Display) -> Self {
        Undone::Error(MetaError::Closed(why.to_string().into()))
    }

    /// As another member reported it. That the leader has stopped does not mean that this member has.
    pub fn told_by_leader(self) -> Self {
        match self {
            Undone::Error(MetaError::Closed(why)) => {
                Undone::unknown(format_args!("the leader stopped: {why}"))
            }
            other => other,
        }
    }
}

impl From<MetaError> for Undone {
    fn from(error: MetaError) -> Self {
        Undone::Error(error)
    }
}

impl From<Undone> for MetaError {
    fn from(undone: Undone) -> Self {
        match undone {
            Undone::NotLeading(None) => MetaError::Retry("no leader is known".into()),
            Undone::NotLeading(Some(leader)) => {
                MetaError::Retry(format!("this node is not the leader; the leader is node {leader}").into())
            }
            Undone::Error(error) => error,
        }
    }
}
