//! The replica stores: how each node sees them.

use anyhow::bail;

use super::Session;
use super::drain::lives;
use crate::admin::status::ClusterStatus;
use crate::admin::{pb, render};

/// The replica stores as one member sees them.
pub(super) type MemberView<'a> = (&'a pb::Node, pb::ListZonesResponse);

impl Session {
    pub(super) async fn zones(&mut self) -> anyhow::Result<()> {
        let status = self.client.status().await?;
        let answers = self.ask_members(&status).await?;
        let unsettled = answers.iter().map(|(_, answer)| answer.unsettled_channels).max();
        let (json, text) = render::zones(&answers);
        self.print(&json, &text)?;
        if let Some(unsettled) = unsettled.filter(|unsettled| *unsettled > 0) {
            self.progress.note(&format!(
                "{unsettled} channels still have records in a replaced store; losing another zone before \
                 they are flushed risks data loss"
            ));
        }
        Ok(())
    }

    /// Before a node is removed: fails if its disk is one of the last two zones, and waits until the other
    /// zones have their copies. Returns a warning if its disk is a zone. A leader that does not list the zones prevents
    /// no removal.
    pub(super) async fn may_lose_disk(
        &mut self,
        status: &ClusterStatus,
        node: u64,
    ) -> anyhow::Result<Option<String>> {
        let listed = self
            .client
            .query(status.address(), pb::ListZonesRequest::default());
        let zones = listed.await.map(|answer| answer.zones).unwrap_or_default();
        let disk = format!("disk://{node}");
        let Some(zone) = zones.iter().find(|it| it.store == disk).map(|it| it.zone) else {
            return Ok(None);
        };
        let others = || zones.iter().filter(|other| other.zone != zone);
        let holds = format!("the disk of node {node} is Express zone {zone}");
        // Also if the node is down: it may return, but not once it is removed.
        if let Some(down) = others().find(|other| other.state != "ok") {
            bail!(
                "cannot remove node {node}: its disk is Express zone {zone}, and zone {0} is {1}, so only one \
                 zone would be left. Restore or replace zone {0} first. If both are lost for good, stop all \
                 nodes and see `millrace recover --help` for --zones-from",
                down.zone,
                down.state
            );
        }
        if lives(status, node) {
            for other in others() {
                while let Ok(Some(what)) = self.copying(status, other.zone).await {
                    self.wait(&format!("{holds}; {what}")).await?;
                }
            }
        }
        Ok(Some(format!(
            "{holds}: the cluster tolerates no further zone failure until you run \
             `millrace cluster zones replace {zone} disk://NODE` with another node"
        )))
    }

    /// The answers of the members that gave one. All are asked at once, so that one that is down delays no other.
    pub(super) async fn ask_members<'a>(
        &mut self,
        status: &'a ClusterStatus,
    ) -> anyhow::Result<Vec<MemberView<'a>>> {
        let request = pb::ListZonesRequest::default();
        let mut answers = Vec::new();
        for (member, zones) in self.client.query_each(status.members(), request).await {
            match zones {
                Ok(zones) => answers.push((member, zones)),
                Err(error) => self.progress.note(&format!(
                    "failed to get the zone status from node {}: {error}",
                    member.node
                )),
            }
        }
        if answers.iter().any(|(_, answer)| !answer.zones.is_empty()) {
            Ok(answers)
        } else {
            bail!(
                "no reachable node has Express zones; configure them with --express when starting the nodes"
            )
        }
    }
}
