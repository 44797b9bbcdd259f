//! Replaces a replica store with an empty one at another location, which the metadata records.
//!
//! ```text
//!  the other two zones hold every record ─► the new store is empty ─► marker ─► RelocateZone ─► every node switches
//! ```
//!
//! - Only `RelocateZone` changes the cluster. An attempt that ends earlier leaves at most a marker and claims in the new
//!   store, and the next attempt continues with them.
//! - The previous store may still be alive, and a node whose metadata lags may write to it. That is as safe as a store
//!   that fails right after a write: each acknowledged chunk is also in one of the other two zones, and those two alone
//!   seal the epoch. Hence they must be reachable, and no needed epoch may have lost one of them already.
//! - What follows the command is described in [`replace`](super::replace).

use std::fmt::Display;
use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::{NodeId, ZoneGen};
use millrace_metadata::command::RelocateZone;
use millrace_metadata::query::is_transient;
use millrace_server_base::config::{ExpressZone, STANDARD_ZONE, zone_numbers};
use millrace_wal::marker::MARKER_KEY;
use millrace_wal::{Marker, ZoneStore, preflight, read_marker};

use super::copies::{CLAIM_PREFIX, Remaining};
use super::disk::local::TWO_LOGS_KEY;
use super::express::{ExpressZones, ZoneState};
use super::location::{Location, is_nested, is_same_store};
use super::look::Looking;
use super::replace::{REPLACED_PREFIX, ReplaceError, note_replaced, written_without};
use super::{is_given_up, redacted};

const PROBE_PREFIX: &str = "probe/";

/// An operator's request.
#[derive(Debug, Clone)]
pub struct Relocation {
    pub zone: u32,
    pub location: Location,
    /// Proceed although the other two zones lack segment objects that are in use.
    pub accept_loss: bool,
}

impl Relocation {
    fn unusable(&self, why: impl Display) -> ReplaceError {
        ReplaceError::Location {
            location: self.location.to_string(),
            why: why.to_string(),
        }
    }

    fn not_empty(&self, what: impl Display) -> ReplaceError {
        let remedy = match self.location.node() {
            Some(_) => {
                "If its contents are no longer needed, stop the node, delete zone/ in its data directory and start it again"
            }
            None => "Use an empty directory, bucket or prefix",
        };
        self.unusable(format_args!("it is not empty: {what}. {remedy}"))
    }
}

impl ExpressZones {
    /// Makes the store at the location the zone's store, and returns its generation. May be repeated. For a node's disk,
    /// call it on that node.
    pub async fn relocate(&self, request: &Relocation) -> Result<ZoneGen, ReplaceError> {
        let command = self.plan(request).await?;
        let (zone, previous, zone_gen) = (command.zone, command.replaces, command.gen_id);
        self.shared.meta.propose(command).await?;
        if previous != zone_gen {
            let store = &request.location;
            tracing::warn!(zone, %store, %previous, %zone_gen, "an operator replaced the store of a zone");
        }
        Ok(zone_gen)
    }

    /// Does all of [`relocate`](Self::relocate) that leaves the cluster unchanged. Returns the generation of the new
    /// store's marker, for [`check_store`](Self::check_store) on the other nodes.
    pub async fn prepare(&self, request: &Relocation) -> Result<ZoneGen, ReplaceError> {
        Ok(self.plan(request).await?.gen_id)
    }

    /// Makes sure that this node finds the prepared store at the location, and can write to it.
    pub async fn check_store(&self, request: &Relocation, zone_gen: ZoneGen) -> Result<(), ReplaceError> {
        let store = self.open(request).await?;
        let marker = marker(request, &*store).await?;
        if marker.map(|marker| marker.zone_gen) != Some(zone_gen) {
            return Err(request.unusable(
                "this node finds a different store there than the others. A directory must be shared by all \
                 nodes; for a node's own disk, use disk://NODE",
            ));
        }
        let checked = preflight(store.retrying(), self.shared.env.random_u128()).await;
        checked.map_err(|error| request.unusable(error))
    }

    /// Checks the request and gives the new store its marker.
    async fn plan(&self, request: &Relocation) -> Result<RelocateZone, ReplaceError> {
        let (zone, meta) = (request.zone, &self.shared.meta);
        meta.linearize().await?;
        let looking = self.looking_at(zone)?.ok_or(ReplaceError::NoZone(zone))?;
        let registered = looking.registered.ok_or(ReplaceError::NotRegistered(zone))?;
        if let Some(node) = request.location.node() {
            self.must_be_own_disk(request, node)?;
        }
        let command = |gen_id, others| RelocateZone {
            zone,
            gen_id,
            location: request.location.to_string(),
            replaces: registered,
            others,
        };
        let place = self.place(request)?;
        if is_same_store(&place, &looking.place) {
            let store = self.open(request).await?;
            if marker(request, &*store).await?.map(|marker| marker.zone_gen) == Some(registered) {
                return Ok(command(registered, Vec::new()));
            }
        }
        self.must_be_apart(request, &place)?;
        // Nothing can be lost with a store that was given up already.
        let is_needed = !is_given_up(zone, registered);
        let (others, remaining) = self.remaining(request, &place, is_needed).await?;
        let holds_segments = !self.shared.wals.has_standard();
        if is_needed && holds_segments && !request.accept_loss && !planted(Bug::RelocatedOnlyCopy) {
            must_have_all_segments(zone, &remaining).await?;
        }
        let store = self.open(request).await?;
        let zone_gen = self.mark_empty(request, &looking, &*store).await?;
        let previous = if is_same_store(&place, &looking.place) {
            String::new()
        } else {
            looking.source.name()
        };
        note_replaced(&*store, &remaining.stores, registered, previous)
            .await
            .map_err(|error| request.unusable(error))?;
        if holds_segments {
            let copied = remaining.copy_claims(&*store).await;
            copied.map_err(|error| request.unusable(format_args!("failed to copy the claims: {error}")))?;
        }
        Ok(command(zone_gen, others))
    }

    fn place(&self, request: &Relocation) -> Result<ExpressZone, ReplaceError> {
        let setting = self
            .setting(request.zone)
            .ok_or(ReplaceError::NoZone(request.zone))?;
        Ok(request.location.place(setting))
    }

    async fn open(&self, request: &Relocation) -> Result<Arc<dyn ZoneStore>, ReplaceError> {
        let source = self.shared.sources.of(&self.place(request)?);
        source.open(None).await.map_err(|error| request.unusable(error))
    }

    fn must_be_own_disk(&self, request: &Relocation, node: NodeId) -> Result<(), ReplaceError> {
        let meta = &self.shared.meta;
        let why = match self.shared.sources.node() {
            None => "disk:// requires a cluster; on a standalone node, use file:///DIR".to_owned(),
            Some(_) if !meta.members().iter().any(|member| member.node == node) => {
                format!("node {node} is not a member of the cluster")
            }
            Some(_) if is_transient(node, meta.state().node(node)?.as_ref()) => {
                format!("node {node} is a frontend or worker, which keeps no data")
            }
            Some(own) if own != node => format!("the request must be sent to node {node}, not node {own}"),
            Some(_) => return Ok(()),
        };
        Err(request.unusable(why))
    }

    /// Refuses a place that would be lost or deleted together with another store, the zone's previous one included.
    fn must_be_apart(&self, request: &Relocation, place: &ExpressZone) -> Result<(), ReplaceError> {
        let overlap = |name: String| {
            request.unusable(format_args!(
                "it overlaps {name}; choose a separate directory, bucket or prefix"
            ))
        };
        for url in self.shared.reserved.get().into_iter().flatten() {
            let reserved = ExpressZone::Url(url.clone());
            if is_same_store(place, &reserved) || is_nested(place, &reserved) {
                return Err(overlap(redacted(url)));
            }
        }
        for zone in zone_numbers(StorageClass::Express) {
            if let Some(looking) = self.looking_at(zone)?
                && is_nested(place, &looking.place)
            {
                return Err(overlap(format!(
                    "{}, the store of zone {zone}",
                    looking.source.name()
                )));
            }
        }
        Ok(())
    }

    /// The generations and stores of the other two zones, if those can seal and replay every epoch that is needed.
    /// Unless the zone's own store `is_needed`, just those of them that are in use.
    async fn remaining(
        &self,
        request: &Relocation,
        place: &ExpressZone,
        is_needed: bool,
    ) -> Result<(Vec<ZoneGen>, Remaining<'_>), ReplaceError> {
        let zone = request.zone;
        let (mut gens, mut stores) = (Vec::new(), Vec::new());
        for other in zone_numbers(StorageClass::Express) {
            if other == zone {
                continue;
            }
            let looking = self.looking_at(other)?.ok_or(ReplaceError::NoZone(other))?;
            if is_same_store(place, &looking.place) {
                return Err(request.unusable(format_args!(
                    "it already holds zone {other}, and each zone needs its own store"
                )));
            }
            let down = |state: &ZoneState| ReplaceError::OtherDown {
                zone,
                other,
                state: match state.why() {
                    "" => state.name().to_owned(),
                    why => format!("{} ({why})", state.name()),
                },
            };
            let zone_gen = match looking.look().await {
                (Some(zone_gen), ZoneState::Ok) => zone_gen,
                _ if !is_needed => continue,
                (_, state) => return Err(down(&state)),
            };
            let store = looking.source.open(Some(zone_gen)).await;
            stores.push(store.map_err(|error| down(&ZoneState::Dark(error.to_string())))?);
            gens.push(zone_gen);
        }
        let (meta, env) = (&self.shared.meta, &self.shared.env);
        let unsettled = meta.state().at_once(|view| written_without(&view, &gens))?;
        if is_needed && !unsettled.is_empty() && !planted(Bug::RelocatedUnsettled) {
            return Err(ReplaceError::OtherUnsettled { zone });
        }
        Ok((gens, Remaining { stores, meta, env }))
    }

    /// The generation of the store's marker, which it gets unless an earlier attempt has left one.
    async fn mark_empty(
        &self,
        request: &Relocation,
        looking: &Looking<'_>,
        store: &dyn ZoneStore,
    ) -> Result<ZoneGen, ReplaceError> {
        let cell = super::standard::cell_id(looking.meta, looking.env).await;
        let cell = cell.map_err(|error| request.unusable(error))?;
        let found = marker(request, store).await?;
        if let Some(found) = found {
            self.must_be_unused(request, found, cell)?;
        }
        let is_leftover = |key: &str| {
            [MARKER_KEY, TWO_LOGS_KEY].contains(&key)
                || key.starts_with(PROBE_PREFIX)
                || (found.is_some() && (key.starts_with(CLAIM_PREFIX) || key.starts_with(REPLACED_PREFIX)))
        };
        let stray = store.once().find("", |key| !is_leftover(key)).await;
        if let Some(key) = stray.map_err(|error| request.unusable(error))? {
            return Err(request.not_empty(format_args!("it contains {key:?}")));
        }
        let standing = looking.mark(store, cell).await;
        let standing = standing.map_err(|error| request.unusable(error))?;
        self.must_be_unused(request, standing, cell)?;
        Ok(standing.zone_gen)
    }

    /// Refuses a marker whose generation means something already.
    fn must_be_unused(&self, request: &Relocation, marker: Marker, cell: u128) -> Result<(), ReplaceError> {
        if marker.cell != cell {
            return Err(request.not_empty("it belongs to another cell"));
        }
        let state = self.shared.meta.state();
        let (zones, channels) = (state.zones()?, state.channels()?);
        let zone = zones.iter().find(|zone| zone.gen_id == marker.zone_gen);
        let mut epochs = channels.iter().flat_map(|channel| &channel.epochs);
        match zone.map(|zone| zone.zone) {
            Some(STANDARD_ZONE) => Err(request.unusable("it is the cell's standard store")),
            Some(zone) => Err(request.unusable(format_args!(
                "it is the current store of zone {zone}, or a copy of it. Use an empty store"
            ))),
            None if epochs.any(|(_, epoch)| epoch.gens.contains(&marker.zone_gen)) => {
                Err(request.not_empty("it is the previous store of a zone"))
            }
            None => Ok(()),
        }
    }
}

async fn marker(request: &Relocation, store: &dyn ZoneStore) -> Result<Option<Marker>, ReplaceError> {
    store
        .once()
        .run(read_marker)
        .await
        .map_err(|error| request.unusable(error))
}

async fn must_have_all_segments(zone: u32, remaining: &Remaining<'_>) -> Result<(), ReplaceError> {
    let missing = remaining.missing_segments().await;
    let missing = missing.map_err(|error| ReplaceError::Unchecked(error.to_string()))?;
    match missing.first() {
        Some(example) => Err(ReplaceError::OnlyCopy {
            zone,
            objects: missing.len(),
            example: example.to_string(),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
