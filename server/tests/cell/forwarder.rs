//! With `MILLRACE_FORWARDED=1`, clients reach each [`TestNode`](super::TestNode) through a member without basins.
//!
//! `MILLRACE_FORWARDED_SUBJECT=owner` stops the owner first instead of the forwarder, and
//! `MILLRACE_FORWARDED_PROXY=haproxy` puts HAProxy between them. `dev/scripts/forwarded.sh` runs the combinations.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use millrace_api::name::BasinName;
use millrace_jepsen::live::ports::Ports;
use millrace_server_base::env::Env;
use millrace_server_node::config::{AuthMode, Settings};
use millrace_server_service::account::{LocationAction, LocationRequest, LocationResponse};
use millrace_server_service::context::RequestContext;
use millrace_server_service::operations::types::CreateBasin;

use super::thread::{NodeThread, process_dir};
use super::{PATIENCE, free_ports, settings};

const LOCATION: &str = "edge";

pub fn is_forwarded() -> bool {
    has("MILLRACE_FORWARDED", "1")
}

pub(super) fn is_owner_the_subject() -> bool {
    has("MILLRACE_FORWARDED_SUBJECT", "owner")
}

fn has(variable: &str, value: &str) -> bool {
    std::env::var(variable).is_ok_and(|it| it == value)
}

pub(super) struct Forwarder {
    pub node: NodeThread,
    _proxy: Option<Proxy>,
    _dir: tempfile::TempDir,
}

impl Forwarder {
    /// Moves the address and TLS from the owner's settings to the result, and copies the others that concern clients.
    pub fn take_settings(owner: &mut Settings) -> Settings {
        Settings {
            http_addr: owner.http_addr.replace(([127, 0, 0, 1], 0).into()),
            tls_cert: owner.tls_cert.take(),
            tls_key: owner.tls_key.take(),
            tls_self: owner.tls_self.take(),
            location: Some(LOCATION.into()),
            auth: owner.auth,
            auth_metrics: owner.auth_metrics,
            basin_domain: owner.basin_domain.clone(),
            connections_max: owner.connections_max,
            console: owner.console,
            cors_origins: owner.cors_origins.clone(),
            default_basin: owner.default_basin.clone(),
            http_idle_timeout: owner.http_idle_timeout,
            memory: owner.memory,
            no_cors: owner.no_cors,
            read_links: owner.read_links,
            stop_timeout: owner.stop_timeout,
            ..Settings::default()
        }
    }

    pub fn start(owner: &NodeThread, own: Settings) -> Self {
        // That of a shared node is never dropped.
        let dir = tempfile::tempdir_in(process_dir()).unwrap();
        let requires_tokens = own.auth == Some(AuthMode::Tokens);
        if let Some(basin) = &own.default_basin {
            // Otherwise the cluster that gets the first request would create it, and nothing would be forwarded.
            ensure_basin(owner, BasinName::new(basin.as_str()).unwrap());
        }
        let own = own.over(settings(dir.path(), |it| it.store = None));
        // Clients that reconnect to a known address must not find a cluster that has yet to join.
        let known_addr = own.http_addr.filter(|it| it.port() != 0);
        let hidden = Settings {
            http_addr: own.http_addr.map(|it| SocketAddr::new(it.ip(), 0)),
            ..own.clone()
        };
        let mut node = NodeThread::start(hidden, Env::system(), None);
        let proxy = has("MILLRACE_FORWARDED_PROXY", "haproxy").then(|| Proxy::start(owner.addr));
        let add = LocationAction::Add {
            location: LOCATION.parse().unwrap(),
            url: format!("http://{}", known_addr.unwrap_or(node.addr)),
            home_url: Some(format!(
                "http://{}",
                proxy.as_ref().map_or(owner.addr, |it| it.addr)
            )),
            plain: true,
        };
        let code = change(owner, add, requires_tokens).code.unwrap();
        change(&node, LocationAction::Join { code }, requires_tokens);
        if known_addr.is_some() {
            drop(node);
            node = NodeThread::start(own, Env::system(), None);
        }
        Self {
            node,
            _proxy: proxy,
            _dir: dir,
        }
    }
}

fn ensure_basin(node: &NodeThread, basin: BasinName) {
    let ensured = node.call(async move |frontend| {
        frontend
            .ensure_basin(RequestContext::internal(), basin, CreateBasin::default())
            .await
    });
    ensured.expect("the owner creates the default basin");
}

fn change(node: &NodeThread, action: LocationAction, requires_tokens: bool) -> LocationResponse {
    let request = LocationRequest {
        action,
        confirm: true,
    };
    let changed = node.call(async move |frontend| {
        frontend
            .accounts
            .change_locations(RequestContext::internal(), request, requires_tokens)
            .await
    });
    changed.expect("the forwarder joins")
}

struct Proxy {
    addr: SocketAddr,
    process: Child,
    _port: Ports,
}

impl Proxy {
    #[allow(
        clippy::disallowed_methods,
        reason = "it waits for a real process, outside any runtime"
    )]
    fn start(backend: SocketAddr) -> Self {
        let port = free_ports(1);
        let addr = SocketAddr::from(([127, 0, 0, 1], port[0]));
        let process = Command::new("haproxy")
            .args([
                "-q",
                "-f",
                concat!(env!("CARGO_MANIFEST_DIR"), "/tests/forwarded/haproxy.cfg"),
            ])
            .envs([("FRONT", addr.to_string()), ("BACK", backend.to_string())])
            .spawn();
        let proxy = Self {
            addr,
            process: process.expect("HAProxy is installed"),
            _port: port,
        };
        let deadline = Instant::now() + PATIENCE;
        while TcpStream::connect(addr).is_err() {
            assert!(Instant::now() < deadline, "HAProxy does not start");
            std::thread::sleep(Duration::from_millis(10));
        }
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
