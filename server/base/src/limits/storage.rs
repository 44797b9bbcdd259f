//! The limit on stored bytes.

use std::sync::Arc;

use bytesize::ByteSize;
use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{Holder, StreamRecord, View};

use super::named::{Name, Named, ReadOff};
use super::rules::Kind;
use super::{LimitKey, Shared, unread, used_up};
use crate::error::ServiceError;

/// What a basin or stream could still store at one moment.
pub struct StorageRoom {
    limits: Arc<Shared>,
    kind: Kind,
    most: ByteSize,
    pub bytes: u64,
}

impl StorageRoom {
    /// Counts a refusal, and returns its error.
    pub fn refuse(&self, remedy: &str) -> ServiceError {
        self.limits.refused(LimitKey::Storage);
        let (kind, most) = (self.kind.as_str(), self.most);
        used_up(format!(
            "storage limit reached: the {kind} is limited to {most}; {remedy}"
        ))
    }

    pub fn refuse_append(&self) -> ServiceError {
        self.refuse("delete streams, or send a trim in a batch of its own")
    }
}

/// Storage that is set aside for a copy in progress, so that concurrent copies on this node do not count on the same room.
/// Dropping it gives the bytes back.
#[derive(Default)]
pub struct StorageClaim {
    parts: Vec<Part>,
    bytes: u64,
}

/// A claim on one basin or stream.
struct Part {
    named: Arc<Named>,
    /// When the claim began.
    room: StorageRoom,
    /// The stored claims that `room` reflects.
    reflected: u64,
}

impl StorageClaim {
    /// An empty claim on these names, as of the last flush.
    pub(super) fn new<'a>(
        limits: &Arc<Shared>,
        names: impl Iterator<Item = &'a Arc<Named>>,
    ) -> Result<Self, ServiceError> {
        let mut parts = Vec::new();
        for named in names {
            let reflected = named.claims.lock().stored;
            *named.stored.lock() = None;
            parts.extend(limits.storage_room(named)?.map(|room| Part {
                named: named.clone(),
                room,
                reflected,
            }));
        }
        Ok(Self { parts, bytes: 0 })
    }

    /// Grows to at least `bytes`, or refuses and stays as it is.
    pub fn grow(&mut self, bytes: u64) -> Result<(), ServiceError> {
        let Some(first) = self.parts.first().filter(|_| bytes > self.bytes) else {
            return Ok(());
        };
        let (_charging, more) = (first.room.limits.charging.lock(), bytes - self.bytes);
        for part in &self.parts {
            let claims = part.named.claims.lock();
            if claims.open + (claims.stored - part.reflected) + more > part.room.bytes {
                return Err(part.room.refuse(
                    "the fork's copy does not fit; delete or trim streams, or wait for other forks",
                ));
            }
        }
        for part in &self.parts {
            part.named.claims.lock().open += more;
        }
        self.bytes = bytes;
        Ok(())
    }

    /// The copy is flushed, so claims that begin from now on find it in the metadata.
    pub fn stored(self) {
        for part in &self.parts {
            part.named.claims.lock().stored += self.bytes;
        }
    }
}

impl Drop for StorageClaim {
    fn drop(&mut self) {
        for part in &self.parts {
            part.named.claims.lock().open -= self.bytes;
        }
    }
}

impl Shared {
    /// `None` if `named` has no storage limit.
    pub(super) fn storage_room(self: &Arc<Self>, named: &Named) -> Result<Option<StorageRoom>, ServiceError> {
        let Some(most) = named.meter.limit().storage else {
            return Ok(None);
        };
        let known = *named.stored.lock();
        let stored = match known.filter(|stored| stored.is_believed(most.0)) {
            Some(stored) => stored,
            None => {
                let stored = self.stored(&named.name).map_err(|error| unread(&error))?;
                *named.stored.lock().insert(ReadOff::now(stored))
            }
        };
        Ok(Some(StorageRoom {
            limits: self.clone(),
            kind: named.name.kind(),
            most,
            bytes: most.0.saturating_sub(stored.value),
        }))
    }

    /// Refuses a batch for this stream if `named` has stored all that it may, unless the batch makes room.
    pub(super) fn check_storage(
        self: &Arc<Self>,
        named: &Named,
        (basin, stream): (&BasinName, &StreamName),
        batch: &AppendBatch,
    ) -> Result<(), ServiceError> {
        let Some(room) = self.storage_room(named)? else {
            return Ok(());
        };
        // A stream takes one `close`, and its readers wait without it.
        if room.bytes > 0 || (batch.closes() && batch.len() == 1) {
            return Ok(());
        }
        let to = lone_trim(batch).ok_or_else(|| room.refuse_append())?;
        let stream = self.stream(basin, stream).map_err(|error| unread(&error))?;
        if to > stream.map_or(0, |stream| stream.trim) {
            return Ok(());
        }
        Err(room.refuse("the stream is already trimmed to this point; trim further or delete streams"))
    }

    fn stream(&self, basin: &BasinName, name: &StreamName) -> Result<Option<StreamRecord>, StoreError> {
        let state = self.meta.state();
        match state.basin(basin)? {
            Some(basin) => state.stream(basin.id, name),
            None => Ok(None),
        }
    }

    fn stored(&self, name: &Name) -> Result<u64, StoreError> {
        if let Some(bytes) = self.meta.state().at_once(|view| indexed(view, name))? {
            return Ok(bytes);
        }
        let holder = match name {
            Name::Token(_) | Name::RootTree => None,
            Name::Basin(name) => Some(Holder::Basin(name.clone())),
            Name::Stream(basin, name) => self.stream(basin, name)?.map(|it| Holder::Stream(it.id)),
        };
        let readings = holder
            .map(|holder| self.meta.state().stored(&holder))
            .transpose()?;
        let latest = readings.and_then(|readings| readings.latest());
        Ok(latest.map_or(0, |reading| reading.bytes))
    }
}

/// What is stored as of the last flush, which is ahead of the usage readings. `None` unless the index is complete.
fn indexed(view: View<'_>, name: &Name) -> Result<Option<u64>, StoreError> {
    if !view.is_indexed()? {
        return Ok(None);
    }
    let (basin, stream) = match name {
        Name::Token(_) | Name::RootTree => return Ok(Some(0)),
        Name::Basin(basin) => (basin, None),
        Name::Stream(basin, stream) => (basin, Some(stream)),
    };
    let Some(basin) = view.basin(basin)? else {
        return Ok(Some(0));
    };
    let bytes = match stream {
        None => view.indexed_basin_bytes(basin.id)?,
        Some(stream) => match view.stream(basin.id, stream)? {
            // A deleted stream does not count against its successor.
            Some(stream) if stream.deletion.is_none() => view.indexed_bytes(stream.id)?.unwrap_or(0),
            _ => 0,
        },
    };
    Ok(Some(bytes))
}

/// The trim point of a batch that is one trim, with at most one fence. Commands are stored like other records, so any
/// other batch of them is a way around the limit.
pub(super) fn lone_trim(batch: &AppendBatch) -> Option<u64> {
    match batch.commands() {
        _ if !batch.has_only_commands() => None,
        [(_, Command::Trim(to))]
        | [(_, Command::Fence(_)), (_, Command::Trim(to))]
        | [(_, Command::Trim(to)), (_, Command::Fence(_))] => Some(*to),
        _ => None,
    }
}
