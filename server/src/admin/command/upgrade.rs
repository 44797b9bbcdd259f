//! The commands about upgrades.

use anyhow::anyhow;
use serde_json::json;

use super::Session;
use crate::admin::client::Call;
use crate::admin::{pb, render};

impl Session {
    pub(super) async fn upgrade(&mut self) -> anyhow::Result<()> {
        let upgrade = self.ask_leader(pb::DescribeUpgradeRequest {}).await?;
        let (json, text) = render::upgrade(&upgrade);
        self.print(&json, &text)
    }

    pub(super) async fn finalize_upgrade(&mut self) -> anyhow::Result<()> {
        let version = self.ask_leader(pb::FinalizeUpgradeRequest {}).await?.version;
        let text = format!(
            "upgrade finalized: the cluster is at version {version}; nodes can no longer be rolled back to \
             a release that does not support it\n"
        );
        self.print(&json!({"version": version}), &text)
    }

    async fn ask_leader<C: Call>(&mut self, request: C) -> anyhow::Result<C::Response> {
        let status = self.led().await?;
        let answer = self.client.ask(status.address(), request).await;
        answer.map_err(|error| anyhow!("{}: {error}", status.address()))
    }
}
