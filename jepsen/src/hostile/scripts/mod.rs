//! Misbehavior that takes several steps. It runs on nodes with little `memory`, which their heaps must not exceed.

mod alarms;
mod followers;
mod queues;
mod watches;

use std::net::SocketAddr;

use anyhow::bail;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::calls::{BASIN, JSON};
use super::request::Request;

pub(super) const MEMORY_MIB: u64 = 128;
const AT_ONCE: usize = 32;

/// An error is a finding.
pub(super) type Script = fn(Team) -> BoxFuture<'static, anyhow::Result<()>>;

pub(super) const SCRIPTS: [(&str, Script); 4] = [
    ("followers", |team| followers::run(team).boxed()),
    ("watches", |team| watches::run(team).boxed()),
    ("queues", |team| queues::run(team).boxed()),
    ("alarms", |team| alarms::run(team).boxed()),
];

/// The arguments of the nodes. Without timed flushes, an outbox cannot make up for the tenant's prompt events.
pub(super) fn flags() -> Vec<String> {
    vec![
        format!("--memory={MEMORY_MIB}MiB"),
        "--flush-interval=10m".to_owned(),
    ]
}

async fn each<F: Future<Output = anyhow::Result<()>>>(
    count: usize,
    step: impl Fn(usize) -> F,
) -> anyhow::Result<()> {
    stream::iter(0..count)
        .map(step)
        .buffer_unordered(AT_ONCE)
        .try_collect()
        .await
}

/// A token in the basin of the misbehaving clients, at one node. A script gets the root token, and issues its own.
#[derive(Clone)]
pub(super) struct Team {
    pub node: SocketAddr,
    pub token: String,
}

impl Team {
    fn sign(&self, request: Request) -> Request {
        request.header("s2-basin", BASIN).token(&self.token)
    }

    fn request(&self, method: &'static str, path: &str, body: &Value) -> Request {
        self.sign(Request {
            method,
            ..Request::post(path, JSON, body.to_string())
        })
    }

    async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.sign(Request::get(path)).call(self.node).await
    }

    async fn post(&self, path: &str, body: Value) -> anyhow::Result<Value> {
        self.request("POST", path, &body).call(self.node).await
    }

    /// Creates a `watch` or a `queue`. Returns `false` if a limit refuses it.
    async fn create(&self, kind: &str, name: &str, prefix: &str) -> anyhow::Result<bool> {
        let request = self.request(
            "POST",
            "/v1/streams",
            &json!({"stream": name, kind: {"prefix": prefix}}),
        );
        match request.exchange(self.node).await? {
            (status, _) if status == "201" => Ok(true),
            (_, body) if body.contains("quota_exhausted") => Ok(false),
            (status, body) => bail!("creating a {kind} failed: {status} {body}"),
        }
    }

    /// Issues a token that may do anything with the streams of this prefix.
    async fn scoped(&self, prefix: &str) -> anyhow::Result<Self> {
        let ops = [
            "read",
            "check-tail",
            "append",
            "create-stream",
            "delete-stream",
            "list-streams",
            "reconfigure-stream",
        ];
        let id = format!("scope-{}-{}", &prefix[..1], prefix.len());
        let token = super::setup::issue(self.node, &self.token, &id, (BASIN, prefix), &ops).await?;
        Ok(Self { token, ..*self })
    }
}
