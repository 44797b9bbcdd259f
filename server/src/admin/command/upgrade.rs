//! The commands about upgrades.

use anyhow::bail;
use serde_json::json;

use super::Session;
use crate::admin::client::{Call, Failure};
use crate::admin::{pb, render};

impl Session {
    pub(super) async fn upgrade(&mut self) -> anyhow::Result<()> {
        let upgrade = self.ask_newer(pb::DescribeUpgradeRequest {}).await?;
        let (json, text) = render::upgrade(&upgrade);
        self.print(&json, &text)
    }

    pub(super) async fn finalize_upgrade(&mut self) -> anyhow::Result<()> {
        let version = self.ask_newer(pb::FinalizeUpgradeRequest {}).await?.version;
        let text = format!(
            "upgrade finalized: the cluster is at version {version}; nodes can no longer be rolled back to \
             a release that does not support it\n"
        );
        self.print(&json!({"version": version}), &text)
    }

    /// Asks the leader, or another node if that one is of an earlier release, which does not know the request.
    async fn ask_newer<C: Call>(&mut self, request: C) -> anyhow::Result<C::Response> {
        let status = self.led().await?;
        let others = status.members().map(|node| node.cluster_address.as_str());
        let mut asked = vec![status.address()];
        asked.extend(others.filter(|address| *address != status.address()));
        for address in asked {
            if address != status.address() && self.client.describe(address).await.is_err() {
                continue;
            }
            match self.client.ask(address, request.clone()).await {
                Err(error) if error.kind == Failure::Unsupported => {}
                Err(error) => bail!("{address}: {error}"),
                Ok(answer) => return Ok(answer),
            }
        }
        bail!(
            "all reachable nodes run a release without cluster versions; do a rolling restart with a newer \
             release first"
        )
    }
}
