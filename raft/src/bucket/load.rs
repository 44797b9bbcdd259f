//! Rebuilds the metadata from the newest state and the log after it.
//!
//! The owner may meanwhile write a later state and delete what is being read. So what was read counts, and an object
//! that is missing or does not fit is damage, only if the store still has no later state afterwards.

use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt, stream};
use millrace_metadata::error::StoreError;
use millrace_metadata::version::Version;
use millrace_wal::ZoneStore;

use super::format::{self, Body};
use super::objects::Objects;
use crate::error::MetaError;
use crate::knowledge::Knowledge;
use crate::store::blocking::Blocking;
use crate::store::cache;
use crate::store::machine::Machine;
use crate::types::Entry;

const PARTS_AT_ONCE: usize = 16;
const OBJECTS_AT_ONCE: usize = 64;
/// Entries are applied as late as possible, to overlap with the wait for the lease, but no more than this is held back.
const UNAPPLIED_BYTES_MAX: usize = 32 << 20;

/// How this process keeps its copy of the metadata.
#[derive(Clone)]
pub struct Local {
    /// `None` keeps it in memory.
    pub cache: Option<PathBuf>,
    pub blocking: Blocking,
    pub knows: Version,
    pub knowledge: Option<Arc<dyn Knowledge>>,
}

impl Local {
    /// An empty copy. The previous one must have been dropped.
    pub async fn empty(&self) -> Result<Arc<Machine>, MetaError> {
        let path = self.cache.clone();
        let state = self
            .blocking
            .run(move || Ok(cache::open(path.as_deref())))
            .await??;
        Machine::without_directory(state, self.knows, self.knowledge.clone()).map_err(MetaError::from)
    }
}

/// What a process knows about the log up to one slot.
#[derive(Debug, Clone, Default)]
pub(super) struct History {
    /// The last slot; 0 for an empty log.
    pub slot: u64,
    /// The slot of the newest state; 0 without one.
    pub state: u64,
    /// Size of the parts of that state.
    pub state_size: u64,
    /// Size of the log objects after that state.
    pub bytes: u64,
    /// Up to and including this slot, the log has been cleaned.
    pub cleaned: u64,
    /// The later slots that hold a takeover, in order.
    pub takeovers: Vec<u64>,
}

/// A copy of the metadata while it is being loaded.
pub(super) struct Replica {
    pub machine: Arc<Machine>,
    pub history: History,
    /// The process that may write the next slot; `None` in an empty log and after "stopped".
    pub owner: Option<u128>,
    /// Index of the last entry that was read.
    index: u64,
    unapplied: Vec<Entry>,
    unapplied_bytes: usize,
    blocking: Blocking,
}

impl Replica {
    /// Loads the state at slot `state`, or none if that is 0, and reads the log after it.
    pub async fn load(objects: &Objects, local: &Local, state: u64) -> Result<Self, MetaError> {
        let mut replica = Self {
            machine: local.empty().await?,
            history: History::default(),
            owner: None,
            index: 0,
            unapplied: Vec::new(),
            unapplied_bytes: 0,
            blocking: local.blocking,
        };
        if state > 0 {
            replica.load_state(objects, state).await?;
        }
        replica.read_log(objects).await?;
        Ok(replica)
    }

    async fn load_state(&mut self, objects: &Objects, slot: u64) -> Result<(), MetaError> {
        let knows = self.machine.knows();
        let bytes = objects.read(format::state_key(slot)).await?;
        let manifest = format::decode_manifest(slot, &bytes, knows)?;
        let mut parts = stream::iter(0..manifest.parts.len())
            .map(|number| objects.read(format::part_key(slot, number)))
            .buffered(PARTS_AT_ONCE)
            .enumerate();
        let mut state_size = 0;
        while let Some((number, bytes)) = parts.next().await {
            let (bytes, checksum, state) = (bytes?, manifest.parts[number], self.machine.state());
            state_size += bytes.len() as u64;
            let key = format::part_key(slot, number);
            let insert = move || state.commit(format::decode_part(&key, &bytes, checksum, knows)?);
            self.blocking.run(insert).await?;
        }
        self.index = self.machine.loaded()?;
        self.owner = Some(manifest.writer);
        self.history = History {
            slot,
            state: slot,
            state_size,
            bytes: 0,
            cleaned: manifest.cleaned,
            takeovers: manifest.takeovers,
        };
        Ok(())
    }

    /// Reads up to the last slot that a listing shows. An empty slot before that one is an error, never the end.
    pub async fn read_log(&mut self, objects: &Objects) -> Result<(), MetaError> {
        let known = self.history.slot;
        let listed = objects.list(format::LOG, Some(format::log_key(known))).await?;
        let last = listed.last().map_or(known, |(slot, _)| *slot);
        let mut log = stream::iter(known + 1..=last)
            .map(|slot| objects.read(format::log_key(slot)))
            .buffered(OBJECTS_AT_ONCE);
        while let Some(bytes) = log.next().await {
            self.push(&bytes?)?;
            if self.unapplied_bytes > UNAPPLIED_BYTES_MAX {
                self.apply().await?;
            }
        }
        Ok(())
    }

    /// Adds the object of the next slot.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let slot = self.history.slot + 1;
        let misfit = |why: &str| format::damaged(&format::log_key(slot), why);
        let (writer, body) = format::decode_log(slot, bytes, self.machine.knows())?;
        match body {
            Body::Takeover => {
                self.owner = Some(writer);
                self.history.takeovers.push(slot);
            }
            _ if self.owner != Some(writer) => {
                return Err(misfit("was written by a process that did not own the log"));
            }
            Body::Stopped => self.owner = None,
            Body::Entries(entries) => {
                for entry in entries {
                    self.index += 1;
                    if entry.log_id.index != self.index {
                        let (found, expected) = (entry.log_id.index, self.index);
                        return Err(misfit(&format!("has entry {found} instead of entry {expected}")));
                    }
                    self.unapplied.push(entry);
                }
                self.unapplied_bytes += bytes.len();
            }
        }
        self.history.slot = slot;
        self.history.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Applies all entries that were read.
    pub async fn apply(&mut self) -> Result<(), StoreError> {
        let (machine, entries) = (self.machine.clone(), std::mem::take(&mut self.unapplied));
        self.unapplied_bytes = 0;
        self.blocking
            .run(move || machine.apply_all(&entries).map(drop))
            .await
    }
}

/// Returns the error of an attempt that began at `state`, unless a later state explains it.
pub(super) async fn unless_outdated(
    objects: &Objects,
    state: u64,
    error: MetaError,
) -> Result<(), MetaError> {
    let is_damage = matches!(error, MetaError::Store(StoreError::Corrupt { .. }));
    if is_damage && objects.newest_state().await? != state {
        Ok(())
    } else {
        Err(error)
    }
}

/// The metadata as they are now, without writing to the store.
pub async fn read_only(store: Arc<dyn ZoneStore>, local: &Local) -> Result<Arc<Machine>, MetaError> {
    let objects = Objects::starting(store);
    loop {
        let state = objects.newest_state().await?;
        let mut replica = match Replica::load(&objects, local, state).await {
            Ok(replica) => replica,
            Err(error) => {
                unless_outdated(&objects, state, error).await?;
                continue;
            }
        };
        if replica.history.slot == 0 {
            let why = "the store holds no metadata log; check the store's URL";
            return Err(MetaError::Unusable(why.into()));
        }
        if objects.newest_state().await? == state {
            replica.apply().await?;
            return Ok(replica.machine);
        }
    }
}
