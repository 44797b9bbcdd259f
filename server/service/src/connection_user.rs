//! Who uses a connection. The listener needs that to share connections fairly, and knows nothing of tokens.

use std::sync::Arc;

use millrace_api::name::AccessTokenId;
use millrace_server_base::error::ServiceError;
use parking_lot::Mutex;

use crate::ending::EndSignal;

/// The sender of the last request that was let in.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum User {
    /// No request was let in yet.
    #[default]
    Unknown,
    /// The node asks for no token.
    Anybody,
    /// Another cluster of the account.
    Cluster,
    Token(AccessTokenId),
}

/// The client of one connection. The listener puts a clone into the context of each request.
#[derive(Clone, Default)]
pub struct ConnectionUser(Arc<(Mutex<User>, Option<EndSignal>)>);

impl ConnectionUser {
    /// For a request that a starting node has passed on.
    pub fn proxied() -> Self {
        Self(Arc::new((Mutex::default(), Some(EndSignal::default()))))
    }

    /// Ends the sessions and long polls that were passed on as a stop would, so that their clients reconnect.
    pub fn end_proxy(&self) {
        self.proxy_ends().inspect(|it| it.end(ServiceError::draining()));
    }

    /// Whether it is a clone of `other`.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn proxy_ends(&self) -> Option<&EndSignal> {
        self.0.1.as_ref()
    }

    pub fn get(&self) -> User {
        self.0.0.lock().clone()
    }

    pub fn set(&self, client: User) {
        *self.0.0.lock() = client;
    }
}
