//! What an HTTP/2 connection and the handler of a request tell each other about its input.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use futures::task::AtomicWaker;
use millrace_server_base::memory::Account;

/// The unread input of one connection.
#[derive(Default)]
pub(crate) struct Backlog {
    pub bytes: AtomicUsize,
    /// All bytes that were read from the socket. It wraps around.
    pub received: AtomicUsize,
    /// Set while the connection does not read from its socket.
    pub is_paused: AtomicBool,
    /// Set by a request that finds no memory to spare, until the connection has seen it.
    pub is_short: AtomicBool,
    /// Of the connection, while it is paused.
    pub waker: AtomicWaker,
}

/// In the extensions of each HTTP/2 request that has a body.
#[derive(Clone)]
pub(crate) struct Inflow {
    account: Arc<OnceLock<Account>>,
    backlog: Arc<Backlog>,
    /// The flow-control window of the connection.
    window: usize,
}

impl Inflow {
    pub fn new(backlog: Arc<Backlog>, window: usize) -> Self {
        Self {
            account: Arc::default(),
            backlog,
            window,
        }
    }

    /// Says whose input it is. Until then, the connection buffers next to none of it.
    pub fn charge_to(&self, account: Account) {
        self.account.get_or_init(|| account);
        self.backlog.waker.wake();
    }

    pub fn account(&self) -> Option<&Account> {
        self.account.get()
    }

    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// The most that a client can have sent ahead of a request's next bytes.
    pub fn window(&self) -> usize {
        self.window
    }

    /// See [`Backlog::received`].
    pub fn received(&self) -> usize {
        self.backlog.received.load(Relaxed)
    }

    /// Whether the client may be unable to send because of other requests on the connection.
    pub fn is_held_back(&self) -> bool {
        self.backlog.is_paused.load(Relaxed) || self.backlog.bytes.load(Relaxed) >= self.window / 2
    }
}
