//! Compares a replica store's marker with what the metadata know.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::ZoneGen;
use millrace_metadata::command::RegisterZone;
use millrace_metadata::query::ZoneRecord;
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::config::ExpressZone;
use millrace_server_base::env::Env;
use millrace_wal::zone::PreflightError;
use millrace_wal::{ChunkId, Marker, StoreError, ZoneStore, create_marker, preflight, read_marker};
use tokio::time::timeout;

use super::source::Source;

/// A store that takes longer to show its marker counts as one that does not answer.
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);

/// The directory of all chunks.
const WAL_PREFIX: &str = "wal/";

/// The state of a replica store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ZoneState {
    /// Nobody has looked yet.
    Unknown,
    /// It is the store that the metadata know.
    Ok,
    /// It does not answer. What was known of it still holds.
    Dark(String),
    /// It has no marker: it was emptied, or is another store.
    Blank,
    /// It is another store, for this reason.
    Foreign(String),
}

impl ZoneState {
    /// Every [`name`](Self::name).
    pub const NAMES: [&'static str; 5] = ["unknown", "ok", "dark", "blank", "foreign"];

    /// For people and programs. A name never gets a second meaning.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Ok => "ok",
            Self::Dark(_) => "dark",
            Self::Blank => "blank",
            Self::Foreign(_) => "foreign",
        }
    }

    /// The reason, if there is one.
    pub fn why(&self) -> &str {
        match self {
            Self::Dark(why) | Self::Foreign(why) => why,
            Self::Unknown | Self::Ok | Self::Blank => "",
        }
    }
}

/// Looks at one replica store. Generation and place are from one moment of the metadata.
pub(crate) struct Looking<'a> {
    pub number: u32,
    pub registered: Option<ZoneGen>,
    /// The location in the metadata.
    pub recorded: Option<String>,
    pub place: ExpressZone,
    pub source: Arc<dyn Source>,
    pub meta: &'a Meta,
    pub env: &'a Env,
}

impl Looking<'_> {
    /// Looks at the marker. A store that the metadata do not know yet is registered, with a new marker if it has none.
    /// Returns the generation that the answer is about, if there is one: the metadata may have another by now.
    pub async fn look(&self) -> (Option<ZoneGen>, ZoneState) {
        self.look_now()
            .await
            .unwrap_or_else(|why| (self.registered, ZoneState::Dark(why)))
    }

    async fn look_now(&self) -> Result<(Option<ZoneGen>, ZoneState), String> {
        let said = |error: &dyn std::fmt::Display| error.to_string();
        let registered = self.registered;
        let read = async {
            let store = self.source.open(registered).await.map_err(|error| said(&error))?;
            let found = read_marker(&*store).await.map_err(|error| said(&error))?;
            let cell = super::standard::cell_id(self.meta, self.env).await;
            Ok::<_, String>((store, found, cell.map_err(|error| said(&error))?))
        };
        // The check of a new store may take much longer.
        let (store, found, cell) = timeout(LOOK_TIMEOUT, read)
            .await
            .map_err(|_| format!("timed out after {LOOK_TIMEOUT:?}"))??;
        let state = match (registered, found) {
            (_, Some(found)) if found.cell != cell => {
                ZoneState::Foreign(format!("it belongs to another cell, {:032x}", found.cell))
            }
            (Some(known), Some(found)) if found.zone_gen == known => ZoneState::Ok,
            (Some(_), Some(found)) => ZoneState::Foreign(self.other(found.zone_gen)),
            (Some(_), None) => ZoneState::Blank,
            (None, found) => return self.register(&*store, cell, found).await,
        };
        Ok((registered, state))
    }

    /// Says whose marker it may be.
    fn other(&self, found: ZoneGen) -> String {
        let zones = self.meta.state().zones().unwrap_or_default();
        match zones.iter().find(|zone| zone.gen_id == found) {
            Some(ZoneRecord { zone, .. }) => format!(
                "it is the store of zone {zone}: --express must list each store once, in the same order on every node"
            ),
            None => format!("its marker has a different generation, {found}"),
        }
    }

    /// Registers a store that is used for the first time.
    async fn register(
        &self,
        store: &dyn ZoneStore,
        cell: u128,
        found: Option<Marker>,
    ) -> Result<(Option<ZoneGen>, ZoneState), String> {
        let gen_id = match found {
            Some(found) => found.zone_gen,
            None => match self.mark(store, cell).await {
                Ok(standing) if standing.cell == cell => standing.zone_gen,
                Ok(standing) => {
                    let why = format!("it belongs to another cell, {:032x}", standing.cell);
                    return Ok((None, ZoneState::Foreign(why)));
                }
                Err(PreflightError::Store(error)) => return Err(error.to_string()),
                Err(unfit) => return Ok((None, ZoneState::Foreign(unfit.to_string()))),
            },
        };
        let command = RegisterZone {
            zone: self.number,
            gen_id,
            replaces: None,
        };
        match self.meta.propose(command).await {
            Ok(()) => {
                tracing::info!(zone = self.number, store = self.source.name(), %gen_id, "registered a zone");
                Ok((Some(gen_id), ZoneState::Ok))
            }
            Err(MetaError::Refused(Refused::ZoneRegistered { registered, .. })) => {
                Ok((Some(registered), ZoneState::Foreign(self.other(gen_id))))
            }
            Err(MetaError::Refused(refused)) => Ok((None, ZoneState::Foreign(refused.to_string()))),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Gives a blank store a marker, if it keeps the promises that a zone needs. Returns the marker that is there then.
    pub async fn mark(&self, store: &dyn ZoneStore, cell: u128) -> Result<Marker, PreflightError> {
        preflight(store.retrying(), self.env.random_u128()).await?;
        let marker = Marker {
            cell,
            zone_gen: ZoneGen(self.env.random_u128()),
        };
        Ok(store
            .retrying()
            .run(|store| create_marker(store, &marker))
            .await?)
    }
}

/// A chunk in the store that a later epoch might meet, because the metadata do not know its channel or have not come to
/// its epoch. Chunks of epochs that have begun do no harm: later epochs have other keys.
pub(super) async fn colliding(store: &dyn ZoneStore, meta: &Meta) -> Result<Option<String>, StoreError> {
    let channels = meta.state().channels();
    let channels = channels.map_err(|error| StoreError::Retry(format!("metadata: {error}")))?;
    let begun = |id: ChunkId| {
        let channel = channels.iter().find(|channel| channel.channel == id.channel);
        channel.is_some_and(|channel| id.epoch <= channel.epoch)
    };
    store
        .once()
        .find(WAL_PREFIX, |key| !ChunkId::parse(key).is_some_and(begun))
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[tokio::test]
    async fn a_chunk_of_a_future_epoch_is_found_on_the_last_page() {
        let fixture = Fixture::new().await;
        for slot in 0..4 {
            fixture.chunk(1, slot).await;
        }
        assert_eq!(colliding(&*fixture.store, &fixture.cell.meta).await, Ok(None));
        let future = fixture.chunk(2, 0).await;
        assert_eq!(
            colliding(&*fixture.store, &fixture.cell.meta).await,
            Ok(Some(future))
        );
    }
}
