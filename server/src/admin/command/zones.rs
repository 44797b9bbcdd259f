//! The replica stores: how each node sees them, and the replacement of one by a new store.

use anyhow::{Context, bail};
use futures::future::join_all;

use super::Session;
use crate::admin::client::Seen;
use crate::admin::pb;
use crate::admin::render::{self, ZoneJson};

/// The replica stores as one member sees them.
struct MemberView {
    node: u64,
    address: String,
    zones: pb::ListZonesResponse,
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

    /// The answers of the members that gave one. All are asked at once, so that one that is down delays no other.
    async fn ask_members(&mut self, seen: &Seen) -> anyhow::Result<Vec<MemberView>> {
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

    pub(super) async fn replace_zone(&mut self, zone: u32) -> anyhow::Result<bool> {
        let seen = self.led().await?;
        let answers = self.ask_members(&seen).await?;
        let address = has_another(&answers, zone)?;
        let request = pb::ReplaceZoneRequest { zone };
        let asked = self
            .client
            .ask(&address, async |mut admin| admin.replace_zone(request).await);
        let replaced = match asked.await {
            Ok(replaced) => replaced,
            // Whether it was decided, `zones` tells; the same may be asked again.
            Err(status) => bail!(
                "failed to replace zone {zone}: {address}: {}",
                self.client.why(&status)
            ),
        };
        self.progress.note(&format!(
            "zone {zone} has a new store (generation {}); channels are starting new epochs and flushing \
             older records",
            replaced.r#gen
        ));
        loop {
            let seen = self.led().await?;
            let asked = self.client.ask(seen.address(), async |mut admin| {
                let count_segments_of = Some(zone);
                admin.list_zones(pb::ListZonesRequest { count_segments_of }).await
            });
            let unsettled = match asked.await {
                Ok(answer) if answer.unsettled_channels == 0 && answer.lacking_segments == 0 => break,
                Ok(answer) if answer.unsettled_channels == 0 => format!(
                    "zone {zone} is still missing segment objects that its previous store held (at least {})",
                    answer.lacking_segments
                ),
                Ok(answer) => format!(
                    "{} channels still have records in the previous store of zone {zone}",
                    answer.unsettled_channels
                ),
                Err(status) => self.client.why(&status),
            };
            self.wait(&unsettled).await.context(
                "the store was replaced and recovery continues in the background; check its progress with \
                 `millrace cluster zones`",
            )?;
        }
        let done = Replaced {
            zone,
            generation: replaced.r#gen,
        };
        let text = format!("zone {zone} was replaced; it is safe to lose one zone again\n");
        self.print(&done, &text)?;
        Ok(true)
    }
}

/// The node that has another store under this number than the registered one.
fn has_another(answers: &[MemberView], number: u32) -> anyhow::Result<String> {
    let views = answers.iter().filter_map(|answer| {
        let zone = answer.zones.zones.iter().find(|zone| zone.zone == number)?;
        Some((answer, zone))
    });
    let views: Vec<_> = views.collect();
    if views.is_empty() {
        bail!("invalid Express zone {number}: zones are numbered 1 to 3, in the order of --express");
    }
    let another = views
        .iter()
        .find(|(_, zone)| matches!(zone.state.as_str(), "blank" | "foreign"));
    match (another, views.iter().find(|(_, zone)| zone.state != "ok")) {
        (Some((answer, _)), _) => Ok(answer.address.clone()),
        (None, None) => {
            bail!("nothing to replace: zone {number} still uses its registered store")
        }
        (None, Some((answer, zone))) => bail!(
            "no node has a replacement store for zone {number}: node {} reports it as {}{}{}. Configure an \
             empty store on every node or, for a disk zone, start its node with an empty disk",
            answer.node,
            zone.state,
            if zone.why.is_empty() { "" } else { ": " },
            zone.why
        ),
    }
}

/// `zones replace --json`, once it is safe.
#[derive(serde::Serialize)]
struct Replaced {
    zone: u32,
    generation: String,
}
