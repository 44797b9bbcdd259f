//! Opens the HTTP port at the beginning of the start, so that probes can tell a node that waits from a dead one.

use std::io::ErrorKind;
use std::sync::{Arc, Weak};
use std::time::Duration;

use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::tls::Tls;
use millrace_server_protocols::listener::{Hold, Server};
use millrace_server_protocols::router;
use millrace_server_service::clusters::Clusters;
use millrace_server_service::traffic::Traffic;
use millrace_server_service::traffic::access_log::AccessLog;
use tokio::time::{Instant, sleep};

use super::NodeError;
use crate::config::NodeConfig;

/// A former process may release its port a moment after the data directory.
const PATIENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);
/// Requests wait for the node during this first part of its start. Proxies wait for a response for 30 to 60 seconds, and
/// after a longer start clients do better with another node.
const HOLD_TIME: Duration = Duration::from_secs(15);
/// How long a node that is not ready keeps a connection. The load balancer may not have noticed yet, or have no other node.
const UNREADY_CONNECTION_TIME: Duration = Duration::from_secs(5);
const UNREADY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The HTTP port of a node that is starting.
pub(super) struct Port {
    /// Holds or refuses API requests until it is switched to the API.
    pub http: Arc<Server>,
    /// What its health checks report.
    pub lifecycle: Lifecycle,
    /// Counts its requests, also those that it refuses during the start.
    pub traffic: Traffic,
}

impl Port {
    pub async fn open(config: &NodeConfig, tls: Option<Tls>, env: &Env) -> Result<Self, NodeError> {
        let lifecycle = Lifecycle::default();
        let router = router::starting(lifecycle.clone(), config.cors.clone());
        let log = config
            .access_log
            .as_deref()
            .map(|path| AccessLog::open(path, env.clone()));
        let traffic = Traffic::new(log.transpose().map_err(NodeError::AccessLog)?);
        let deadline = Instant::now() + PATIENCE;
        let addr = config.http_addr;
        let listener = loop {
            match env.network.listen(addr).await {
                Err(cause) if cause.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {}
                opened => break opened,
            }
            sleep(PAUSE).await;
        };
        let (hold, counted) = (
            Hold::new(HOLD_TIME, config.memory.clients.requests / 2),
            Some(traffic.clone()),
        );
        let http = listener
            .and_then(|it| {
                Server::start_for_clients(it, tls, router, config.connections, counted, Some(hold))
            })
            .map(Arc::new)
            .map_err(|cause| NodeError::Listen { addr, cause })?;
        tracing::info!(http = %http.local_addr(), "starting; answering only health checks");
        Ok(Self {
            http,
            lifecycle,
            traffic,
        })
    }
}

/// Makes clients reconnect while `/readyz` fails. A load balancer sends only new connections and requests elsewhere.
pub(super) async fn shed_clients(http: Weak<Server>, lifecycle: Lifecycle, clusters: Arc<Clusters>) {
    let (mut since, mut times_ended) = (None, 0);
    loop {
        sleep(UNREADY_CHECK_INTERVAL).await;
        let Some(http) = http.upgrade().filter(|_| lifecycle.is_unfit_for_clients()) else {
            (since, times_ended) = (None, 0);
            continue;
        };
        http.close_connections(UNREADY_CONNECTION_TIME);
        // At once, and again when the load balancer has noticed. Clients that are still here then have no other node, and
        // each further end would cost them a retry.
        if times_ended < 2
            && since.get_or_insert_with(Instant::now).elapsed() >= UNREADY_CONNECTION_TIME * times_ended
        {
            times_ended += 1;
            clusters.end_sessions();
        }
    }
}

/// The end of the message for a failure to listen.
pub(super) fn remedy(addr: &std::net::SocketAddr, cause: &std::io::Error) -> &'static str {
    if cause.kind() == ErrorKind::PermissionDenied && addr.port() < 1024 {
        ". Ports below 1024 need a privilege: choose another port (for `lite`, --port 8080), or start the container \
         with --sysctl net.ipv4.ip_unprivileged_port_start=0"
    } else {
        ""
    }
}
