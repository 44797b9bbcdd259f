//! What a test can do to the world of one cell: cut nodes off from each other, and turn their clocks.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use millrace_server_base::env::{Ambient, BoxedIo, Disk, Env, Listener, Network, Stores};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::env;

/// The wire between the nodes of a cell. Clones share it.
#[derive(Clone, Default)]
pub struct Wire {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Which node listens where, other than for clients.
    nodes: Vec<(SocketAddr, usize)>,
    /// From whom to whom nothing gets through. What was sent waits, as if it were sent again and again.
    cut: BTreeSet<(usize, usize)>,
    /// What others send there waits in the same way.
    deaf: BTreeSet<SocketAddr>,
    /// Connections from and to these nodes fail.
    refused: BTreeSet<usize>,
    waiting: Vec<Waker>,
}

impl Wire {
    /// The node listens there.
    pub fn knows(&self, addr: SocketAddr, node: usize) {
        self.state().nodes.push((addr, node));
    }

    /// Nothing that `from` sends reaches `to` any more.
    pub fn cut(&self, from: usize, to: usize) {
        self.state().cut.insert((from, to));
    }

    /// Nothing gets from or to the node any more.
    pub fn isolate(&self, node: usize) {
        let nodes = self.state().nodes.clone();
        for other in nodes
            .into_iter()
            .map(|(_, other)| other)
            .filter(|other| *other != node)
        {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// To the others, the node has crashed: its connections fail when they are used, and new ones are refused.
    pub fn refuse(&self, node: usize) {
        self.state().refused.insert(node);
    }

    /// Nothing gets there any more on connections that others make. What the node itself asks for it gets.
    pub fn deafen(&self, addr: SocketAddr) {
        self.state().deaf.insert(addr);
    }

    /// Everything arrives, also what was held up.
    pub fn heal(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.deaf.clear();
        state.refused.clear();
        for waker in state.waiting.drain(..) {
            waker.wake();
        }
    }

    /// Ready when something sent by `from` gets to `to`, over a connection that was made to this address.
    fn poll_passes(
        &self,
        from: usize,
        to: usize,
        addr: SocketAddr,
        cx: &Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state();
        if state.refused.contains(&from) || state.refused.contains(&to) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into()));
        }
        if !state.cut.contains(&(from, to)) && !state.deaf.contains(&addr) {
            return Poll::Ready(Ok(()));
        }
        state.waiting.push(cx.waker().clone());
        Poll::Pending
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// The world of one node.
#[derive(Clone)]
pub struct World {
    inner: Env,
    node: usize,
    wire: Wire,
    /// Milliseconds that the machine's clocks are ahead of those of the machine that runs the test.
    ahead_ms: Arc<AtomicU64>,
    /// Milliseconds by which its wall clock alone was set, ahead or back.
    set_ms: Arc<AtomicI64>,
    /// The volume of all its directories.
    disk: Arc<Mutex<Disk>>,
}

impl World {
    pub fn new(node: usize, wire: Wire) -> Self {
        Self {
            inner: env(),
            node,
            wire,
            ahead_ms: Arc::default(),
            set_ms: Arc::default(),
            disk: Arc::new(Mutex::new(Disk {
                id: 1,
                bytes: 1 << 40,
                free_bytes: 1 << 40,
            })),
        }
    }

    pub fn env(&self, stores: Arc<dyn Stores>) -> Env {
        Env {
            ambient: Arc::new(self.clone()),
            network: Arc::new(self.clone()),
            stores,
            ..self.inner.clone()
        }
    }

    /// The machine slept: all its clocks are later by so much, and no timer has noticed.
    pub fn sleep(&self, time: Duration) {
        let ms = u64::try_from(time.as_millis()).unwrap();
        self.ahead_ms.fetch_add(ms, Ordering::SeqCst);
    }

    /// From now on the node is on a volume of 200 MiB with so much free.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        let mut disk = self.disk.lock();
        (disk.bytes, disk.free_bytes) = (200 << 20, free_bytes);
    }

    /// The wall clock is wrong by so many milliseconds from now on.
    pub fn set_clock(&self, wrong_ms: i64) {
        self.set_ms.store(wrong_ms, Ordering::SeqCst);
    }
}

impl Ambient for World {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.now().as_millis()).unwrap()
    }

    fn now(&self) -> Duration {
        let now = self.inner.now() + Duration::from_millis(self.ahead_ms.load(Ordering::SeqCst));
        let set_ms = self.set_ms.load(Ordering::SeqCst);
        let set = Duration::from_millis(set_ms.unsigned_abs());
        if set_ms < 0 {
            now.saturating_sub(set)
        } else {
            now + set
        }
    }

    fn boot(&self) -> Duration {
        self.inner.boot() + Duration::from_millis(self.ahead_ms.load(Ordering::SeqCst))
    }

    fn random_u128(&self) -> u128 {
        self.inner.random_u128()
    }

    fn disk(&self, _: &Path) -> Option<Disk> {
        Some(*self.disk.lock())
    }
}

#[async_trait]
impl Network for World {
    async fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn Listener>> {
        self.inner.network.listen(addr).await
    }

    async fn connect(&self, address: &str) -> io::Result<BoxedIo> {
        let known = address.parse().ok().and_then(|addr: SocketAddr| {
            let state = self.wire.state();
            state.nodes.iter().find(|(known, _)| *known == addr).copied()
        });
        let Some((addr, to)) = known else {
            return Err(io::Error::other(format!(
                "no node of the cell listens on {address}"
            )));
        };
        let there_and_back = |cx: &mut Context<'_>| {
            let there = self.wire.poll_passes(self.node, to, addr, cx);
            let back = self.wire.poll_passes(to, self.node, addr, cx);
            if there.is_ready() { back } else { there }
        };
        std::future::poll_fn(there_and_back).await?;
        let inner = self.inner.network.connect(address).await?;
        Ok(Box::new(Connection {
            inner,
            from: self.node,
            to,
            addr,
            wire: self.wire.clone(),
        }))
    }
}

/// A connection that `from` made.
struct Connection {
    inner: BoxedIo,
    from: usize,
    to: usize,
    addr: SocketAddr,
    wire: Wire,
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        std::task::ready!(self.wire.poll_passes(self.to, self.from, self.addr, cx))?;
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        std::task::ready!(self.wire.poll_passes(self.from, self.to, self.addr, cx))?;
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
