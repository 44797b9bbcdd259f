//! HTTP/2 connections to the client port of one other cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, SendStream};
use http::{Request, Uri, Version};
use millrace_server_base::env::{BoxedIo, Env};
use millrace_server_base::memory::{Budget, Client};
use millrace_server_base::metrics::Counter;
use millrace_server_base::text_file;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::probe::Probe;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection whose ping takes longer than this gets no new requests.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(12);
const STREAMS_MAX: usize = 100;
/// Above this count, different clients share connections.
const SEPARATE_CONNECTIONS_MAX: usize = 128;
const SEND_BUFFER_BYTES: usize = 128 << 10;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A connection serves one lane at a time, because an upload that the server holds back can block all of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// The clusters' own calls.
    Control,
    /// Requests without records, by [family](Client::family). Too many cancellations close a connection.
    Download(Client),
    Upload(Client),
}

pub struct Pool {
    url: String,
    env: Env,
    ca: Option<PathBuf>,
    /// Bytes of a response that can arrive before they are passed on.
    window: u32,
    state: Mutex<State>,
    pub(super) probe: Probe,
    /// Memory for the requests that are forwarded to this cluster.
    pub budget: Budget,
    pub forwarded: Counter,
    pub failures: Counter,
}

#[derive(Default)]
struct State {
    /// Each open stream holds a clone of its connection's `Arc`.
    connections: Vec<(Lane, Connection)>,
    /// The last attempt to connect timed out, so only one request at a time waits for another.
    is_silent: bool,
}

type Connection = Arc<watch::Receiver<Phase>>;

#[derive(Clone)]
enum Phase {
    Connecting,
    Ready(SendRequest<Bytes>),
    Slow,
    Closed(String),
}

/// A request whose head has been queued. Dropping it cancels the request.
pub struct OpenRequest {
    pub body: SendStream<Bytes>,
    pub response: ResponseFuture,
    _connection: Connection,
}

impl Pool {
    pub(super) fn new(url: String, env: Env, ca: Option<PathBuf>, window: u32, budget: Budget) -> Self {
        Self {
            url,
            env,
            ca,
            window,
            budget,
            state: Mutex::default(),
            probe: Probe::new(),
            forwarded: Counter::default(),
            failures: Counter::default(),
        }
    }

    /// Sends a request's head to this cluster's URL. After an error, nothing was sent.
    pub async fn open(
        self: &Arc<Self>,
        lane: Lane,
        mut head: Request<()>,
        is_complete: bool,
    ) -> Result<OpenRequest, String> {
        let path = head.uri().path_and_query().map_or("/", |it| it.as_str());
        *head.uri_mut() = Uri::try_from(format!("{}{path}", self.url)).map_err(|error| error.to_string())?;
        *head.version_mut() = Version::HTTP_2;
        // Each connection of a stopping node can fail once.
        let attempts = self.state.lock().connections.len() + 2;
        for _ in 0..attempts {
            let connection = self.pick(lane)?;
            let mut phase = watch::Receiver::clone(&connection);
            let phase = phase
                .wait_for(|it| !matches!(it, Phase::Connecting))
                .await
                .map(|it| it.clone());
            match phase {
                Ok(Phase::Closed(why)) => return Err(why),
                Ok(Phase::Ready(mut sender)) => {
                    if let Ok((response, body)) = sender.send_request(head.clone(), is_complete) {
                        return Ok(OpenRequest {
                            body,
                            response,
                            _connection: connection,
                        });
                    }
                }
                _ => {}
            }
            self.state
                .lock()
                .connections
                .retain(|(_, it)| !Arc::ptr_eq(it, &connection));
        }
        Err("its connections keep closing".into())
    }

    fn pick(self: &Arc<Self>, lane: Lane) -> Result<Connection, String> {
        let State {
            connections,
            is_silent,
        } = &mut *self.state.lock();
        connections.retain(|(_, it)| !matches!(*it.borrow(), Phase::Closed(_)));
        let is_crowded = connections.len() >= SEPARATE_CONNECTIONS_MAX;
        let rank = |(its_lane, connection): &(Lane, Connection)| {
            let streams = Arc::strong_count(connection) - 1;
            let limit = match &*connection.borrow() {
                Phase::Ready(sender) => STREAMS_MAX.min(sender.current_max_send_streams()),
                Phase::Connecting if !*is_silent => STREAMS_MAX,
                _ => 0,
            };
            let may_mix = is_crowded
                && matches!(
                    (lane, its_lane),
                    (Lane::Upload(_), Lane::Upload(_)) | (Lane::Download(_), Lane::Download(_))
                );
            (streams < limit && (*its_lane == lane || streams == 0 || may_mix))
                .then_some(if *its_lane == lane { 0 } else { 1 + streams })
        };
        let best = connections
            .iter_mut()
            .filter_map(|it| Some((rank(it)?, it)))
            .min_by_key(|(rank, _)| *rank);
        if let Some((_, (its_lane, connection))) = best {
            *its_lane = lane;
            return Ok(connection.clone());
        }
        if *is_silent
            && connections
                .iter()
                .any(|(_, it)| matches!(*it.borrow(), Phase::Connecting))
        {
            return Err(timed_out());
        }
        let (phase, connection) = watch::channel(Phase::Connecting);
        let (pool, connection) = (self.clone(), Arc::new(connection));
        connections.push((lane, connection.clone()));
        tokio::spawn(async move {
            let Err(error) = pool.drive(&phase).await;
            phase.send_replace(Phase::Closed(error.to_string()));
        });
        Ok(connection)
    }

    /// Connects, and runs the connection until it fails or the pool is gone.
    async fn drive(self: Arc<Self>, phase: &watch::Sender<Phase>) -> Result<std::convert::Infallible, Error> {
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
        self.state.lock().is_silent = connected.is_err();
        drop(self);
        let (sender, connection, pings) = connected.map_err(|_| timed_out())??;
        tokio::select! {
            biased;
            ended = connection => ended?,
            () = keep_alive(pings, sender, phase) => {}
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

fn timed_out() -> String {
    format!("no connection within {CONNECT_TIMEOUT:?}")
}

/// Returns when the peer stops answering.
async fn keep_alive(mut pings: PingPong, sender: SendRequest<Bytes>, phase: &watch::Sender<Phase>) {
    loop {
        phase.send_replace(Phase::Ready(sender.clone()));
        sleep(PING_INTERVAL).await;
        let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
        if timeout(PING_INTERVAL, &mut pong).await.is_err() {
            phase.send_replace(Phase::Slow);
            if timeout(PING_TIMEOUT, pong).await.is_err() {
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
