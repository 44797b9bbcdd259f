//! What every layer needs to know about a request.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};

use http::Extensions;
use millrace_api::config::{Named, StreamConfig};
use millrace_api::id::StreamId;
use millrace_api::name::{AccessTokenId, LocationName};
use millrace_server_base::memory::Client;
use millrace_server_base::traces::TraceParent;
use millrace_server_base::ttl::Hold;
use parking_lot::Mutex;
use serde::{Serialize, Serializer};

use crate::auth::{Caller, Revocation};
use crate::cipher::RequestKey;
use crate::clusters::{Authority, Encoded};
use crate::connection_user::ConnectionUser;
use crate::ending::{EndSignal, Ending};
use crate::traffic::Exchange;

/// The listener creates it and puts it into the request's extensions. [`crate::access`] adds the caller and what the
/// headers say, and passes it to the operation. Cheap to clone.
#[derive(Clone)]
pub struct RequestContext {
    pub(crate) address: Option<SocketAddr>,
    /// Who sent a request that has shown no token to this node.
    sender: Option<Arc<Actor>>,
    pub(crate) connection: Option<ConnectionUser>,
    /// Reports to the metrics, `millrace top` and the access log when the request ends.
    pub(crate) exchange: Exchange,
    pub(crate) caller: Caller,
    /// Ends the request when its cluster may no longer serve it. `None` for nodes and operators.
    pub(crate) membership: Option<EndSignal>,
    pub revocation: Revocation,
    pub(crate) trace_parent: Option<TraceParent>,
    pub(crate) key: RequestKey,
    /// Set if the caller acts as the importer of this stream.
    pub(crate) import: Option<StreamId>,
    /// For a stream that the request creates automatically.
    pub(crate) stream_config: Option<Arc<Named<StreamConfig>>>,
    /// Keeps the request's streams from expiring. `None` for the node's own requests.
    pub(crate) holds: Option<Arc<RequestHolds>>,
    /// A long poll ends at once, because the node that has forwarded it is stopping or has already waited.
    pub must_not_wait: bool,
}

/// The streams with a TTL that one request uses.
#[derive(Default)]
pub(crate) struct RequestHolds {
    pub has_arrived: AtomicBool,
    pub holds: Mutex<Vec<Hold>>,
}

/// Who sent a request, as far as that is known. Empty for what nobody asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Actor {
    /// The id of the caller's token, if they showed a valid one.
    #[serde(rename = "by", skip_serializing_if = "Option::is_none")]
    pub token: Option<AccessTokenId>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "address")]
    pub address: Option<SocketAddr>,
    /// The SHA-256 fingerprint of an operator's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Box<str>>,
    /// The member that has passed a revocation on.
    #[serde(rename = "via", skip_serializing_if = "Option::is_none")]
    pub location: Option<LocationName>,
}

fn address<S: Serializer>(address: &Option<SocketAddr>, to: S) -> Result<S::Ok, S::Error> {
    match address {
        // Connections to the socket in the data directory have no address.
        Some(address) if address.ip().is_unspecified() => to.serialize_str("local"),
        Some(address) => to.collect_str(&SocketAddr::new(address.ip().to_canonical(), address.port())),
        None => to.serialize_none(),
    }
}

impl RequestContext {
    /// For the node's own requests, which are not counted and have no sender in the audit log.
    pub fn internal() -> &'static Self {
        static INTERNAL: LazyLock<RequestContext> = LazyLock::new(|| RequestContext {
            address: None,
            sender: None,
            connection: None,
            exchange: Exchange::default(),
            caller: Caller::anybody(),
            membership: None,
            revocation: Revocation::default(),
            trace_parent: None,
            key: RequestKey::NONE,
            import: None,
            stream_config: None,
            holds: None,
            must_not_wait: false,
        });
        &INTERNAL
    }

    /// For a request that has arrived on a client's connection.
    pub fn new(address: SocketAddr, connection: ConnectionUser, exchange: Exchange) -> Self {
        Self {
            address: Some(address),
            connection: Some(connection),
            exchange,
            revocation: Revocation::of_new_request(),
            ..Self::internal().clone()
        }
    }

    /// For a request that an operator has sent through the cluster port.
    pub fn of_operator(address: SocketAddr, certificate: Arc<str>) -> Self {
        Self {
            address: Some(address),
            sender: Some(Arc::new(Actor {
                address: Some(address),
                certificate: Some(Box::from(&*certificate)),
                ..Actor::default()
            })),
            ..Self::internal().clone()
        }
    }

    /// For a revocation that another cluster has authorized and applied.
    pub(crate) fn on_behalf_of(actor: Actor) -> Self {
        Self {
            sender: Some(Arc::new(actor)),
            ..Self::internal().clone()
        }
    }

    /// For the calls to other clusters that the request needs.
    pub(crate) fn authority(&self) -> Authority {
        match self.caller.as_issuer() {
            Some(token) => Authority::Token(Encoded(token)),
            None if self.membership.is_some() => Authority::Guest,
            None => Authority::Operator,
        }
    }

    /// Resolves when the caller's token is no longer valid, or this cluster may no longer serve them.
    pub(crate) fn ending(&self) -> Ending {
        self.membership.iter().fold(self.caller.ending(), Ending::or)
    }

    /// Attributes a forwarded request to its client.
    pub fn set_address(&mut self, address: SocketAddr) {
        self.address = Some(address);
        self.exchange.sent_from(address.ip());
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.holds.is_none()
    }

    /// The context as the listener left it. A request that came through no listener has no address.
    pub fn of(request: &Extensions) -> &Self {
        request.get().unwrap_or(Self::internal())
    }

    /// For a session that has begun. It keeps only the key derived for its stream, so the client's can be erased.
    pub(crate) fn without_key(&self) -> Self {
        Self {
            key: RequestKey::NONE,
            ..self.clone()
        }
    }

    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Whose share of memory the request takes: that of its token, or else of its address.
    pub fn client(&self) -> Client {
        match (self.caller.client(), self.address) {
            (Client::Local, Some(address)) => Client::of(address.ip()),
            (client, _) => client,
        }
    }

    /// The sender, as the audit log names them.
    pub(crate) fn actor(&self) -> Actor {
        if let Some(sender) = &self.sender {
            return Actor::clone(sender);
        }
        Actor {
            token: self.caller.token_id().cloned(),
            address: self.address,
            ..Actor::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_token_each_address_has_its_own_share_of_memory() {
        let client = |address: &str| {
            RequestContext::new(
                address.parse().unwrap(),
                ConnectionUser::default(),
                Exchange::default(),
            )
            .client()
        };
        assert_eq!(client("192.0.2.1:1"), client("192.0.2.1:2"));
        assert_ne!(client("192.0.2.1:1"), client("192.0.2.2:1"));
    }
}
