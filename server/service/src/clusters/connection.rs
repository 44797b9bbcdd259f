//! One HTTP/2 connection to another cluster: opens it, and finds out whether it still works.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use h2::{Ping, PingPong};
use http::Uri;
use millrace_server_base::env::{BoxedIo, Env};
use millrace_server_base::text_file;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::lanes::Load;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection whose ping takes longer than this gets no new requests.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(12);
/// While an append session is open, the timeout is `append-timeout` plus this. A slowed session gets an answer within each.
const SESSION_PING_MARGIN: Duration = Duration::from_secs(30);
const STREAMS_MAX: usize = 100;
/// Bytes of a request that may wait for the connection without a lease of their own.
pub const SEND_BUFFER_BYTES: usize = 16 << 10;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// How to reach a cluster.
pub(super) struct Dialer {
    pub url: String,
    pub env: Env,
    pub ca: Option<PathBuf>,
    /// Bytes of a response that can arrive before they are passed on.
    pub window: u32,
    pub append_timeout: Duration,
    /// The last attempt to connect timed out.
    pub is_silent: AtomicBool,
}

/// The pool and each open request have a clone of its `Arc`. It closes when the last one is gone.
pub(super) struct Connection {
    pub phase: watch::Receiver<Phase>,
    pub usage: Arc<Usage>,
}

#[derive(Clone)]
pub(super) enum Phase {
    Connecting,
    Ready(SendRequest<Bytes>),
    Slow,
    Closed(String),
}

/// What the requests of a connection report.
pub(super) struct Usage {
    pub append_sessions: AtomicUsize,
    /// See [`Load::may_be_blocked`].
    pub may_be_blocked: AtomicBool,
    /// When a part of a response last arrived. Pings do not count, because a proxy answers them.
    pub heard_at: Mutex<Instant>,
}

impl Usage {
    fn new() -> Self {
        Self {
            append_sessions: AtomicUsize::new(0),
            may_be_blocked: AtomicBool::new(false),
            heard_at: Mutex::new(Instant::now()),
        }
    }

    pub fn silence(&self) -> Duration {
        self.heard_at.lock().elapsed()
    }
}

impl Connection {
    pub fn open(dialer: Arc<Dialer>) -> Arc<Self> {
        let (sender, phase) = watch::channel(Phase::Connecting);
        let usage = Arc::new(Usage::new());
        let connection = Arc::new(Self {
            phase,
            usage: usage.clone(),
        });
        tokio::spawn(async move {
            let Err(error) = dialer.drive(&sender, &usage).await;
            sender.send_replace(Phase::Closed(error.to_string()));
        });
        connection
    }

    /// For the pool's clone.
    pub fn streams(self: &Arc<Self>) -> usize {
        Arc::strong_count(self) - 1
    }

    /// `None` if it takes no further request.
    pub fn load(self: &Arc<Self>, may_be_connecting: bool) -> Option<Load> {
        let limit = match &*self.phase.borrow() {
            Phase::Ready(sender) => STREAMS_MAX.min(sender.current_max_send_streams()),
            Phase::Connecting if may_be_connecting => STREAMS_MAX,
            _ => 0,
        };
        let (streams, may_be_blocked) = (self.streams(), self.usage.may_be_blocked.load(Relaxed));
        (streams < limit).then_some(Load {
            streams,
            may_be_blocked,
        })
    }
}

impl Dialer {
    /// Connects, and runs the connection until it fails or its last handle is dropped.
    async fn drive(&self, phase: &watch::Sender<Phase>, usage: &Usage) -> Result<Infallible, Error> {
        let connected = timeout(CONNECT_TIMEOUT, async {
            let mut builder = Builder::new();
            // Every response is taken out of h2 as it arrives, so its limit on small frames is not needed.
            builder.initial_window_size(self.window).initial_connection_window_size(1 << 30).data_frame_budget(usize::MAX);
            builder.max_send_buffer_size(SEND_BUFFER_BYTES).max_header_list_size(64 << 10).enable_push(false);
            let (sender, mut connection) = builder.handshake::<_, Bytes>(self.connect().await?).await?;
            let mut pings = connection.ping_pong().expect("it is taken once");
            // The kernel also accepts connections for a process that hangs.
            tokio::select! {
                biased;
                Ok(_) = pings.ping(Ping::opaque()) => Ok((sender, connection, pings)),
                _ = &mut connection => Err(Error::from("it closed the connection; check http:// or https://, and that any proxy supports HTTP/2")),
            }
        }).await;
        self.is_silent.store(connected.is_err(), Relaxed);
        let (sender, connection, pings) = connected.map_err(|_| timed_out())??;
        tokio::select! {
            biased;
            ended = connection => ended?,
            () = keep_alive(pings, sender, phase, usage, self.append_timeout) => {}
            () = phase.closed() => {}
        }
        Err("the connection was closed".into())
    }

    async fn connect(&self) -> Result<BoxedIo, Error> {
        let url = Uri::try_from(&self.url)?;
        let (host, has_tls) = (url.host().unwrap_or_default(), url.scheme_str() == Some("https"));
        let port = url.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
        let io = self.env.network.connect(&format!("{host}:{port}")).await?;
        if !has_tls {
            return Ok(io);
        }
        let (name, ca) = (
            ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?,
            self.ca.clone(),
        );
        // Read for each connection, so that a renewed file needs no restart.
        let connector = tokio::task::spawn_blocking(move || connector(ca)).await??;
        let io = connector.connect(name, io).await;
        Ok(Box::new(io.map_err(|error| {
            format!("TLS failed (for a private CA, set location-ca): {error}")
        })?))
    }
}

pub(super) fn timed_out() -> String {
    format!("no connection within {CONNECT_TIMEOUT:?}")
}

/// Returns when the peer stops answering. One that holds an upload back reads no pings either, but still responds.
async fn keep_alive(
    mut pings: PingPong,
    sender: SendRequest<Bytes>,
    phase: &watch::Sender<Phase>,
    usage: &Usage,
    append_timeout: Duration,
) {
    loop {
        phase.send_replace(Phase::Ready(sender.clone()));
        sleep(PING_INTERVAL).await;
        let pinged_at = Instant::now();
        let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
        if timeout(PING_INTERVAL, &mut pong).await.is_ok() {
            continue;
        }
        phase.send_replace(Phase::Slow);
        while timeout(PING_TIMEOUT, &mut pong).await.is_err() {
            let patience = match usage.append_sessions.load(Relaxed) {
                0 => PING_TIMEOUT,
                _ => append_timeout.saturating_add(SESSION_PING_MARGIN),
            };
            if usage.silence().min(pinged_at.elapsed()) >= patience {
                return;
            }
        }
    }
}

/// Trusts the certificates in the file, or else the system's.
pub fn connector(ca: Option<PathBuf>) -> Result<TlsConnector, Error> {
    let mut roots = RootCertStore::empty();
    if let Some(path) = ca {
        let pem = text_file::read_certificates(&path)
            .map_err(|error| format!("failed to read location-ca {}: {error}", path.display()))?;
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
        if roots.is_empty() {
            return Err(format!("location-ca {} contains no PEM certificate", path.display()).into());
        }
    } else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let mut config = builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seconds until a connection whose peer reads nothing is given up. A response arrives each second until `heard_for`.
    async fn given_up_after(sessions: usize, append_timeout: u64, heard_for: u64) -> u64 {
        let (io, _peer) = tokio::io::duplex(1 << 16);
        let (sender, mut connection) = h2::client::handshake(io).await.unwrap();
        let (pings, usage, began) = (connection.ping_pong().unwrap(), Usage::new(), Instant::now());
        tokio::spawn(connection);
        usage.append_sessions.store(sessions, Relaxed);
        let (phase, append_timeout) = (
            watch::Sender::new(Phase::Connecting),
            Duration::from_secs(append_timeout),
        );
        let responses = async {
            for _ in 0..heard_for {
                sleep(Duration::from_secs(1)).await;
                *usage.heard_at.lock() = Instant::now();
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = responses => {}
            () = keep_alive(pings, sender, &phase, &usage, append_timeout) => {}
        }
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_ping_ends_a_silent_connection_but_outlasts_a_slowed_session() {
        assert_eq!(given_up_after(0, 30, 0).await, 16);
        assert_eq!(given_up_after(0, 30, 100).await, 112);
        assert_eq!(given_up_after(1, 30, 0).await, 64);
        assert_eq!(given_up_after(1, 300, 0).await, 340);
    }
}
