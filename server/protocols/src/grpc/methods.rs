//! What is known of each method before its messages are read.

use millrace_api::access::Operation::{self, *};
use millrace_api::limits::GRPC_APPEND_LEN_MAX;
use millrace_server_service::traffic::{Action, Protocol};

use super::{SEEK_LEN_MAX, SMALL_LEN_MAX};
use crate::intake::Framing;

#[derive(Clone, Copy)]
pub(super) struct Method {
    /// Must be allowed before a message is read. `None` for an unknown method, and for those that need no token.
    pub operation: Option<Operation>,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Small,
    LongReply,
    Append,
    AppendSession,
    ReadSession,
    Reflection,
    Claim,
    /// `Ack`, `Extend` and `Fail`.
    Lease,
    Seek,
}

impl Method {
    /// Ensuring counts as creating, and every command record as appending.
    pub fn of(path: &str) -> Self {
        let (operation, kind) = match path.rsplit('/').next().unwrap_or_default() {
            "Append" => (Some(Append), Kind::Append),
            "AppendSession" => (Some(Append), Kind::AppendSession),
            "Read" | "CreateReadLink" => (Some(Read), Kind::Small),
            "ReadSession" => (Some(Read), Kind::ReadSession),
            "CheckTail" => (Some(CheckTail), Kind::Small),
            "CreateStream" | "EnsureStream" => (Some(CreateStream), Kind::Small),
            "ListStreams" => (Some(ListStreams), Kind::LongReply),
            "ListWatched" | "ListQueued" => (Some(Read), Kind::LongReply),
            "Claim" => (Some(Read), Kind::Claim),
            "Ack" | "Extend" | "Fail" => (Some(Read), Kind::Lease),
            "Seek" => (Some(Read), Kind::Seek),
            "GetStreamConfig" => (Some(GetStreamConfig), Kind::Small),
            "ReconfigureStream" => (Some(ReconfigureStream), Kind::Small),
            "DeleteStream" => (Some(DeleteStream), Kind::Small),
            "CreateBasin" | "EnsureBasin" => (Some(CreateBasin), Kind::Small),
            "ListBasins" => (Some(ListBasins), Kind::LongReply),
            "GetBasinConfig" => (Some(GetBasinConfig), Kind::Small),
            "ReconfigureBasin" => (Some(ReconfigureBasin), Kind::Small),
            "DeleteBasin" => (Some(DeleteBasin), Kind::Small),
            "IssueAccessToken" => (Some(IssueAccessToken), Kind::Small),
            "ListAccessTokens" => (Some(ListAccessTokens), Kind::LongReply),
            "RevokeAccessToken" => (Some(RevokeAccessToken), Kind::Small),
            "ListLocations" => (Some(ListLocations), Kind::LongReply),
            "GetDefaultLocation" => (Some(GetDefaultLocation), Kind::Small),
            "SetDefaultLocation" => (Some(SetDefaultLocation), Kind::Small),
            "GetAccountUsage" => (Some(AccountMetrics), Kind::LongReply),
            "GetBasinUsage" => (Some(BasinMetrics), Kind::LongReply),
            "GetStreamUsage" => (Some(StreamMetrics), Kind::LongReply),
            "ServerReflectionInfo" => (None, Kind::Reflection),
            _ => (None, Kind::Small),
        };
        Self { operation, kind }
    }

    /// The limits are those of the method's decoder.
    pub fn framing(self) -> Framing {
        let (large, small) = (GRPC_APPEND_LEN_MAX, SMALL_LEN_MAX);
        match self.kind {
            Kind::Append => Framing::GrpcUnary { len_max: large },
            Kind::AppendSession => Framing::GrpcStream { len_max: large },
            Kind::Reflection => Framing::GrpcStream { len_max: small },
            Kind::Seek => Framing::GrpcUnary {
                len_max: SEEK_LEN_MAX,
            },
            Kind::Small | Kind::LongReply | Kind::ReadSession | Kind::Claim | Kind::Lease => {
                Framing::GrpcUnary { len_max: small }
            }
        }
    }

    pub fn is_append_session(self) -> bool {
        matches!(self.kind, Kind::AppendSession)
    }

    pub fn has_one_reply(self) -> bool {
        !matches!(
            self.kind,
            Kind::AppendSession | Kind::ReadSession | Kind::Reflection
        )
    }

    /// Whether it changes a queue, although it is authorized like a read, and so must not be sent twice.
    pub fn changes_position(self) -> bool {
        matches!(self.kind, Kind::Lease | Kind::Seek)
    }

    pub fn is_claim(self) -> bool {
        matches!(self.kind, Kind::Claim)
    }

    pub fn is_unary_append(self) -> bool {
        matches!(self.kind, Kind::Append)
    }

    /// Whether its replies may be long, and are counted once they are built. Reads reserve before that.
    pub fn has_long_replies(self) -> bool {
        matches!(self.kind, Kind::LongReply | Kind::Reflection)
    }
}

/// The labels of a call in the metrics and the access log, if it is one of the API.
pub(crate) fn classify(path: &str) -> Option<(Action, Protocol)> {
    let method = path.starts_with("/millrace.v1.").then(|| Method::of(path))?;
    let action = match method.kind {
        Kind::AppendSession => Action::AppendSession,
        Kind::ReadSession => Action::ReadSession,
        Kind::Claim | Kind::Lease | Kind::Seek => Action::Queue,
        _ => method.operation.map_or(Action::Other, Action::Unary),
    };
    Some((action, Protocol::Grpc))
}
