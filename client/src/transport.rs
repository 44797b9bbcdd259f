//! The connections to one node, and their settings.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Uri};

use crate::error::{Error, with_causes};

/// Bytes that the server may send on one stream before they are taken: at 4 GB/s it covers 2 ms of round trip, at the
/// 100 MB/s of one distant reader 80 ms. On loopback a window of 64 KiB, the default of HTTP/2, has a third of the
/// throughput.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// The same for all streams of a connection that calls and append sessions share. Their answers are small and are
/// always taken, so that two windows are plenty.
const CALLS_WINDOW_BYTES: u32 = 16 << 20;
/// Calls and append sessions on one connection. What goes beyond a server's limit waits until something else ends, and
/// a session may never end. HTTP/2 recommends a limit of no less than 100, and proxies have little more.
const CALLS_PER_CONNECTION: u32 = 100;
/// Read sessions on one connection. A reader that stalls holds up to its own window; the connection's covers as many
/// as may stall together, so that none of them ever stops another.
const READERS_PER_CONNECTION: u32 = 64;
/// A batch in one or two frames: the fewer, the less is spent on each.
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// A dead peer is noticed within about three of these.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// HTTP/2 flow-control windows, which limit how much unread data the server may send.
///
/// A read session buffers at most `stream_bytes` plus one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Windows {
    /// The window of each call or session. Default: 8 MiB.
    pub stream_bytes: u32,
    /// The window of a connection, shared by up to 100 calls and append sessions. Default: 16 MiB.
    ///
    /// Read sessions use separate connections, with room for 64 times `stream_bytes`, so that a stalled reader cannot
    /// block another.
    pub connection_bytes: u32,
}

impl Default for Windows {
    fn default() -> Self {
        Self {
            stream_bytes: STREAM_WINDOW_BYTES,
            connection_bytes: CALLS_WINDOW_BYTES,
        }
    }
}

/// A byte stream to a server, for [`ClientBuilder::connector`](crate::ClientBuilder::connector).
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

pub(crate) type Connector =
    Arc<dyn Fn(Uri) -> BoxFuture<'static, io::Result<Pin<Box<dyn Io>>>> + Send + Sync>;

/// How every connection is made.
#[derive(Clone)]
pub(crate) struct TransportConfig {
    pub(crate) tls: Option<ClientTlsConfig>,
    pub(crate) connect_timeout: Duration,
    pub(crate) windows: Windows,
    pub(crate) connector: Option<Connector>,
}

/// The purpose of a connection: large and small answers do not wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PoolKind {
    /// Calls and append sessions.
    Calls,
    /// Read sessions.
    Read,
}

/// A connection with a reserved place, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    pub(crate) channel: Channel,
    _taken: Arc<()>,
    /// Dropped last, when the place is free.
    _left: Left,
}

/// The connections to one node; made when they are first used, and again by themselves after they broke.
#[derive(Debug)]
pub(crate) struct Connections {
    calls: Arc<Pool>,
    read: Arc<Pool>,
}

impl Connections {
    pub(crate) fn new(uri: &Uri, config: &TransportConfig) -> Result<Self, Error> {
        let secure = uri.scheme_str() == Some("https");
        let endpoint = |window: u32| -> Result<Endpoint, Error> {
            let endpoint = Endpoint::from(uri.clone())
                .connect_timeout(config.connect_timeout)
                .tcp_nodelay(true)
                .initial_stream_window_size(config.windows.stream_bytes)
                .initial_connection_window_size(window)
                .max_frame_size(FRAME_BYTES_MAX)
                .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
                .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
                .keep_alive_while_idle(true);
            match &config.tls {
                Some(tls) if secure => endpoint
                    .tls_config(tls.clone())
                    .map_err(|error| Error::invalid(format!("TLS: {}", with_causes(&error)))),
                _ => Ok(endpoint),
            }
        };
        // The protocol's largest window is 2^31 - 1.
        let read_window = config
            .windows
            .stream_bytes
            .saturating_mul(READERS_PER_CONNECTION)
            .min(i32::MAX as u32);
        let pool = |endpoint, places| {
            Arc::new(Pool {
                endpoint,
                places,
                open: Mutex::default(),
            })
        };
        Ok(Self {
            calls: pool(endpoint(config.windows.connection_bytes)?, CALLS_PER_CONNECTION),
            read: pool(endpoint(read_window)?, READERS_PER_CONNECTION),
        })
    }

    /// A place on a connection. Does not wait: what cannot be reached shows when it is used.
    ///
    /// Must be called on a Tokio runtime.
    pub(crate) fn place(&self, kind: PoolKind, connector: Option<&Connector>) -> ConnectionPermit {
        match kind {
            PoolKind::Calls => self.calls.place(connector),
            PoolKind::Read => self.read.place(connector),
        }
    }
}

/// Connections for one purpose: as many as the reserved places need.
#[derive(Debug)]
struct Pool {
    endpoint: Endpoint,
    /// On each connection.
    places: u32,
    open: Mutex<Vec<Connection>>,
}

#[derive(Debug)]
struct Connection {
    channel: Channel,
    /// Shared with the places that are taken.
    taken: Arc<()>,
}

impl Pool {
    fn place(self: &Arc<Self>, connector: Option<&Connector>) -> ConnectionPermit {
        let mut open = self.open();
        let free = open.iter().position(|connection| self.free(connection) > 0);
        let at = free.unwrap_or_else(|| {
            open.push(Connection {
                channel: connect(&self.endpoint, connector),
                taken: Arc::default(),
            });
            open.len() - 1
        });
        ConnectionPermit {
            channel: open[at].channel.clone(),
            _taken: open[at].taken.clone(),
            _left: Left(self.clone()),
        }
    }

    fn open(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.open.lock()
    }

    fn free(&self, connection: &Connection) -> u32 {
        let taken = Arc::strong_count(&connection.taken) - 1;
        self.places.saturating_sub(taken as u32)
    }

    /// Closes unused connections. One stays if less than half of the places on the others are free, so that a load that
    /// goes up and down a little does not connect each time.
    fn close_idle(&self) {
        let mut open = self.open();
        let mut free: u32 = open.iter().map(|connection| self.free(connection)).sum();
        let idle = |connection: &mut Connection| {
            // Places may become free meanwhile: whoever left them looks again.
            let others = free.saturating_sub(self.places);
            let spare = self.free(connection) == self.places && others >= self.places / 2;
            if spare {
                free = others;
            }
            spare
        };
        let closed: Vec<_> = open.extract_if(.., idle).collect();
        drop(open);
        drop(closed);
    }
}

#[derive(Debug)]
struct Left(Arc<Pool>);

impl Drop for Left {
    fn drop(&mut self) {
        self.0.close_idle();
    }
}

fn connect(endpoint: &Endpoint, connector: Option<&Connector>) -> Channel {
    match connector.cloned() {
        None => endpoint.connect_lazy(),
        Some(connect) => endpoint.connect_with_connector_lazy(tower::service_fn(move |uri| {
            let connecting = connect(uri);
            async move { connecting.await.map(TokioIo::new) }
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connections() -> Connections {
        let config = TransportConfig {
            tls: None,
            connect_timeout: Duration::from_secs(1),
            windows: Windows::default(),
            connector: None,
        };
        Connections::new(&Uri::from_static("http://127.0.0.1:1"), &config).unwrap()
    }

    #[tokio::test]
    async fn there_are_as_many_connections_as_places_need() {
        let connections = connections();
        for (kind, pool) in [
            (PoolKind::Calls, &connections.calls),
            (PoolKind::Read, &connections.read),
        ] {
            let count = pool.places as usize;
            let place = || connections.place(kind, None);
            let mut places: Vec<_> = (0..count).map(|_| place()).collect();
            assert_eq!(pool.open().len(), 1, "{kind:?}");
            places.extend((0..=count).map(|_| place()));
            assert_eq!(pool.open().len(), 3, "{kind:?}");
            places.truncate(2 * count);
            assert_eq!(pool.open().len(), 3, "one is kept for the next caller: {kind:?}");
            places.truncate(count);
            assert_eq!(pool.open().len(), 2, "{kind:?}");
            places.clear();
            assert_eq!(pool.open().len(), 1, "{kind:?}");
        }
    }
}
