//! A private Millrace node for a test.
//!
//! ```
//! use millrace_client::Batch;
//! use millrace_server::testing::TestServer;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let server = TestServer::start()?;
//! let stream = server.client()?.basin(server.basin())?.stream("orders")?;
//! let ack = stream.append(Batch::new(["tea"])?).await?;
//! # assert_eq!(stream.check_tail().await?.seq_num, ack.end.seq_num);
//! # Ok(())
//! # }
//! ```

use std::net::Ipv4Addr;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, ensure};
use millrace_client::{BasinConfig, Client};
use millrace_server_base::env::Env;
use millrace_server_node::config::{AuthMode, MetadataMode, NodeConfig, Settings, TlsConfig};
use millrace_server_node::node::Node;
use millrace_server_service::auth::Secret;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

const BASIN: &str = "test-basin";

/// A node in this process, on a free loopback port, with its data in memory. Dropping it stops the node.
///
/// It runs on its own threads, so it works in synchronous tests and under any async runtime. It ignores the `MILLRACE_*`
/// settings in the environment, and logs to the global `tracing` subscriber.
#[derive(Debug)]
#[must_use = "dropping the server stops it"]
pub struct TestServer {
    endpoint: Endpoint,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

/// Why a [`TestServer`] did not start.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct StartError(anyhow::Error);

#[derive(Debug)]
struct Endpoint {
    url: String,
    token: Secret,
}

impl TestServer {
    /// Starts a node without authentication, and blocks until it serves and [`basin`](Self::basin) exists.
    pub fn start() -> Result<Self, StartError> {
        Self::start_with("")
    }

    /// Like [`start`](Self::start), with settings in the format of a node's TOML config file, such as
    /// `"auth = 'tokens'"` or `"init-file = 'streams.toml'"`. TLS, clusters and `root-token-file` are refused.
    pub fn start_with(settings: &str) -> Result<Self, StartError> {
        Self::spawn(settings).map_err(StartError)
    }

    /// The endpoint for any client, such as `http://127.0.0.1:41234`.
    pub fn url(&self) -> &str {
        &self.endpoint.url
    }

    /// The name of a basin that creates streams on their first append, unless an `init-file` defines it otherwise.
    pub fn basin(&self) -> &str {
        BASIN
    }

    /// The root token. Without authentication it is a placeholder, because S2's SDKs require a token.
    pub fn access_token(&self) -> &str {
        self.endpoint.token.reveal()
    }

    /// The variables that point clients and the `millrace` command at this node, for [`std::process::Command::envs`].
    pub fn env(&self) -> Vec<(&'static str, String)> {
        vec![
            ("MILLRACE_ENDPOINTS", self.url().to_owned()),
            ("S2_ACCOUNT_ENDPOINT", self.url().to_owned()),
            ("S2_BASIN_ENDPOINT", self.url().to_owned()),
            ("S2_ACCESS_TOKEN", self.access_token().to_owned()),
        ]
    }

    /// A new client with the root token. It needs a Tokio runtime.
    pub fn client(&self) -> Result<Client, millrace_client::Error> {
        self.endpoint.client()
    }

    fn spawn(settings: &str) -> anyhow::Result<Self> {
        let (config, token) = configure(Settings::from_toml(settings)?)?;
        let (started, outcome) = mpsc::channel();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        // The stack of a main thread, on which the program runs its node.
        let thread = thread::Builder::new().name("millrace".into()).stack_size(8 << 20);
        let thread = thread.spawn(move || match start_node(config, token) {
            Ok((runtime, node, endpoint)) => {
                drop(started.send(Ok(endpoint)));
                runtime.block_on(node.run(stopped));
            }
            Err(error) => drop(started.send(Err(error))),
        })?;
        Ok(Self {
            endpoint: outcome.recv().context("the node panicked while it started")??,
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join)
            && !thread::panicking()
        {
            std::panic::resume_unwind(panic);
        }
    }
}

impl Endpoint {
    fn client(&self) -> Result<Client, millrace_client::Error> {
        Client::builder()
            .endpoints([&self.url])
            .access_token(self.token.reveal())
            .build()
    }

    async fn create_basin(&self) -> Result<bool, millrace_client::Error> {
        let config = BasinConfig {
            create_stream_on_append: true,
            ..BasinConfig::default()
        };
        self.client()?.basin(BASIN)?.create_if_missing(config).await
    }
}

fn configure(given: Settings) -> anyhow::Result<(NodeConfig, Secret)> {
    ensure!(
        given.cluster_addr.is_none(),
        "a test server is a standalone node; remove cluster-addr"
    );
    ensure!(
        given.root_token_file.is_none(),
        "a test server does not read root-token-file; set root-token"
    );
    let token = match &given.root_token {
        Some(text) => Secret::given(text).map_err(anyhow::Error::msg)?,
        None => Secret::random(&Env::system()),
    };
    let defaults = Settings {
        store: Some("memory://".into()),
        metadata: Some(MetadataMode::Store),
        http_addr: Some((Ipv4Addr::LOCALHOST, 0).into()),
        default_basin: Some("durable-streams".into()),
        root_token: (given.auth == Some(AuthMode::Tokens)).then(|| token.reveal().to_owned()),
        // `drop` blocks the test's thread, so its clients cannot close their connections.
        stop_timeout: Some(Duration::from_millis(1)),
        ..Settings::default()
    };
    let config = NodeConfig::resolve(given.over(defaults))?;
    ensure!(
        config.tls == TlsConfig::Off,
        "a test server does not serve TLS; remove the tls settings"
    );
    Ok((config, token))
}

fn start_node(config: NodeConfig, token: Secret) -> anyhow::Result<(Runtime, Node, Endpoint)> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let node = runtime.block_on(async { Node::start(config, Env::system()).await })?;
    let url = format!("http://{}", node.http_addr());
    let endpoint = Endpoint { url, token };
    if let Err(error) = runtime.block_on(endpoint.create_basin()) {
        runtime.block_on(node.run(async {}));
        return Err(error).context(format!("failed to create the basin {BASIN}"));
    }
    Ok((runtime, node, endpoint))
}
