//! The replica stores: how each node sees them.

use anyhow::bail;
use futures::future::join_all;

use super::Session;
use super::drain::lives;
use crate::admin::client::Seen;
use crate::admin::pb;
use crate::admin::render::{self, ZoneJson};

/// The replica stores as one member sees them.
pub(super) struct MemberView {
    pub node: u64,
    pub address: String,
    pub zones: pb::ListZonesResponse,
}

impl Session {
    pub(super) async fn zones(&mut self) -> anyhow::Result<bool> {
        let seen = self.client.look().await?;
        let answers = self.ask_members(&seen).await?;
        let unsettled = answers.iter().map(|answer| answer.zones.unsettled_channels).max();
        let answers: Vec<_> = answers.into_iter().map(|it| (it.node, it.zones)).collect();
        let zones = ZoneJson::merged(&answers);
        self.print(&zones, &render::zones(&zones))?;
        if let Some(unsettled) = unsettled.filter(|unsettled| *unsettled > 0) {
            self.progress.note(&format!(
                "{unsettled} channels still have records in a replaced store; losing another zone before \
                 they are flushed risks data loss"
            ));
        }
        Ok(true)
    }

    /// Before a node is removed: fails if its disk is one of the last two zones, and waits until the other
    /// zones have their copies. Returns a warning if its disk is a zone. A leader that does not list the zones prevents
    /// no removal.
    pub(super) async fn may_lose_disk(&mut self, seen: &Seen, node: u64) -> anyhow::Result<Option<String>> {
        let listed = self.client.look_at(seen.address(), async |mut admin| {
            admin.list_zones(pb::ListZonesRequest::default()).await
        });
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
        if lives(seen, node) {
            for other in others() {
                while let Ok(Some(what)) = self.copying(seen, other.zone).await {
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
    pub(super) async fn ask_members(&mut self, seen: &Seen) -> anyhow::Result<Vec<MemberView>> {
        let (client, members) = (&self.client, &seen.best().nodes);
        let asked = members.iter().filter(|node| node.member).map(async |member| {
            let address = member.cluster_address.clone();
            let zones = client.look_at(&address, async |mut admin| {
                admin.list_zones(pb::ListZonesRequest::default()).await
            });
            (member.node, zones.await, address)
        });
        let mut answers = Vec::new();
        for (node, zones, address) in join_all(asked).await {
            match zones {
                Ok(zones) => answers.push(MemberView { node, address, zones }),
                Err(status) => {
                    let why = self.client.why(&status);
                    self.progress
                        .note(&format!("failed to get the zone status from node {node}: {why}"));
                }
            }
        }
        if answers.iter().any(|answer| !answer.zones.zones.is_empty()) {
            Ok(answers)
        } else {
            bail!(
                "no reachable node has Express zones; configure them with --express when starting the nodes"
            )
        }
    }
}
