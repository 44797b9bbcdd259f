//! What a request is, as far as its head tells. The route tables of `http` and `grpc` yield this value once, and the
//! listener, the compression, the stop and the forwarder act on it.

use std::time::Duration;

use millrace_api::access::Operation;
use millrace_server_service::traffic::Action;

/// How long idle connections are kept after a stop has begun. A request that was on its way is still answered, and the
/// answer says that the connection ends. A client that finds a closed connection does not know whether its request was
/// applied.
pub(crate) const LAST_CALL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestClass {
    /// It names the request in metrics and logs, and must be allowed before a body is read. The service checks it again,
    /// and whatever else the request needs.
    pub operation: Option<Operation>,
    pub scope: Scope,
    pub kind: Kind,
    /// The framing of a successful response. `None` for a plain body.
    pub framing: Option<Framing>,
}

/// Which cluster of an account a request belongs to, or where the request names its basin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// It is about the cluster that it has reached, or outside the API.
    ThisCluster,
    Anywhere,
    Home,
    /// In the `s2-basin` header or the host name.
    BasinInHeader,
    BasinInPath,
    /// In the first gRPC message.
    BasinInMessage,
    /// By the rules of Durable Streams.
    Durable,
    /// The path may be an alias of Durable Streams. Only a node that serves can tell, and classifies it again.
    Alias,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A health check, a scrape or a call between clusters. It is not counted, and a starting node does not hold it.
    Probe,
    /// A CORS preflight, reflection or a file of the console. It is not counted.
    Auxiliary,
    Read,
    /// A read session or a long poll.
    Follow,
    /// Waits for a job of a queue, and answers with a lease on it.
    Claim,
    /// Any other request to a queue. For the forwarder, also a claim that carries an acknowledgement.
    QueueChange,
    Append,
    AppendSession,
    Other,
}

impl Kind {
    /// Whether the forwarder may send it twice. A claim may be, because a lost lease only expires.
    pub fn is_repeatable(self) -> bool {
        matches!(self, Self::Read | Self::Follow | Self::Claim)
    }

    /// Whether it is open-ended, and so must notice that its client has left.
    pub fn waits(self) -> bool {
        matches!(self, Self::Follow | Self::Claim)
    }

    /// Whether a response that does not reach its client would strand a lease.
    pub fn holds_lease(self) -> bool {
        self == Self::Claim
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    S2s,
    Grpc,
    /// Server-sent events of S2's API.
    Events,
    /// Those of Durable Streams, where a `data` event belongs together with the `control` event after it.
    DurableEvents,
    /// A Durable Streams catch-up read, which has no boundary before its end. A long poll can continue as one.
    Content,
}

impl Framing {
    pub fn has_events(self) -> bool {
        matches!(self, Self::Events | Self::DurableEvents)
    }

    /// A stopping node ends no session that is younger than this.
    pub const fn lifetime_min(self) -> Duration {
        match self {
            // S2's TypeScript SDK gives up after three error events without a record, and each of its retries can reach
            // the same node for as long as that keeps idle connections.
            Self::Events => LAST_CALL,
            // After three responses in a row that last under a second, the npm client ends the stream silently.
            Self::DurableEvents => Duration::from_millis(1100),
            Self::S2s | Self::Grpc | Self::Content => Duration::ZERO,
        }
    }
}

impl RequestClass {
    /// Its label in the metrics and the access log. `None` if it is no traffic of the API.
    pub fn action(self) -> Option<Action> {
        Some(match (self.kind, self.framing) {
            (Kind::Probe | Kind::Auxiliary, _) => return None,
            (Kind::Follow, _) | (_, Some(Framing::Content)) => Action::ReadSession,
            (Kind::AppendSession, _) => Action::AppendSession,
            (Kind::Claim | Kind::QueueChange, _) => Action::Queue,
            (Kind::Read | Kind::Append | Kind::Other, _) => {
                self.operation.map_or(Action::Other, Action::Unary)
            }
        })
    }
}
