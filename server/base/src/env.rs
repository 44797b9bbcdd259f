//! The surroundings of a node: clocks, randomness, the network, stores, and threads for blocking work. Everything but
//! requests comes into the node from here, so that the simulator can run the same node with another [`Env`].

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millrace_metadata::version::Release;
use millrace_raft::group::Blocking;
use millrace_raft::knowledge::Knowledge;
use millrace_wal::{DiskOptions, LogSettings, StoreEnvOptions, StoreError, Use, ZoneStore, open_url};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::process::Process;
use crate::race::{race, rotated};
use crate::socket;

/// A connection.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + Any {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + Any> Io for T {}
pub type BoxedIo = Box<dyn Io>;

/// Sets whether closing a TCP connection resets it, also if the process is killed. Other connections have no reset.
pub fn set_reset_on_close(io: &dyn Io, resets: bool) -> io::Result<()> {
    match (io as &dyn Any).downcast_ref::<tokio::net::TcpStream>() {
        Some(stream) => socket2::SockRef::from(stream).set_linger(resets.then_some(Duration::ZERO)),
        None => Ok(()),
    }
}

/// A port that accepts connections.
#[async_trait]
pub trait Listener: Send + Sync {
    /// The next connection. Cancel safe. An error concerns one connection or a temporary shortage: the caller goes on
    /// after a pause.
    async fn accept(&self) -> io::Result<(BoxedIo, SocketAddr)>;
    /// The address with the actual port.
    fn local_addr(&self) -> io::Result<SocketAddr>;
    /// Makes the port refuse new connections. Returns how long to go on accepting those that have begun, which closing
    /// the port would reset after their clients have sent a request.
    fn refuse_new_connections(&self) -> Duration {
        Duration::ZERO
    }
}

#[async_trait]
pub trait Network: Send + Sync {
    async fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn Listener>>;
    /// Listens at a socket in the file system, for its owner alone.
    async fn listen_in(&self, _path: &Path) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Connects to `host:port`.
    async fn connect(&self, address: &str) -> io::Result<BoxedIo>;
}

/// The file system that a path is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    /// Differs between file systems.
    pub id: u64,
    pub bytes: u64,
    /// That the process may still write.
    pub free_bytes: u64,
}

/// Clocks, randomness and the room on disks. Durations are measured with `tokio::time`, which the simulator replaces as a whole.
pub trait Ambient: Send + Sync {
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Time since the Unix epoch, as exactly as the clock has it.
    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms())
    }
    /// Time since the machine started, its sleep included.
    fn boot(&self) -> Duration;
    fn random_u128(&self) -> u128;
    /// `None` if it is not known. Blocks.
    fn disk(&self, _path: &Path) -> Option<Disk> {
        None
    }
}

/// Opens stores.
pub trait Stores: Send + Sync {
    /// The store with this URL. Sends no request to it.
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError>;
    /// The same for a particular use. `log` applies if the store is a directory with a log.
    fn open_for(&self, url: &str, _how: Use, _log: &LogSettings) -> Result<Arc<dyn ZoneStore>, StoreError> {
        self.open(url)
    }
    /// The same for a store of backups, which may have its own credentials.
    fn open_backup(&self, url: &str, _how: Use) -> Result<Arc<dyn ZoneStore>, StoreError> {
        self.open(url)
    }
    /// The size of the log files of a replica store on this node's disk.
    fn disk_file_bytes(&self) -> u64 {
        DiskOptions::default().file_bytes
    }
}

#[derive(Clone)]
pub struct Env {
    pub ambient: Arc<dyn Ambient>,
    pub network: Arc<dyn Network>,
    pub stores: Arc<dyn Stores>,
    /// Where the metadata group waits for its disk: on threads of its own, or on those of the caller, which makes runs
    /// repeatable.
    pub blocking: Blocking,
    /// What other nodes are told that this one runs.
    pub release: Release,
    /// `None`: this node knows what this program does.
    pub knowledge: Option<Arc<dyn Knowledge>>,
    pub process: Process,
}

impl Env {
    /// The surroundings of a real process.
    pub fn system() -> Self {
        Self {
            ambient: Arc::new(SystemAmbient),
            network: Arc::new(TcpNetwork),
            stores: Arc::new(SystemStores),
            blocking: Blocking::Pool,
            release: Release::default(),
            knowledge: None,
            process: Process::default(),
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.ambient.now_ms()
    }

    pub fn now(&self) -> Duration {
        self.ambient.now()
    }

    pub fn boot(&self) -> Duration {
        self.ambient.boot()
    }

    pub fn random_u128(&self) -> u128 {
        self.ambient.random_u128()
    }
}

struct SystemAmbient;

#[allow(clippy::disallowed_methods)] // The one place where they are read.
impl Ambient for SystemAmbient {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.now().as_millis()).unwrap_or(u64::MAX)
    }

    fn now(&self) -> Duration {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since_epoch.unwrap_or_default()
    }

    fn boot(&self) -> Duration {
        crate::platform::since_boot()
    }

    fn random_u128(&self) -> u128 {
        rand::random()
    }

    fn disk(&self, path: &Path) -> Option<Disk> {
        let of = rustix::fs::statvfs(path).ok()?;
        Some(Disk {
            id: of.f_fsid,
            bytes: of.f_blocks.saturating_mul(of.f_frsize),
            free_bytes: of.f_bavail.saturating_mul(of.f_frsize),
        })
    }
}

struct SystemStores;

impl Stores for SystemStores {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        self.open_for(url, Use::Any, &LogSettings::default())
    }

    /// Credentials come from the process environment.
    fn open_for(&self, url: &str, how: Use, log: &LogSettings) -> Result<Arc<dyn ZoneStore>, StoreError> {
        open_url(
            url,
            &StoreEnvOptions {
                env: variables(),
                how,
                log: log.clone(),
                ..StoreEnvOptions::default()
            },
        )
    }

    fn open_backup(&self, url: &str, how: Use) -> Result<Arc<dyn ZoneStore>, StoreError> {
        if url.trim_start().to_ascii_lowercase().starts_with("memory:") {
            let why = "memory:// cannot keep a backup; use a directory or a bucket";
            return Err(StoreError::Invalid(why.into()));
        }
        let options = StoreEnvOptions {
            env: for_backups(variables()),
            how,
            ..StoreEnvOptions::default()
        };
        open_url(url, &options)
    }
}

/// The process environment. No setting of a store is in another encoding than UTF-8.
fn variables() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// If any `MILLRACE_BACKUP_AWS_*` is set, these replace all `AWS_*`, and likewise for the other providers. Mixing them
/// would send one account's session token or endpoint with the other's key.
fn for_backups(mut variables: BTreeMap<String, String>) -> BTreeMap<String, String> {
    for provider in ["AWS_", "GOOGLE_", "AZURE_"] {
        let own = variables.iter().filter_map(|(name, value)| {
            let name = name.strip_prefix("MILLRACE_BACKUP_")?;
            name.starts_with(provider)
                .then(|| (name.to_owned(), value.clone()))
        });
        let own: Vec<_> = own.collect();
        if !own.is_empty() {
            variables.retain(|name, _| !name.starts_with(provider));
            variables.extend(own);
        }
    }
    variables
}

/// Connections that wait to be accepted. Beyond this the kernel drops attempts, and clients pause for seconds. This
/// is the most that Linux allows by default (`net.core.somaxconn`).
const BACKLOG: u32 = 4096;
/// Bytes that the kernel holds for a connection beyond those in flight. Without a limit it takes megabytes and asks for
/// more only when a third of them has left, so that a slow reader looks like a stalled one.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 256 * 1024;

/// Time for a TCP handshake that has begun.
const HANDSHAKE_TIME: Duration = Duration::from_millis(250);
const LOOPBACK_HANDSHAKE_TIME: Duration = Duration::from_millis(10);

/// Opens a TCP port of this machine.
pub fn listen_tcp(addr: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    let socket = match addr {
        SocketAddr::V4(_) => tokio::net::TcpSocket::new_v4()?,
        SocketAddr::V6(_) => tokio::net::TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

struct TcpNetwork;

#[async_trait]
impl Network for TcpNetwork {
    async fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(listen_tcp(addr)?))
    }

    async fn listen_in(&self, path: &Path) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(socket::listen(path)?))
    }

    #[allow(clippy::disallowed_methods)] // The one place that connects.
    async fn connect(&self, address: &str) -> io::Result<BoxedIo> {
        let addresses = Vec::from_iter(tokio::net::lookup_host(address).await?);
        let stream = race(
            rotated(addresses, rand::random::<u16>().into()),
            tokio::net::TcpStream::connect,
        )
        .await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

#[async_trait]
impl Listener for tokio::net::TcpListener {
    async fn accept(&self) -> io::Result<(BoxedIo, SocketAddr)> {
        let (stream, peer) = tokio::net::TcpListener::accept(self).await?;
        // On macOS it fails if the peer has reset the connection, which is no reason to pause the listener.
        let _ = stream.set_nodelay(true);
        // Some sandboxes lack this option. Connections work without it.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        Ok((Box::new(stream), peer))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        tokio::net::TcpListener::local_addr(self)
    }

    /// Binds the port to a network interface that does not exist. Linux then refuses each SYN, but completes the
    /// handshakes that have begun. Without that option, the queue is only emptied before the port closes.
    fn refuse_new_connections(&self) -> Duration {
        #[cfg(target_os = "linux")]
        {
            let nowhere = std::num::NonZeroU32::new(i32::MAX as u32);
            if let Err(error) = socket2::SockRef::from(self).bind_device_by_index_v4(nowhere) {
                tracing::info!(%error, "cannot refuse new connections early; closing the port may reset some");
            }
        }
        match self.local_addr() {
            Ok(addr) if addr.ip().is_loopback() => LOOPBACK_HANDSHAKE_TIME,
            _ => HANDSHAKE_TIME,
        }
    }
}

#[async_trait]
impl Listener for tokio::net::UnixListener {
    async fn accept(&self) -> io::Result<(BoxedIo, SocketAddr)> {
        let (stream, _peer) = tokio::net::UnixListener::accept(self).await?;
        Ok((Box::new(stream), NO_ADDRESS))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(NO_ADDRESS)
    }
}

/// Of a socket in the file system.
const NO_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 0);

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn thousands_of_connections_wait_to_be_accepted() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let listener = TcpNetwork.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let addr = listener.local_addr().unwrap();
        for number in 0..allowed.trim().parse::<u32>().unwrap().min(2000) {
            // A connection stays in the queue after the client closes it.
            let connected = std::net::TcpStream::connect_timeout(&addr, std::time::Duration::from_secs(30));
            assert!(connected.is_ok(), "connection {number}: {connected:?}");
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_port_that_refuses_new_connections_still_has_its_queued_ones() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = TcpNetwork.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let mut queued = TcpNetwork.connect(&addr).await.unwrap();
        listener.refuse_new_connections();
        let refused = TcpNetwork.connect(&addr).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        let (mut accepted, _) = listener.accept().await.unwrap();
        drop(listener);
        queued.write_u8(7).await.unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), 7);
    }

    #[test]
    fn backup_credentials_replace_those_of_their_provider_as_a_whole() {
        let set = [
            ("AWS_ACCESS_KEY_ID", "cell"),
            ("AWS_SESSION_TOKEN", "cell"),
            ("AZURE_STORAGE_ACCOUNT_KEY", "cell"),
            ("MILLRACE_BACKUP_AWS_ACCESS_KEY_ID", "backup"),
        ];
        let used = for_backups(
            set.map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
        );
        let value = |name: &str| used.get(name).map(String::as_str);
        assert_eq!(value("AWS_ACCESS_KEY_ID"), Some("backup"));
        assert_eq!(value("AWS_SESSION_TOKEN"), None);
        assert_eq!(value("AZURE_STORAGE_ACCOUNT_KEY"), Some("cell"));
    }

    #[test]
    fn memory_is_no_place_for_a_backup() {
        let refused = SystemStores.open_backup("memory://", Use::Together).unwrap_err();
        assert!(refused.to_string().contains("cannot keep a backup"), "{refused}");
    }
}
