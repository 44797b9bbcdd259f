//! Commands that create something within a limit. Limits come from the proposer's limits file; the state only counts.

use millrace_api::name::{AccessTokenId, BasinName};

use super::{CreateBasin, CreateStream};

/// Most stream names that one [`CountStreams`] looks at.
pub const STREAMS_PER_STEP: usize = 1000;

/// A limit on the [holdings](crate::record::Holdings) of a token ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quota {
    pub token: AccessTokenId,
    pub most: u64,
}

/// [`CreateBasin`] by a token. A new basin counts against `tokens` until it is deleted, and is refused if it exceeds a
/// quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateBasinBy {
    pub create: CreateBasin,
    /// The IDs of the token and of its issuers.
    pub tokens: Vec<AccessTokenId>,
    pub quotas: Vec<Quota>,
}

/// [`CreateStream`] in a basin that may have `most` streams. A new stream is refused if it exceeds that, or if
/// [`CountStreams`] has not finished for the basin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateStreamWithin {
    pub create: CreateStream,
    pub most: u64,
}

/// One bounded step of counting a basin's streams. To be proposed again until the count is complete; creations and
/// deletions keep it current.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CountStreams {
    pub basin: BasinName,
}
