//! Starts the nodes of a run, and creates the basins, streams and tokens of both teams.

use std::fs::OpenOptions;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use anyhow::Context;
use millrace_client::{BasinConfig, Batch, StreamConfig};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::Run;
use super::calls::{self, JSON};
use super::kinds::{Kind, STREAMS, Token};
use super::request::Request;
use super::tenant::basin_at;
use crate::live::cluster::{Cluster, Plan};
use crate::live::network::Network;
use crate::live::{BASIN, admin};

const STARTS_WITHIN: Duration = Duration::from_secs(120);
/// The default of a node.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The secrets of the issued tokens.
pub(super) struct Secrets {
    pub tenant: &'static str,
    pub root: String,
    reader: String,
    writer: String,
    many: Vec<String>,
}

impl Secrets {
    /// The kind with this token in its request.
    pub fn sign(&self, mut kind: Kind, token: Token) -> Kind {
        match token {
            Token::None => {}
            Token::Reader => kind.request = kind.request.token(&self.reader),
            Token::Writer => kind.request = kind.request.token(&self.writer),
            Token::Many => kind.secrets.clone_from(&self.many),
        }
        kind
    }

    /// Issues the tokens of [`Token::Many`].
    pub async fn issue_many(&mut self, node: SocketAddr) -> anyhow::Result<()> {
        let (streams, ops) = ((calls::BASIN, ""), ["append", "issue-access-token"]);
        let issuer = issue(node, &self.root, "team", streams, &ops).await?;
        for number in 0..STREAMS {
            let id = format!("team-{number}");
            self.many
                .push(issue(node, &issuer, &id, streams, &ops[..1]).await?);
        }
        Ok(())
    }
}

/// Returns when the cluster is healthy. It is always on loopback.
pub(super) async fn start(run: &Run, flags: Vec<String>) -> anyhow::Result<(Cluster, Secrets)> {
    let root = format!("root-token-of-the-run-{:016x}", run.seed);
    let file = run.dir.join("root-token");
    std::fs::create_dir_all(&run.dir).with_context(|| format!("cannot create {}", run.dir.display()))?;
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&file)
        .and_then(|mut file| file.write_all(root.as_bytes()))
        .with_context(|| format!("cannot create {}; use an empty directory", file.display()))?;
    let mut further = vec![
        "--auth=tokens".to_owned(),
        format!("--root-token-file={}", file.display()),
        // A channel that is added under load would look like a takeover.
        "--balance=off".to_owned(),
    ];
    further.extend(flags.into_iter().chain(run.further.iter().cloned()));
    let plan = Plan {
        program: run.program.clone(),
        also: None,
        dir: run.dir.clone(),
        nodes: run.nodes,
        election_timeout: ELECTION_TIMEOUT,
        store: None,
        zones: None,
        clocks: false,
        channels: 1,
        further,
    };
    let cluster = Cluster::start(plan, Network::loopback("no network is cut"), STARTS_WITHIN).await?;
    // After the start, so that the nodes do not inherit it.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).context("cannot raise the limit of open files")?;
    admin::sound(&cluster, STARTS_WITHIN).await?;
    let populated = timeout(STARTS_WITHIN, populate(cluster.http(0), &root)).await;
    let secrets = populated.context("timed out creating basins and tokens")??;
    admin::sound(&cluster, STARTS_WITHIN).await?;
    Ok((cluster, secrets))
}

async fn populate(node: SocketAddr, root: &str) -> anyhow::Result<Secrets> {
    let tenant = basin_at(node, root, BASIN)?;
    let deadline = Instant::now() + STARTS_WITHIN / 2;
    while let Err(error) = tenant.ensure(BasinConfig::default()).await {
        anyhow::ensure!(Instant::now() < deadline, "cannot create a basin: {error}");
        sleep(Duration::from_millis(100)).await;
    }
    let team = basin_at(node, root, calls::BASIN)?;
    team.ensure(BasinConfig::default()).await?;
    for (name, records, len) in [
        (calls::LARGE, calls::LARGE_RECORDS, calls::LARGE_LEN),
        (calls::QUIET, 1, 1),
        (calls::SINK, 0, 0),
    ] {
        let stream = team.stream(name)?;
        stream.ensure(StreamConfig::default()).await?;
        for _ in 0..records {
            stream.append(Batch::new(["x".repeat(len)])?).await?;
        }
    }
    team.stream(calls::WATCH)?
        .create_watch(calls::SINK, StreamConfig::default())
        .await?;
    team.queue(calls::QUEUE)?.create("nothing").await?;
    let all = [
        "read",
        "check-tail",
        "append",
        "create-stream",
        "reconfigure-stream",
        "get-basin-config",
        "list-streams",
        "issue-access-token",
        "revoke-access-token",
    ];
    Ok(Secrets {
        // The S2S sessions of the harness take a static token.
        tenant: issue(node, root, "tenant", (BASIN, ""), &all).await?.leak(),
        reader: issue(node, root, "reader", (calls::BASIN, ""), &all[..2]).await?,
        writer: issue(node, root, "writer", (calls::BASIN, ""), &all[..3]).await?,
        many: Vec::new(),
        root: root.to_owned(),
    })
}

/// If `ops` allow it, the token can issue and revoke those whose IDs begin with its own and `-`.
pub(super) async fn issue(
    node: SocketAddr,
    issuer: &str,
    id: &str,
    (basin, prefix): (&str, &str),
    ops: &[&str],
) -> anyhow::Result<String> {
    let scope = json!({
        "basins": {"exact": basin},
        "streams": {"prefix": prefix},
        "access_tokens": {"prefix": format!("{id}-")},
        "ops": ops,
    });
    let body = json!({"id": id, "scope": scope}).to_string();
    let request = Request::post("/v1/access-tokens", JSON, body).token(issuer);
    let issued = request.call(node).await?;
    let secret = issued["access_token"]
        .as_str()
        .context("the response has no access token")?;
    Ok(secret.to_owned())
}
