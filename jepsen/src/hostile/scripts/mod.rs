//! Misbehavior that takes several steps. It runs on nodes with little `memory`, which their heaps must not exceed.

mod followers;
mod watches;

use std::net::SocketAddr;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::Value;

use super::calls::{BASIN, JSON};
use super::request::Request;

pub(super) const MEMORY_MIB: u64 = 128;

/// An error is a finding.
pub(super) type Script = fn(Team) -> BoxFuture<'static, anyhow::Result<()>>;

pub(super) const SCRIPTS: [(&str, Script); 2] = [
    ("followers", |team| followers::run(team).boxed()),
    ("watches", |team| watches::run(team).boxed()),
];

/// The arguments of the nodes. Without timed flushes, an outbox cannot make up for the tenant's prompt events.
pub(super) fn flags() -> Vec<String> {
    vec![
        format!("--memory={MEMORY_MIB}MiB"),
        "--flush-interval=10m".to_owned(),
    ]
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

    /// Issues a token that may do anything with the streams of this prefix.
    async fn scoped(&self, prefix: &str) -> anyhow::Result<Self> {
        let ops = [
            "read",
            "check-tail",
            "append",
            "create-stream",
            "delete-stream",
            "list-streams",
        ];
        let id = format!("scope-{}-{}", &prefix[..1], prefix.len());
        let token = super::setup::issue(self.node, &self.token, &id, (BASIN, prefix), &ops).await?;
        Ok(Self { token, ..*self })
    }
}
