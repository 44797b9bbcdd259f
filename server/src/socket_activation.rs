//! Keeps a standalone node's client port open while systemd restarts it. Connections wait in the port's queue meanwhile.
//!
//! The node opens the port itself, so `http-addr` stays its only setting, and puts it into the service's file descriptor
//! store. systemd passes it to the next process as it does the port of a socket unit, which also works. Unlike a socket
//! unit, the store lets no connection start a node that an operator has stopped.
//!
//! A cluster's node stores nothing: a refused connection takes a client to another node at once.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, FromRawFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use millrace_server_base::env::{BoxedIo, Listener, Network, listen_tcp};
use millrace_server_node::config::NodeConfig;
use parking_lot::Mutex;
use sd_notify::NotifyState;

/// The port's name in the store.
const STORED_NAME: &str = "millrace-stored-http";

static IS_RESTARTING: AtomicBool = AtomicBool::new(false);

/// Call it at SIGINT, which the unit has systemd send for a restart. A stop sends SIGTERM.
pub fn expect_restart() {
    IS_RESTARTING.store(true, Relaxed);
}

/// Who else has the port open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeper {
    Store,
    SocketUnit,
}

fn may_store(config: &NodeConfig) -> bool {
    // The unit sets this variable, as systemd 254 and later do by themselves.
    std::env::var_os("FDSTORE").is_some_and(|it| it != "0") && config.cluster.is_none()
}

/// The variables may also be left over from a parent process, which the library takes for an error.
fn has_passed_sockets() -> bool {
    sd_notify::listen_fds().is_ok_and(|it| it.len() > 0)
}

/// Replaces the default of `stop-timeout` if new connections wait for the next process. One slow client delays them all,
/// and S2's SDKs give up on a request after five seconds.
pub fn stop_timeout(config: &NodeConfig) -> Option<Duration> {
    (may_store(config) || has_passed_sockets()).then_some(Duration::from_secs(3))
}

/// The network, with the client port from or for systemd. Call it once.
pub fn network(config: &NodeConfig, inner: Arc<dyn Network>) -> anyhow::Result<Arc<dyn Network>> {
    let may_store = may_store(config);
    let passed =
        passed_port(config.http_addr, may_store).context("failed to take the socket that systemd passed")?;
    if passed.is_none() && !may_store {
        return Ok(inner);
    }
    Ok(Arc::new(Activated {
        inner,
        http_addr: config.http_addr,
        passed: Mutex::new(passed),
    }))
}

fn passed_port(http_addr: SocketAddr, may_store: bool) -> anyhow::Result<Option<(TcpListener, Keeper)>> {
    if !has_passed_sockets() {
        return Ok(None);
    }
    let ports = sd_notify::listen_fds_with_names()?.map(|(fd, name)| {
        #[allow(unsafe_code, reason = "systemd passes file descriptors by number")]
        // SAFETY: `LISTEN_PID` shows that it is open and meant for this process, which takes it only here.
        let port = unsafe { TcpListener::from_raw_fd(fd) };
        (port, name)
    });
    select_port(ports, http_addr, may_store)
}

fn select_port(
    ports: impl IntoIterator<Item = (TcpListener, String)>,
    http_addr: SocketAddr,
    may_store: bool,
) -> anyhow::Result<Option<(TcpListener, Keeper)>> {
    let (mut stored, mut of_unit) = (None, None);
    for (port, name) in ports {
        let addr = port.local_addr().context("it is not a TCP socket")?;
        if name == STORED_NAME {
            stored = Some((port, addr));
        } else {
            // The address decides whether the node may run without tokens, so it must not differ silently.
            ensure!(
                addr == http_addr,
                "it listens on {addr}, but http-addr is {http_addr}; give the socket unit one ListenStream with that address"
            );
            of_unit = Some((port, Keeper::SocketUnit));
        }
    }
    match stored {
        Some((port, addr)) if may_store && addr == http_addr && of_unit.is_none() => {
            Ok(Some((port, Keeper::Store)))
        }
        Some(_) => {
            remove_from_store();
            Ok(of_unit)
        }
        None => Ok(of_unit),
    }
}

fn remove_from_store() {
    if let Err(error) = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(STORED_NAME)]) {
        tracing::warn!(%error, "failed to take the client port back from systemd");
    }
}

struct Activated {
    inner: Arc<dyn Network>,
    http_addr: SocketAddr,
    passed: Mutex<Option<(TcpListener, Keeper)>>,
}

#[async_trait]
impl Network for Activated {
    async fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn Listener>> {
        if addr != self.http_addr {
            return self.inner.listen(addr).await;
        }
        if let Some((port, keeper)) = self.passed.lock().take() {
            port.set_nonblocking(true)?;
            return Ok(Box::new(SharedPort(port.try_into()?, keeper)));
        }
        let port = listen_tcp(addr)?;
        let store = [NotifyState::FdStore, NotifyState::FdName(STORED_NAME)];
        if let Err(error) = sd_notify::notify_with_fds(&store, &[port.as_fd()]) {
            tracing::warn!(%error, "failed to give the client port to systemd; a restart will refuse connections");
            return Ok(Box::new(port));
        }
        Ok(Box::new(SharedPort(port, Keeper::Store)))
    }

    async fn listen_in(&self, path: &Path) -> io::Result<Box<dyn Listener>> {
        self.inner.listen_in(path).await
    }

    async fn connect(&self, address: &str) -> io::Result<BoxedIo> {
        self.inner.connect(address).await
    }
}

struct SharedPort(tokio::net::TcpListener, Keeper);

#[async_trait]
impl Listener for SharedPort {
    async fn accept(&self) -> io::Result<(BoxedIo, SocketAddr)> {
        Listener::accept(&self.0).await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn refuse_new_connections(&self) -> Duration {
        if self.1 == Keeper::SocketUnit || IS_RESTARTING.load(Relaxed) {
            return Duration::ZERO;
        }
        // The socket refuses for good, so no later process may get it.
        remove_from_store();
        self.0.refuse_new_connections()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passed_port_is_used_only_if_it_has_the_configured_address() {
        let port = TcpListener::bind("127.0.0.1:0").unwrap();
        let same = port.local_addr().unwrap();
        let changed = SocketAddr::new([127, 0, 0, 2].into(), same.port());
        for (names, http_addr, may_store, expected) in [
            (&[STORED_NAME][..], same, true, Ok(Some(Keeper::Store))),
            (&[STORED_NAME], changed, true, Ok(None)),
            (&[STORED_NAME], same, false, Ok(None)),
            (&["unit", STORED_NAME], same, true, Ok(Some(Keeper::SocketUnit))),
            (&["unit"], changed, true, Err(())),
        ] {
            let ports = names
                .iter()
                .map(|name| (port.try_clone().unwrap(), (*name).to_owned()));
            let selected = select_port(ports, http_addr, may_store);
            let keeper = selected.map(|port| port.map(|(_, keeper)| keeper)).map_err(drop);
            assert_eq!(keeper, expected, "{names:?} {http_addr} {may_store}");
        }
    }
}
