//! Who leads, and the way to that member.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::NodeId;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::network::{Book, Call, Contact, Peer, Transport, TransportError};
use crate::store::machine::Raft;

/// An attempt is repeated after this time even without news of a leader.
const PAUSE: Duration = Duration::from_millis(100);

/// Time for a replaced leader to give an answer that it still owes.
const GRACE: Duration = Duration::from_millis(500);

/// The current leader, as this member sees it; it may be stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<NodeId>,
    /// This member leads. The others may already have a new leader; [`super::Meta::confirm_leadership`] asks them.
    pub leads: bool,
}

pub enum Leader {
    Here,
    At(Peer),
    Nobody,
    /// This member has stopped, and asks nobody any more.
    Stopped(String),
}

#[derive(Clone)]
pub struct Router {
    pub raft: Raft,
    pub transport: Arc<dyn Transport>,
    book: Book,
    seen: watch::Receiver<Leadership>,
}

impl Router {
    /// The second part is a task that keeps the router up to date. Run it as long as the member lives.
    pub fn new(
        raft: Raft,
        transport: Arc<dyn Transport>,
        book: Book,
        contact: Contact,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (sender, seen) = watch::channel(Leadership::default());
        let router = Self {
            raft: raft.clone(),
            transport,
            book: book.clone(),
            seen,
        };
        (router, follow(raft, book, contact, sender))
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.seen.clone()
    }

    pub fn leader(&self) -> Leader {
        if let Err(fatal) = &self.raft.metrics().borrow_watched().running_state {
            return Leader::Stopped(fatal.to_string());
        }
        let seen = *self.seen.borrow();
        match seen.leader {
            Some(_) if seen.leads => Leader::Here,
            // By its vote this member leads, by its role it does not yet, or no longer.
            Some(node) if node.0 == *self.raft.node_id() => Leader::Nobody,
            Some(node) => self.peer(node).map_or(Leader::Nobody, Leader::At),
            None => Leader::Nobody,
        }
    }

    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        let book = self.book.read();
        book.get(&node.0).map(|member| Peer::of(node, member))
    }

    /// Every member but this one.
    pub fn others(&self) -> Vec<Peer> {
        let book = self.book.read();
        let own = *self.raft.node_id();
        book.iter()
            .filter(|(node, _)| **node != own)
            .map(|(node, member)| Peer::of(NodeId(*node), member))
            .collect()
    }

    /// Returns when the leader changes, or after a moment.
    pub async fn news(&self) {
        let mut seen = self.seen.clone();
        seen.mark_unchanged();
        let _ = tokio::time::timeout(PAUSE, seen.changed()).await;
    }

    /// Asks the leader, and gives up soon after another one has replaced it.
    pub async fn ask(
        &self,
        peer: &Peer,
        call: Call,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let mut seen = self.seen.clone();
        let term = seen.borrow().term;
        let replaced = async {
            let other =
                |now: &Leadership| now.term != term && now.leader.is_some_and(|node| node != peer.node);
            if seen.wait_for(other).await.is_err() {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(GRACE).await;
        };
        tokio::select! {
            biased;
            answer = self.transport.call(peer, call, request, timeout) => answer,
            () = replaced => Err(TransportError::Failed("the leader changed".into())),
        }
    }
}

async fn follow(raft: Raft, book: Book, contact: Contact, sender: watch::Sender<Leadership>) {
    let mut metrics = raft.metrics();
    drop(raft);
    let mut membership_at = None;
    loop {
        // Cloned at once: the borrow holds a lock.
        let now = metrics.borrow_watched().clone();
        let stored = &now.membership_config;
        if membership_at != Some(*stored.log_id()) {
            membership_at = Some(*stored.log_id());
            let nodes = stored.membership().nodes().map(|(id, node)| (*id, node.clone()));
            *book.write() = nodes.collect();
            contact.set_voters(stored.membership().get_joint_config().clone());
        }
        let seen = Leadership {
            term: now.current_term,
            leader: now.current_leader.map(NodeId),
            leads: now.state == ServerState::Leader && now.current_leader == Some(now.id),
        };
        sender.send_if_modified(|before| std::mem::replace(before, seen) != seen);
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
