//! Connections over the simulated network, as nodes and clients make them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf, Bytes};
use millrace_server_base::env::{BoxedIo, Listener, Network};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};
use turmoil::net::{TcpListener, TcpStream};

use crate::trace::{self, Trace};

const RECEIVED: u8 = 1;
const SENT: u8 = 2;
const CONNECTED: u8 = 3;
/// What is taken from a connection at once while it lags.
const TAKEN_AT_ONCE: usize = 16 * 1024;

/// Every connection there is. Clones share it.
#[derive(Clone)]
pub struct Wires {
    trace: Trace,
    lines: Arc<Mutex<Vec<Weak<Line>>>>,
    lags: Arc<Mutex<BTreeMap<(IpAddr, IpAddr), Lag>>>,
    barred: Arc<Mutex<BTreeMap<SocketAddr, Barrier>>>,
    /// From which host to which.
    refused: Arc<Mutex<BTreeSet<(IpAddr, IpAddr)>>>,
    aliases: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

/// What a firewall does with new connections.
#[derive(Debug, Clone, Copy)]
pub enum Barrier {
    Refuses,
    Drops,
}

/// By how much later than it arrives something is given to whom it was sent. It grows as time passes, up to `by`:
/// whoever hears of a leader all the time goes on to do so.
#[derive(Debug, Clone, Copy, Default)]
struct Lag {
    since: Duration,
    by: Duration,
}

/// One end of a connection.
struct Line {
    /// This one, and the other.
    ends: (IpAddr, IpAddr),
    ports: (u16, u16),
    /// Of what the other one sends.
    lag: Mutex<Lag>,
    /// Whether there is one.
    lags: AtomicBool,
    broken: Mutex<Broken>,
}

#[derive(Default)]
struct Broken {
    yes: bool,
    /// Who waits to read, and who to write.
    wakers: [Option<Waker>; 2],
}

/// One end of a connection, with its bytes on record.
pub struct Wire {
    stream: TcpStream,
    line: Arc<Line>,
    trace: Trace,
    /// What has arrived and is to be read later, and when.
    late: VecDeque<(Instant, Bytes)>,
    /// Set for the first of them.
    due: Option<Pin<Box<Sleep>>>,
}

impl Wires {
    /// None yet.
    pub fn new(trace: Trace) -> Self {
        Self {
            trace,
            lines: Arc::default(),
            lags: Arc::default(),
            barred: Arc::default(),
            refused: Arc::default(),
            aliases: Arc::default(),
        }
    }

    /// Connections to `alias` go to each of these addresses in turn, as with round-robin DNS.
    pub fn alias(&self, alias: String, addresses: Vec<String>) {
        self.aliases.lock().insert(alias, addresses);
    }

    /// Connects to `host:port`, from the host that runs.
    pub async fn connect(&self, address: &str) -> io::Result<Wire> {
        let resolved = self.aliases.lock().get_mut(address).map(|addresses| {
            addresses.rotate_left(1);
            addresses[0].clone()
        });
        let stream = TcpStream::connect(resolved.as_deref().unwrap_or(address)).await?;
        let barrier = self.barred.lock().get(&stream.peer_addr()?).copied();
        let hosts = (stream.local_addr()?.ip(), stream.peer_addr()?.ip());
        let is_refused = self.refused.lock().contains(&hosts);
        match barrier.or(is_refused.then_some(Barrier::Refuses)) {
            None => self.wire(stream),
            Some(Barrier::Refuses) => Err(io::ErrorKind::ConnectionRefused.into()),
            Some(Barrier::Drops) => {
                drop(stream);
                std::future::pending().await
            }
        }
    }

    /// Connections to this port break, and no new one is made.
    pub fn bar(&self, port: SocketAddr, barrier: Barrier) {
        self.barred.lock().insert(port, barrier);
        for line in self.lock().iter().filter_map(Weak::upgrade) {
            let ends = [(line.ends.0, line.ports.0), (line.ends.1, line.ports.1)];
            if ends.contains(&(port.ip(), port.port())) {
                line.cut();
            }
        }
    }

    /// Connections between the two hosts break and new ones are refused, or no longer.
    pub fn refuse(&self, (a, b): (IpAddr, IpAddr), is_refused: bool) {
        if is_refused {
            self.refused.lock().extend([(a, b), (b, a)]);
            self.reset((a, b));
        } else {
            self.refused.lock().retain(|it| *it != (a, b) && *it != (b, a));
        }
    }

    pub fn unbar(&self, port: SocketAddr) {
        self.barred.lock().remove(&port);
    }

    /// Connections between the two hosts end with an error, on both sides: what a peer does that has sent again in
    /// vain for long enough. The simulated network itself sends nothing again, so that a connection that lost
    /// something would hang for ever.
    pub fn reset(&self, between: (IpAddr, IpAddr)) {
        let (a, b) = between;
        self.lock().retain(|line| {
            let Some(line) = line.upgrade() else { return false };
            if line.ends == (a, b) || line.ends == (b, a) {
                line.cut();
            }
            true
        });
    }

    /// Whatever `from` sends to `to` takes so much longer from now on, and nothing in the other direction does.
    pub fn lag(&self, from: IpAddr, to: IpAddr, by: Duration) {
        let since = trace::now();
        let lag = Lag { since, by };
        self.lags.lock().insert((from, to), lag);
        let lines = self.lock();
        for line in lines.iter().filter_map(Weak::upgrade) {
            if line.ends == (to, from) {
                line.set_lag(lag);
            }
        }
    }

    fn wire(&self, stream: TcpStream) -> io::Result<Wire> {
        let (local, peer) = (stream.local_addr()?, stream.peer_addr()?);
        self.trace.absorb(CONNECTED, format!("{local} {peer}").as_bytes());
        let line = Arc::new(Line {
            ends: (local.ip(), peer.ip()),
            ports: (local.port(), peer.port()),
            lag: Mutex::default(),
            lags: AtomicBool::new(false),
            broken: Mutex::default(),
        });
        if let Some(lag) = self.lags.lock().get(&(peer.ip(), local.ip())) {
            line.set_lag(*lag);
        }
        let mut lines = self.lock();
        lines.retain(|line| line.strong_count() > 0);
        lines.push(Arc::downgrade(&line));
        drop(lines);
        Ok(Wire {
            stream,
            line,
            trace: self.trace.clone(),
            late: VecDeque::new(),
            due: None,
        })
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Vec<Weak<Line>>> {
        self.lines.lock()
    }
}

#[async_trait]
impl Network for Wires {
    async fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(Listening {
            listener: TcpListener::bind(addr).await?,
            wires: self.clone(),
        }))
    }

    async fn connect(&self, address: &str) -> io::Result<BoxedIo> {
        Ok(Box::new(Wires::connect(self, address).await?))
    }
}

struct Listening {
    listener: TcpListener,
    wires: Wires,
}

#[async_trait]
impl Listener for Listening {
    async fn accept(&self) -> io::Result<(BoxedIo, SocketAddr)> {
        let (stream, peer) = self.listener.accept().await?;
        Ok((Box::new(self.wires.wire(stream)?), peer))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Line {
    fn set_lag(&self, lag: Lag) {
        *self.lag.lock() = lag;
        self.lags.store(!lag.by.is_zero(), Ordering::Relaxed);
    }

    /// What comes now is late by so much.
    fn lag(&self) -> Duration {
        let Lag { since, by } = *self.lag.lock();
        by.min(trace::now().saturating_sub(since))
    }

    fn cut(&self) {
        let mut broken = self.broken.lock();
        broken.yes = true;
        broken
            .wakers
            .iter_mut()
            .filter_map(Option::take)
            .for_each(Waker::wake);
    }

    /// An error if it is broken; otherwise the task hears of it when it breaks.
    fn whole(&self, waiting: usize, context: &Context<'_>) -> io::Result<()> {
        let mut broken = self.broken.lock();
        if broken.yes {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        broken.wakers[waiting] = Some(context.waker().clone());
        Ok(())
    }
}

impl Wire {
    /// Takes in what has arrived, and gives what is due. Without a byte it is the end of the connection.
    fn poll_late(&mut self, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let ended =
            |late: &VecDeque<(Instant, Bytes)>| late.back().is_some_and(|(_, bytes)| bytes.is_empty());
        while !ended(&self.late) {
            let mut taken = [0; TAKEN_AT_ONCE];
            let mut taken = ReadBuf::new(&mut taken);
            match Pin::new(&mut self.stream).poll_read(cx, &mut taken) {
                Poll::Ready(Ok(())) => {
                    let bytes = Bytes::copy_from_slice(taken.filled());
                    // Nothing overtakes what came before.
                    let before = self.late.back().map(|(due, _)| *due);
                    let due = (Instant::now() + self.line.lag()).max(before.unwrap_or_else(Instant::now));
                    self.late.push_back((due, bytes));
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        let Some((at, bytes)) = self.late.front_mut() else {
            return Poll::Pending;
        };
        if *at > Instant::now() {
            let due = self.due.get_or_insert_with(|| Box::pin(sleep_until(*at)));
            if due.deadline() != *at {
                due.as_mut().reset(*at);
            }
            ready!(due.as_mut().poll(cx));
        }
        let len = bytes.len().min(to.remaining());
        to.put_slice(&bytes[..len]);
        bytes.advance(len);
        // The end stays, for whoever reads again.
        if bytes.is_empty() && len > 0 {
            self.late.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.line.whole(0, cx)?;
        let before = to.filled().len();
        let polled = if self.line.lags.load(Ordering::Relaxed) || !self.late.is_empty() {
            self.poll_late(cx, to)
        } else {
            Pin::new(&mut self.stream).poll_read(cx, to)
        };
        if let Poll::Ready(Ok(())) = &polled {
            self.trace.absorb(RECEIVED, &to.filled()[before..]);
        }
        polled
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.line.whole(1, cx)?;
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if let Poll::Ready(Ok(sent)) = &polled {
            self.trace.absorb(SENT, &bytes[..*sent]);
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.line.whole(1, cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
