//! The commands about upgrades.

use std::future::Future;

use anyhow::bail;
use millrace_raft::grpc::Channel;
use serde_json::json;
use tonic::{Code, Response, Status};

use super::Session;
use crate::admin::pb::{self, admin_client::AdminClient};
use crate::admin::render::UpgradeJson;

type Admin = AdminClient<Channel>;

impl Session {
    pub(super) async fn upgrade(&mut self) -> anyhow::Result<bool> {
        let describe = |mut admin: Admin| async move {
            let request = pb::DescribeUpgradeRequest {};
            admin.describe_upgrade(request).await
        };
        let upgrade = UpgradeJson::from(self.ask_newer(describe).await?);
        self.print(&upgrade, &upgrade.text())?;
        Ok(true)
    }

    pub(super) async fn finalize_upgrade(&mut self) -> anyhow::Result<bool> {
        let finalize = |mut admin: Admin| async move {
            let request = pb::FinalizeUpgradeRequest {};
            admin.finalize_upgrade(request).await
        };
        let version = self.ask_newer(finalize).await?.version;
        let text = format!(
            "upgrade finalized: the cluster is at version {version}; nodes can no longer be rolled back to \
             a release that does not support it\n"
        );
        self.print(&json!({"version": version}), &text)?;
        Ok(true)
    }

    /// Asks the leader, or another node if that one is of an earlier release, which does not know the request.
    async fn ask_newer<T, F>(&mut self, call: impl Fn(Admin) -> F) -> anyhow::Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let seen = self.led().await?;
        let members = seen.best().nodes.iter().filter(|node| node.member);
        let others = members.map(|node| node.cluster_address.as_str());
        let mut asked = vec![seen.address()];
        asked.extend(others.filter(|address| *address != seen.address()));
        for address in asked {
            if address != seen.address() && self.client.describe(address).await.is_err() {
                continue;
            }
            match self.client.ask(address, &call).await {
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(status) => bail!("{address}: {}", self.client.why(&status)),
                Ok(answer) => return Ok(answer),
            }
        }
        bail!(
            "all reachable nodes run a release without cluster versions; do a rolling restart with a newer \
             release first"
        )
    }
}
