//! Accepts an empty store in place of a replica store that was lost.
//!
//! From the registration on, everything written to the former store counts as gone. Every Express channel ends its
//! epoch, begins one under the new generation, and flushes what is older. Until that is done, the loss of another
//! replica store may lose records.
//!
//! This is never automatic, because only an operator can tell a lost store from a wrong mount.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, ZoneGen};
use millrace_metadata::command::{Command, RegisterZone, RelocateZone};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{EpochState, View};
use millrace_raft::error::MetaError;
use millrace_server_base::config::zone_numbers;
use millrace_server_channel::claims::Claims;
use millrace_server_channel::wals::Wals;
use millrace_wal::{ReadRange, ZoneStore, read_marker};

use super::express::{ExpressZones, ZoneState};
use super::look::colliding;

/// Notes of replaced replica stores, which erasure cannot reach, by their generations. Each has that store's URL, or nothing
/// if its successor is in the same place. They stay until an operator confirms that those stores are wiped.
pub const REPLACED_PREFIX: &str = "replaced/";

pub fn replaced_key(replaced: ZoneGen) -> String {
    format!("{REPLACED_PREFIX}{replaced}")
}

/// Writes a note, also to the `others`, since the new store may be replaced in turn, and gives the new store their notes.
/// It comes before the registration.
pub(super) async fn note_replaced(
    store: &dyn ZoneStore,
    others: &[Arc<dyn ZoneStore>],
    replaced: ZoneGen,
    previous: String,
) -> Result<(), millrace_wal::StoreError> {
    let (key, note) = (replaced_key(replaced), Bytes::from(previous).into());
    store.retrying().create(&key, &note).await?;
    for other in others {
        for key in other.retrying().list_all(REPLACED_PREFIX, None).await? {
            if let Some(note) = other.retrying().get(&key, ReadRange::Full).await? {
                store.retrying().create(&key, &note.into()).await?;
            }
        }
        other.retrying().create(&key, &note).await?;
    }
    Ok(())
}

/// Why a store is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    #[error("Express zone {0} does not exist: zones are numbered 1 to 3, in the order of --express")]
    NoZone(u32),
    #[error("zone {0} still has its registered store: there is nothing to replace")]
    InUse(u32),
    #[error(
        "zone {0} has never been used, so there is nothing to replace: it is registered automatically once \
         its store is reachable"
    )]
    NotRegistered(u32),
    #[error("the store of zone {zone} is not empty: {why}. Configure an empty store on every node")]
    NotBlank { zone: u32, why: String },
    #[error("the store of zone {zone} cannot be used: {why}")]
    Unusable { zone: u32, why: String },
    #[error(
        "zone {zone} is at {location}, which the metadata records and which overrides the express setting, \
         and {why}. To use another store, run `millrace cluster zones replace {zone} URL`"
    )]
    Recorded {
        zone: u32,
        location: String,
        why: String,
    },
    #[error("cannot use {location}: {why}")]
    Location { location: String, why: String },
    #[error(
        "zone {other} is {state}, so zone {zone} may hold the only copy of some records; bring zone {other} \
         back first"
    )]
    OtherDown { zone: u32, other: u32, state: String },
    #[error(
        "another zone is still being replaced, so zone {zone} may hold the only copy of unflushed records; \
         retry when that replacement has finished"
    )]
    OtherUnsettled { zone: u32 },
    #[error(
        "the other two zones lack {objects} of the segment objects in use, such as {example}. If zone {zone} \
         still has them, bring it back and retry when they have been copied. If it is lost, so are their \
         records: pass --accept-loss, then list the damage with `millrace storage verify`"
    )]
    OnlyCopy {
        zone: u32,
        objects: usize,
        example: String,
    },
    #[error("failed to check that the other two zones hold every record: {0}")]
    Unchecked(String),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
}

impl From<StoreError> for ReplaceError {
    fn from(error: StoreError) -> Self {
        Self::Meta(error.into())
    }
}

impl ExpressZones {
    /// Puts this node's store for the zone in the place of the one that was written to, if it is empty. When this
    /// returns `Ok`, its generation is registered. Called again, it goes on where it was interrupted.
    pub async fn replace(&self, number: u32) -> Result<ZoneGen, ReplaceError> {
        let unusable = |why: &dyn std::fmt::Display| ReplaceError::Unusable {
            zone: number,
            why: why.to_string(),
        };
        self.shared.meta.linearize().await?;
        let looking = self.looking_at(number)?.ok_or(ReplaceError::NoZone(number))?;
        let (registered, state) = looking.look().await;
        let registered = registered.ok_or(ReplaceError::NotRegistered(number))?;
        match &state {
            ZoneState::Ok => return Err(ReplaceError::InUse(number)),
            ZoneState::Dark(why) => {
                return Err(match &looking.recorded {
                    Some(location) => ReplaceError::Recorded {
                        zone: number,
                        location: location.clone(),
                        why: format!("it is unreachable: {why}"),
                    },
                    None => unusable(why),
                });
            }
            ZoneState::Unknown | ZoneState::Blank | ZoneState::Foreign(_) => {}
        }
        let cell = super::standard::cell_id(&self.shared.meta, &self.shared.env)
            .await
            .map_err(|error| unusable(&error))?;
        let store = looking
            .source
            .open(None)
            .await
            .map_err(|error| unusable(&error))?;
        let found = read_marker(&*store).await.map_err(|error| unusable(&error))?;
        let not_blank = |why: &str| ReplaceError::NotBlank {
            zone: number,
            why: why.into(),
        };
        let in_the_way = colliding(&*store, &self.shared.meta).await;
        if let Some(key) = in_the_way.map_err(|error| unusable(&error))? {
            return Err(not_blank(&format!("it contains {key}")));
        }
        let zone_gen = match found {
            Some(found) if found.cell != cell => return Err(not_blank("it belongs to another cell")),
            Some(found) if self.is_registered(found.zone_gen).map_err(MetaError::from)? => {
                return Err(not_blank("it is the store of another zone"));
            }
            // An earlier attempt ended after it had written the marker.
            Some(found) => found.zone_gen,
            None => {
                let standing = looking.mark(&*store, cell).await;
                standing.map_err(|error| unusable(&error))?.zone_gen
            }
        };
        note_replaced(&*store, &[], registered, String::new())
            .await
            .map_err(|error| unusable(&error))?;
        let command = match &looking.recorded {
            // The new store is where the previous one was.
            Some(location) => Command::from(RelocateZone {
                zone: number,
                gen_id: zone_gen,
                location: location.clone(),
                replaces: registered,
                others: Vec::new(),
            }),
            None => Command::from(RegisterZone {
                zone: number,
                gen_id: zone_gen,
                replaces: Some(registered),
            }),
        };
        self.shared.meta.propose(command).await?;
        tracing::warn!(zone = number, %registered, %zone_gen, "an operator replaced the store of a zone");
        Ok(zone_gen)
    }

    fn is_registered(&self, zone_gen: ZoneGen) -> Result<bool, StoreError> {
        let zones = self.shared.meta.state().zones()?;
        Ok(zones.iter().any(|zone| zone.gen_id == zone_gen))
    }
}

/// Express channels that may still need something from a replica store that was replaced.
pub fn unsettled(view: &View<'_>) -> Result<Vec<ChannelId>, StoreError> {
    let zones = view.zones()?;
    let wanted: Vec<ZoneGen> = zone_numbers(StorageClass::Express)
        .filter_map(|number| zones.iter().find(|zone| zone.zone == number))
        .map(|zone| zone.gen_id)
        .collect();
    written_without(view, &wanted)
}

/// Express channels that still need an epoch which was not written to every one of these stores.
pub(super) fn written_without(view: &View<'_>, wanted: &[ZoneGen]) -> Result<Vec<ChannelId>, StoreError> {
    let has_all = |state: &EpochState| wanted.iter().all(|zone_gen| state.gens.contains(zone_gen));
    let channels = view.channels()?.into_iter();
    let unsettled = channels.filter(|channel| {
        // An epoch that ends where a recovery begins has nothing that anybody needs.
        let mut needed = channel
            .expected_chunks()
            .filter(|(_, state, slots)| state.seal.is_none() || !slots.is_empty());
        channel.class == StorageClass::Express && needed.any(|(_, state, _)| !has_all(state))
    });
    Ok(unsettled.map(|channel| channel.channel).collect())
}

/// Makes a new claim after each replacement, if claims are in the replica stores: the previous store may have had one of
/// only two copies. Runs as long as the node.
pub async fn claim_after_replacements(claims: Claims, wals: Wals) {
    if wals.has_standard() {
        return;
    }
    let mut changed = wals.changed();
    let mut is_registered = wals.of_class(StorageClass::Express).is_some();
    while changed.changed().await.is_ok() {
        if is_registered && let Err(error) = claims.renew(Duration::ZERO).await {
            tracing::warn!(%error, "failed to renew this node's claim after a zone was replaced");
        }
        is_registered = true;
    }
}
