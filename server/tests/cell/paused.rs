//! Virtual time for nodes whose test has paused Tokio's clock.
//!
//! A paused clock jumps to the next timer whenever all tasks wait, and stands still during blocking work. Leases and
//! intervals then take no real time, and a slow machine cannot make them expire. Tokio does not wait for sockets or
//! other threads, so connections are in memory and consensus and disk logs run on the test's thread. A test that
//! needs a real client, a cloud store or another process cannot pause the clock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use millrace_raft::group::Blocking;
use millrace_server_base::env::{Ambient, BoxedIo, Env, Listener, Network, Stores};
use millrace_wal::{LogSettings, StoreEnvOptions, StoreError, Use, ZoneStore, open_url};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep};
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::sync::CancellationToken;

const SOCKET_BUFFER_BYTES: usize = 256 << 10;
/// Keeps a loop of failing connection attempts from stopping the clock.
const CONNECT_LATENCY: Duration = Duration::from_millis(1);
/// Above the ports that tests reserve.
const FIRST_EPHEMERAL_PORT: u16 = 40_000;

/// The system's environment, or the virtual one if the clock is paused.
pub fn env() -> Env {
    if !is_paused() {
        return Env::system();
    }
    Env {
        ambient: Arc::new(VirtualClock),
        network: Arc::new(MemoryNetwork),
        stores: Arc::new(InlineStores),
        blocking: Blocking::Inline,
        ..Env::system()
    }
}

/// Tokio has no call for this.
fn is_paused() -> bool {
    let before = Instant::now();
    std::thread::sleep(Duration::from_micros(10));
    before.elapsed().is_zero()
}

struct VirtualClock;

impl Ambient for VirtualClock {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.now().as_millis()).unwrap()
    }

    fn now(&self) -> Duration {
        static ORIGIN: LazyLock<(Instant, Duration)> =
            LazyLock::new(|| (Instant::now(), Env::system().now()));
        let ((origin, wall), now) = (*ORIGIN, Instant::now());
        // The origin may come from another test of this process, whose clock is ahead.
        wall + now.saturating_duration_since(origin) - origin.saturating_duration_since(now)
    }

    fn boot(&self) -> Duration {
        self.now()
    }

    fn random_u128(&self) -> u128 {
        Env::system().random_u128()
    }
}

/// The system's stores, without threads of their own.
struct InlineStores;

impl Stores for InlineStores {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        self.open_for(url, Use::Any, &LogSettings::default())
    }

    fn open_for(&self, url: &str, how: Use, log: &LogSettings) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let options = StoreEnvOptions {
            how,
            log: log.clone(),
            blocking: millrace_wal::Blocking::Inline,
            ..StoreEnvOptions::default()
        };
        open_url(url, &options)
    }

    fn open_backup(&self, url: &str, how: Use) -> Result<Arc<dyn ZoneStore>, StoreError> {
        self.open_for(url, how, &LogSettings::default())
    }
}

thread_local! {
    /// A paused runtime has one thread, so each test has its own addresses.
    static LISTENERS: RefCell<BTreeMap<SocketAddr, mpsc::UnboundedSender<DuplexStream>>> = RefCell::default();
}

struct MemoryNetwork;

#[async_trait]
impl Network for MemoryNetwork {
    async fn listen(&self, mut addr: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let (sender, incoming) = mpsc::unbounded_channel();
        LISTENERS.with_borrow_mut(|listeners| {
            if addr.port() == 0 {
                addr.set_port(FIRST_EPHEMERAL_PORT + u16::try_from(listeners.len()).unwrap());
            }
            if listeners.get(&addr).is_some_and(|other| !other.is_closed()) {
                return Err(io::Error::from(io::ErrorKind::AddrInUse));
            }
            listeners.insert(addr, sender);
            Ok(())
        })?;
        let incoming = Mutex::new(incoming);
        Ok(Box::new(MemoryListener {
            addr,
            incoming,
            closed: CancellationToken::new(),
        }))
    }

    async fn connect(&self, address: &str) -> io::Result<BoxedIo> {
        let addr: SocketAddr = address.parse().map_err(io::Error::other)?;
        sleep(CONNECT_LATENCY).await;
        let (near, far) = duplex(SOCKET_BUFFER_BYTES);
        let sent = LISTENERS.with_borrow(|listeners| listeners.get(&addr)?.send(far).ok());
        sent.ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(near))
    }
}

/// Its connections end with it. Without this, peers would stay connected to a stopped node, because the tasks that serve
/// them normally end with the threads of consensus.
struct MemoryListener {
    addr: SocketAddr,
    incoming: Mutex<mpsc::UnboundedReceiver<DuplexStream>>,
    closed: CancellationToken,
}

impl Drop for MemoryListener {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

#[async_trait]
impl Listener for MemoryListener {
    async fn accept(&self) -> io::Result<(BoxedIo, SocketAddr)> {
        let accepted = self.incoming.lock().await.recv().await;
        let (reader, writer) = tokio::io::split(accepted.expect("an open listener stays registered"));
        let input = ReaderStream::new(reader).take_until(self.closed.clone().cancelled_owned());
        let accepted = tokio::io::join(StreamReader::new(Box::pin(input)), writer);
        Ok((Box::new(accepted), self.addr))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }
}
