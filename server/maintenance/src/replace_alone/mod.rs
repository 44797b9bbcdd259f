//! Replaces a replica store of a standalone node at its start (`--express-replace`), and finds out when a replacement
//! is complete.

use std::time::Duration;

use tokio::time::sleep;

use crate::segment_repair::lacking;
use crate::sweep::SweepError;
use millrace_server_stores::cell::Cell;
use millrace_server_stores::express::{ExpressZones, ZoneState, ZoneView};
use millrace_server_stores::replace::{ReplaceError, unsettled};

/// Time between two looks at what is left to copy.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the start waits for the new store to be in use.
const IN_USE_PATIENCE: Duration = Duration::from_secs(5);

/// A replica store that was replaced, or should have been.
pub struct Replacement {
    zones: ExpressZones,
    number: u32,
}

impl Replacement {
    /// Registers the generation of the new store. Does nothing if there is nothing to replace.
    pub async fn begin(zones: ExpressZones, number: u32) -> Result<Self, ReplaceError> {
        match zones.replace(number).await {
            Ok(zone_gen) => {
                tracing::info!(
                    zone = number,
                    %zone_gen,
                    "the zone has a new store; do not take another zone down until the node logs that it is safe"
                );
                // Until its next check the zone still counts as blank, which the node would log as an error.
                zones.wait_until_in_use(number, IN_USE_PATIENCE).await;
            }
            Err(why @ (ReplaceError::InUse(_) | ReplaceError::NotRegistered(_))) => {
                tracing::warn!(%why, "remove --express-replace before the next start");
            }
            Err(error) => return Err(error),
        }
        Ok(Self { zones, number })
    }

    /// Logs when everything is copied, so that one more store may be lost.
    pub async fn tell_of_end(self, cell: Cell) {
        loop {
            match self.is_settled(&cell).await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(zone = self.number, %error, "failed to check the zone replacement; will retry");
                }
            }
            sleep(LOOK_INTERVAL).await;
        }
        tracing::warn!(
            zone = self.number,
            "zone replacement complete; it is safe to lose one zone again. Remove --express-replace \
             before the next start"
        );
    }

    async fn is_settled(&self, cell: &Cell) -> Result<bool, SweepError> {
        is_settled(&self.zones, cell, self.number).await
    }
}

/// Whether this node uses the zone's store, and every record has its copies again after a replacement.
pub async fn is_replaced(zones: &ExpressZones, number: u32) -> Result<bool, SweepError> {
    let cell = zones.cell();
    cell.linearize().await?;
    is_settled(zones, &cell, number).await
}

async fn is_settled(zones: &ExpressZones, cell: &Cell, number: u32) -> Result<bool, SweepError> {
    let state = cell.meta.state();
    let unsettled = state.at_once(|view| unsettled(&view));
    let unsettled = unsettled.map_err(millrace_raft::error::MetaError::from)?;
    let views = zones.views();
    let in_use = |zone: &ZoneView| zone.number == number && zone.state == ZoneState::Ok;
    Ok(unsettled.is_empty() && views.iter().any(in_use) && lacking(cell, number).await? == 0)
}

#[cfg(test)]
mod tests;
