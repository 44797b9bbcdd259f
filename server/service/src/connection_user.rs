//! Who uses a connection. The listener needs that to share connections fairly, and knows nothing of tokens.

use std::sync::Arc;

use millrace_api::name::AccessTokenId;
use parking_lot::Mutex;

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
pub struct ConnectionUser(Arc<Mutex<User>>);

impl ConnectionUser {
    pub fn get(&self) -> User {
        self.0.lock().clone()
    }

    pub fn set(&self, client: User) {
        *self.0.lock() = client;
    }
}
