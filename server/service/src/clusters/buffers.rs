//! Counts the forwarded responses that their clients have not read yet, and cuts the longest-stalled ones when a client's
//! share of memory is full.
//!
//! A local read waits for memory before it fetches records. Forwarded bytes have already arrived, and cannot wait.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use millrace_server_base::memory::{Account, Client, Lease};
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// The family, the client, and a number that grows with the time of the response's last progress.
type Key = (Client, Client, u64);

/// All forwarded responses of a node that hold bytes.
#[derive(Default)]
pub(super) struct Buffers {
    waiting: BTreeMap<Key, (Lease, Arc<Cut>)>,
    next: u64,
}

/// The unread bytes of one response. It is in the response's extensions, so that the listener can drop them.
pub struct ResponseBuffer {
    all: Arc<Mutex<Buffers>>,
    account: Account,
    client: Client,
    /// Locked only together with `all`.
    number: Mutex<u64>,
    cut: Arc<Cut>,
}

struct Cut {
    response: CancellationToken,
    connection: OnceLock<CancellationToken>,
}

impl Cut {
    fn cancel(&self) {
        self.response.cancel();
        self.connection.get().inspect(|it| it.cancel());
    }
}

impl Buffers {
    /// The response that has stalled longest, if longer than the one with this key: of its client, or of its whole family.
    fn longest_stalled(&self, (family, client, number): Key, in_family: bool) -> Option<Key> {
        let from = |client| self.waiting.range((family, client, 0)..).map(|(key, _)| *key);
        let found = if in_family {
            from(Client::Token(0))
                .take_while(|key| key.0 == family)
                .min_by_key(|key| key.2)
        } else {
            from(client)
                .next()
                .filter(|key| (key.0, key.1) == (family, client))
        };
        found.filter(|key| key.2 < number)
    }

    fn next(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

impl ResponseBuffer {
    pub(super) fn new(all: Arc<Mutex<Buffers>>, account: Account, client: Client) -> Arc<Self> {
        let cut = Cut {
            response: CancellationToken::new(),
            connection: OnceLock::new(),
        };
        Arc::new(Self {
            all,
            account,
            client,
            number: Mutex::new(0),
            cut: Arc::new(cut),
        })
    }

    fn key(&self, number: u64) -> Key {
        (self.client.family(), self.client, number)
    }

    /// Counts bytes that have arrived. Returns false if this response has been cut, now or earlier.
    pub fn add(&self, bytes: usize) -> bool {
        let (mut all, mut number) = (self.all.lock(), self.number.lock());
        if self.cut.response.is_cancelled() {
            return false;
        }
        let (mut lease, cut) = all.waiting.remove(&self.key(*number)).unwrap_or_else(|| {
            *number = all.next();
            (self.account.lease(), self.cut.clone())
        });
        while !lease.try_grow(lease.bytes() + bytes) {
            self.account.count_refusal();
            let stalled = all.longest_stalled(self.key(*number), !self.account.has_room_in_family(bytes));
            let Some((_, stalled)) = stalled.and_then(|key| all.waiting.remove(&key)) else {
                cut.cancel();
                return false;
            };
            stalled.cancel();
        }
        all.waiting.insert(self.key(*number), (lease, cut));
        true
    }

    /// The same bytes, which stop counting when the listener has written them.
    pub fn until_sent(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Counted(bytes, self.clone()))
    }

    fn release(&self, bytes: usize) {
        let (mut all, mut number) = (self.all.lock(), self.number.lock());
        let Some((mut lease, cut)) = all.waiting.remove(&self.key(*number)) else {
            return;
        };
        if lease.bytes() > bytes {
            lease.shrink(lease.bytes() - bytes);
            *number = all.next();
            all.waiting.insert(self.key(*number), (lease, cut));
        }
    }

    /// Resolves when the response must be reset. Its memory is no longer counted.
    pub fn cut(&self) -> WaitForCancellationFutureOwned {
        self.cut.response.clone().cancelled_owned()
    }

    /// Cancels this token instead, where only the whole connection can be dropped.
    pub fn cut_with(&self, connection: &CancellationToken) {
        let _all = self.all.lock();
        let _ = self.cut.connection.set(connection.clone());
        if self.cut.response.is_cancelled() {
            connection.cancel();
        }
    }
}

impl Drop for ResponseBuffer {
    fn drop(&mut self) {
        self.release(usize::MAX);
    }
}

struct Counted(Bytes, Arc<ResponseBuffer>);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.1.release(self.0.len());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use millrace_server_base::memory::Budget;

    use super::*;

    struct Node(Arc<Mutex<Buffers>>, Budget);

    impl Node {
        fn new() -> Self {
            Self(Arc::default(), Budget::new("responses", 1000, Duration::ZERO))
        }

        fn holding(&self, issuer: u64, token: u64, bytes: usize) -> Arc<ResponseBuffer> {
            let client = Client::Issued { issuer, token };
            let buffer = ResponseBuffer::new(self.0.clone(), self.1.of(client), client);
            assert!(buffer.add(bytes));
            buffer
        }
    }

    fn are_cut<const N: usize>(buffers: [&ResponseBuffer; N]) -> [bool; N] {
        buffers.map(|it| it.cut().now_or_never().is_some())
    }

    #[test]
    fn a_full_share_cuts_the_response_that_has_made_no_progress_for_longest() {
        let node = Node::new();
        let (other, sibling) = (node.holding(2, 2, 10), node.holding(1, 9, 10));
        let (reading, stalled, later) = (
            node.holding(1, 1, 160),
            node.holding(1, 1, 160),
            node.holding(1, 1, 160),
        );
        drop(reading.until_sent(Bytes::from_static(&[0; 10])));
        let connection = CancellationToken::new();
        stalled.cut_with(&connection);
        assert!(reading.add(100));
        assert_eq!(
            are_cut([&other, &sibling, &reading, &stalled, &later]),
            [false, false, false, true, false]
        );
        assert!(connection.is_cancelled() && !stalled.add(1));
        assert_eq!((node.1.used(), node.1.refusals()), (430, 1));
        drop((other, sibling, reading, stalled, later));
        assert_eq!((node.1.used(), node.0.lock().waiting.len()), (0, 0));
    }

    #[test]
    fn a_stalled_response_cuts_no_reader_that_has_made_progress_since() {
        let node = Node::new();
        let (stalled, reading) = (node.holding(1, 1, 250), node.holding(1, 1, 250));
        assert!(!stalled.add(100));
        assert_eq!(are_cut([&stalled, &reading]), [true, false]);
    }

    #[test]
    fn stalled_tokens_make_room_for_their_sibling_but_not_for_another_family() {
        let node = Node::new();
        let stalled = [1, 2, 3].map(|token| node.holding(1, token, 250));
        let fresh = node.holding(1, 4, 1);
        let sibling = node.holding(1, 4, 100);
        assert_eq!(are_cut([&fresh]), [false]);
        assert_eq!(
            are_cut([&stalled[0], &stalled[1], &sibling]),
            [true, false, false]
        );
        assert!(!node.holding(2, 5, 1).add(500));
        assert_eq!(are_cut([&stalled[1], &stalled[2], &sibling]), [false; 3]);
    }
}
