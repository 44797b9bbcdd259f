//! The methods of the API, and what is known of each before its messages are read.

use millrace_api::access::Operation::{self, *};
use millrace_api::limits::GRPC_APPEND_LEN_MAX;

use super::{SEEK_LEN_MAX, SMALL_LEN_MAX};
use crate::class::{Framing, Kind, RequestClass, Scope};
use crate::intake;

#[derive(Clone, Copy)]
pub(super) struct Method {
    /// It has no operation if the method is unknown, or needs no token.
    pub class: RequestClass,
    messages: Messages,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Messages {
    Small,
    LongReply,
    Records,
    Seek,
    Reflection,
}

impl Method {
    /// Ensuring counts as creating, and every command record as appending.
    #[rustfmt::skip]
    pub fn of(path: &str) -> Self {
        use Messages::*;
        let (operation, kind, messages) = match path.rsplit('/').next().unwrap_or_default() {
            "Append"                        => (Some(Append),             Kind::Append,        Records),
            "AppendSession"                 => (Some(Append),             Kind::AppendSession, Records),
            "Read" | "CreateReadLink"       => (Some(Read),               Kind::Read,          Small),
            "ReadSession"                   => (Some(Read),               Kind::Follow,        Small),
            "CheckTail"                     => (Some(CheckTail),          Kind::Read,          Small),
            "CreateStream" | "EnsureStream" => (Some(CreateStream),       Kind::Other,         Small),
            "ListStreams"                   => (Some(ListStreams),        Kind::Other,         LongReply),
            "ListWatched" | "ListQueued"    => (Some(Read),               Kind::Read,          LongReply),
            "Claim"                         => (Some(Read),               Kind::Claim,         Small),
            "Ack" | "Extend" | "Fail"       => (Some(Read),               Kind::QueueChange,   Small),
            "Seek"                          => (Some(Read),               Kind::QueueChange,   Seek),
            "GetStreamConfig"               => (Some(GetStreamConfig),    Kind::Other,         Small),
            "ReconfigureStream"             => (Some(ReconfigureStream),  Kind::Other,         Small),
            "DeleteStream"                  => (Some(DeleteStream),       Kind::Other,         Small),
            "CreateBasin" | "EnsureBasin"   => (Some(CreateBasin),        Kind::Other,         Small),
            "ListBasins"                    => (Some(ListBasins),         Kind::Other,         LongReply),
            "GetBasinConfig"                => (Some(GetBasinConfig),     Kind::Other,         Small),
            "ReconfigureBasin"              => (Some(ReconfigureBasin),   Kind::Other,         Small),
            "DeleteBasin"                   => (Some(DeleteBasin),        Kind::Other,         Small),
            "IssueAccessToken"              => (Some(IssueAccessToken),   Kind::Other,         Small),
            "ListAccessTokens"              => (Some(ListAccessTokens),   Kind::Other,         LongReply),
            "RevokeAccessToken"             => (Some(RevokeAccessToken),  Kind::Other,         Small),
            "ListLocations"                 => (Some(ListLocations),      Kind::Other,         LongReply),
            "GetDefaultLocation"            => (Some(GetDefaultLocation), Kind::Other,         Small),
            "SetDefaultLocation"            => (Some(SetDefaultLocation), Kind::Other,         Small),
            "GetAccountUsage"               => (Some(AccountMetrics),     Kind::Other,         LongReply),
            "GetBasinUsage"                 => (Some(BasinMetrics),       Kind::Other,         LongReply),
            "GetStreamUsage"                => (Some(StreamMetrics),      Kind::Other,         LongReply),
            "ServerReflectionInfo"          => (None,                     Kind::Other,         Reflection),
            _                               => (None,                     Kind::Other,         Small),
        };
        let class = RequestClass { operation, scope: scope(operation), kind, framing: Some(Framing::Grpc) };
        Self { class, messages }
    }

    /// The limits are those of the method's decoder.
    pub fn request_framing(self) -> intake::Framing {
        let len_max = match self.messages {
            Messages::Records => GRPC_APPEND_LEN_MAX,
            Messages::Seek => SEEK_LEN_MAX,
            Messages::Small | Messages::LongReply | Messages::Reflection => SMALL_LEN_MAX,
        };
        if self.class.kind == Kind::AppendSession || self.messages == Messages::Reflection {
            intake::Framing::GrpcStream { len_max }
        } else {
            intake::Framing::GrpcUnary { len_max }
        }
    }

    /// Whether its replies may be long, and are counted once they are built. Reads reserve before that.
    pub fn has_long_replies(self) -> bool {
        matches!(self.messages, Messages::LongReply | Messages::Reflection)
    }
}

fn scope(operation: Option<Operation>) -> Scope {
    match operation {
        None | Some(CreateBasin | AccountMetrics) => Scope::Anywhere,
        Some(
            ListBasins | IssueAccessToken | ListAccessTokens | RevokeAccessToken | ListLocations
            | GetDefaultLocation | SetDefaultLocation,
        ) => Scope::Home,
        Some(_) => Scope::BasinInMessage,
    }
}

/// `None` unless the path is in the API's package.
pub(crate) fn classify(path: &str) -> Option<RequestClass> {
    path.starts_with("/millrace.v1.").then(|| Method::of(path).class)
}
