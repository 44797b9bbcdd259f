//! A node whose start takes long passes its clients' requests on to a node that serves.
//!
//! It cannot close its port, because health checks need it. And a proxy such as nginx tries the next node only if the
//! connection fails.
//!
//! The starting node *attaches* itself with a call whose response stays open while the other node is ready. When the start
//! ends, so does that call, and with it the sessions that were passed on. Their clients reconnect.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};
use futures::future::BoxFuture;
use futures::stream;
use http::{HeaderName, StatusCode};
use http_body_util::BodyExt;
use millrace_api::id::NodeId;
use millrace_raft::group::{Blocking, GroupRuntime, MemberSlot};
use millrace_raft::grpc::{Channel, GrpcTransport, Lost, STREAM_WINDOW_BYTES, Tls};
use millrace_raft::identity::Caller;
use millrace_raft::network::Peer;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_cluster::Connector;
use millrace_server_protocols::listener::Server;
use millrace_server_protocols::listener::proxy::{self, MARK, USES_TLS, Undelivered, Upstream};
use millrace_server_service::access::ConnectionUser;
use millrace_server_service::auth::Auth;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

const ATTACH: &str = "/millrace.peer.v1.Proxy/Attach";
/// The starting node's settings require access tokens, so it attaches only to a node that checks them.
const NEEDS_TOKENS: HeaderName = HeaderName::from_static("millrace-needs-tokens");

/// Requests are held during this first part of a start, which is enough for most.
const BEGINS_AFTER: Duration = Duration::from_secs(1);
const ATTACH_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(250);
/// Small, because no budget counts what has arrived of a response.
const RESPONSE_WINDOW: u32 = 16 << 10;
/// Half of what a forward port allows.
const REQUESTS_PER_CONNECTION: usize = 512;

/// The side of the starting node.
pub(super) struct Proxy {
    pub slot: MemberSlot,
    pub tls: Option<Tls>,
    pub env: Env,
    pub needs_tokens: bool,
    pub clients_use_tls: bool,
}

impl Proxy {
    /// Keeps an upstream in `http` whenever there is one. Drop it when the start ends; the upstream stays for the last requests.
    pub async fn run(self, http: &Server) -> Infallible {
        sleep(BEGINS_AFTER).await;
        let runtime = GroupRuntime::start(Blocking::Inline).expect("it starts no threads");
        let transport = GrpcTransport::with_window(
            Connector(self.env.clone()),
            self.tls.clone(),
            self.slot.clone(),
            runtime,
            RESPONSE_WINDOW,
        );
        loop {
            for peer in self.candidates() {
                let Some(mut attached) = self.attach(transport.channel(&peer)).await else {
                    continue;
                };
                tracing::info!(to = %peer.node, "still starting; passing requests on to another node");
                http.set_upstream(Some(Arc::new(Connections {
                    transport: transport.clone(),
                    peer,
                    clients_use_tls: self.clients_use_tls,
                    open: Mutex::default(),
                })));
                // However it ends, that node serves no more.
                while let Some(Ok(_)) = attached.frame().await {}
                http.set_upstream(None);
            }
            sleep(PAUSE).await;
        }
    }

    /// The other nodes, as this replica last knew them. Those that come and go are last.
    fn candidates(&self) -> Vec<Peer> {
        let Some(meta) = self.slot.member() else {
            return Vec::new();
        };
        // An error: the metadata cannot be read, which ends the start.
        let mut nodes = meta.state().nodes().unwrap_or_default();
        nodes.retain(|it| it.node != meta.node() && !it.expired);
        nodes.sort_by_key(|it| (it.is_transient(), it.node < meta.node()));
        let peers = nodes.into_iter().map(|it| Peer {
            node: it.node,
            address: it.address,
            directory: None,
        });
        peers.collect()
    }

    async fn attach(&self, channel: Channel) -> Option<tonic::body::Body> {
        let mut request = Request::post(format!("http://millrace.node{ATTACH}"));
        if self.needs_tokens {
            request = request.header(NEEDS_TOKENS, "1");
        }
        let request = request.body(tonic::body::Body::empty()).expect("it is valid");
        let response = timeout(ATTACH_TIMEOUT, channel.oneshot(request))
            .await
            .ok()?
            .ok()?;
        response
            .headers()
            .contains_key(MARK.0)
            .then(|| response.into_body())
    }
}

struct Connections {
    transport: GrpcTransport,
    peer: Peer,
    clients_use_tls: bool,
    /// Each request has a clone of its connection's `Arc`.
    open: Mutex<Vec<Arc<Channel>>>,
}

impl Connections {
    fn pick(&self) -> Arc<Channel> {
        let mut open = self.open.lock();
        let found = open
            .iter()
            .find(|it| Arc::strong_count(it) <= REQUESTS_PER_CONNECTION);
        found.cloned().unwrap_or_else(|| {
            let channel = Arc::new(self.transport.new_channel(&self.peer));
            open.push(channel.clone());
            channel
        })
    }
}

impl Upstream for Connections {
    fn upload_window(&self) -> usize {
        STREAM_WINDOW_BYTES as usize
    }

    fn send(&self, mut request: Request) -> BoxFuture<'static, Result<Response, Undelivered>> {
        let channel = self.pick();
        if self.clients_use_tls {
            request.headers_mut().insert(USES_TLS.0, USES_TLS.1);
        }
        Box::pin(async move {
            match Channel::clone(&channel)
                .oneshot(request.map(tonic::body::Body::new))
                .await
            {
                Ok(response) => Ok(response.map(|body| {
                    Body::new(body.map_err(move |error| {
                        let _counted = &channel;
                        error
                    }))
                })),
                Err(Lost::Sent(why)) => Err(Undelivered::Lost(why.to_string())),
                Err(Lost::NotSent(_) | Lost::TlsHandshake(_) | Lost::ClosedEarly(_)) => {
                    Err(Undelivered::NotSent)
                }
            }
        })
    }
}

/// The side of the node that serves. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ProxyService(Arc<Shared>);

#[derive(Default)]
struct Shared {
    serving: Mutex<Option<(Weak<Server>, Auth, Lifecycle)>>,
    attached: Mutex<BTreeMap<NodeId, ConnectionUser>>,
}

impl ProxyService {
    /// For the forward port.
    pub fn router(&self) -> Router {
        Router::new()
            .route(ATTACH, any(attach))
            .route(proxy::PATH, any(serve))
            .with_state(self.0.clone())
    }

    /// Call it once `http` serves the API.
    pub fn serve_with(&self, http: &Arc<Server>, auth: Auth, lifecycle: Lifecycle) -> Serving {
        *self.0.serving.lock() = Some((Arc::downgrade(http), auth, lifecycle));
        Serving(self.clone())
    }
}

/// The service refuses requests once this is dropped. Its connections can outlive the node, and must keep nothing of it.
pub(super) struct Serving(ProxyService);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.0.serving.lock().take();
    }
}

/// Ends the sessions of an attached node when it is dropped.
struct Attached {
    shared: Arc<Shared>,
    node: NodeId,
    user: ConnectionUser,
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.user.end_proxy();
        // The node may have attached itself again.
        let mut attached = self.shared.attached.lock();
        if attached.get(&self.node).is_some_and(|it| it.is(&self.user)) {
            attached.remove(&self.node);
        }
    }
}

async fn attach(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, StatusCode> {
    let (_, auth, lifecycle) = shared
        .serving
        .lock()
        .clone()
        .ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let is_fit = |it: &Lifecycle| it.is_ready() && !it.is_unfit_for_clients();
    if !is_fit(&lifecycle) || (request.headers().contains_key(NEEDS_TOKENS) && !auth.requires_tokens()) {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    let (node, user) = (caller.node, ConnectionUser::proxied());
    shared.attached.lock().insert(node, user.clone());
    let attached = Attached { shared, node, user };
    // Each byte makes the other side notice if it no longer reads this.
    let body = stream::unfold((attached, lifecycle), move |(guard, lifecycle)| async move {
        let goes_on = timeout(PAUSE, lifecycle.drained()).await.is_err() && is_fit(&lifecycle);
        goes_on.then_some((Ok::<_, Infallible>(Bytes::from_static(b".")), (guard, lifecycle)))
    });
    let response = Response::builder().header(MARK.0, MARK.1);
    Ok(response.body(Body::from_stream(body)).expect("it is valid"))
}

async fn serve(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, StatusCode> {
    let http = shared
        .serving
        .lock()
        .as_ref()
        .and_then(|(http, ..)| http.upgrade());
    let http = http.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let user = shared
        .attached
        .lock()
        .get(&caller.node)
        .cloned()
        .unwrap_or_else(|| {
            // One of the node's last requests.
            let user = ConnectionUser::proxied();
            user.end_proxy();
            user
        });
    let response = http.serve_proxied(request, user).ok_or(StatusCode::BAD_REQUEST)?;
    drop(http);
    Ok(response.await)
}
