//! Writes states, and deletes the objects that they replace.
//!
//! A state describes a prefix of the log, which never changes. So all of this is also safe in a process that has been
//! superseded without knowing it.

use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_metadata::error::StoreError;
use millrace_metadata::state::keys::{Family, key_after};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::ReadTable;
use millrace_wal::Proof;

use super::format::{self, Manifest, Section};
use super::owner::Owner;
use crate::error::MetaError;

/// Also bounds the memory that writing a state takes.
const UPLOADS_AT_ONCE: usize = 4;
const DELETES_AT_ONCE: usize = 32;
/// Rows that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 128 };

impl Owner {
    /// Writes a state whenever one is due. Returns only with an error.
    pub async fn keep_states(&self) -> MetaError {
        loop {
            while !self.is_state_due() {
                self.applied.notified().await;
            }
            let cleaned = match self.write_state().await {
                Ok(manifest) => self.clean(&manifest).await,
                Err(error) => Err(error),
            };
            if let Err(error) = cleaned {
                return error;
            }
        }
    }

    fn is_state_due(&self) -> bool {
        let history = self.history.lock();
        let objects = history.slot - history.state;
        // Otherwise a busy node would upload a large state without a break.
        let scale = (history.state_size / 2 / self.thresholds.state_bytes.max(1)).max(1);
        objects > 0
            && (objects / scale >= self.thresholds.state_objects
                || history.bytes / scale >= self.thresholds.state_bytes)
    }

    async fn write_state(&self) -> Result<Manifest, MetaError> {
        let state = self.machine().state();
        let (moment, mut manifest) = {
            let mut history = self.history.lock();
            history.state = history.slot;
            history.bytes = 0;
            let manifest = Manifest {
                slot: history.slot,
                writer: self.writer,
                parts: Vec::new(),
                cleaned: history.cleaned,
                takeovers: history.takeovers.clone(),
            };
            (state.moment(), manifest)
        };
        let version = moment.version()?;
        let (mut cursor, mut size) = (Cursor::default(), 0);
        let mut uploads = FuturesUnordered::new();
        loop {
            let sections = cursor.next_part(&moment, self.thresholds.part_bytes)?;
            if sections.is_empty() {
                break;
            }
            let part = format::encode_part(self.writer, version, sections);
            let key = format::part_key(manifest.slot, manifest.parts.len());
            manifest.parts.push(format::checksum_of(&part));
            size += part.len() as u64;
            uploads.push(self.objects.upload(key, part));
            if uploads.len() >= UPLOADS_AT_ONCE {
                uploads.try_next().await?;
            }
        }
        drop(moment);
        self.history.lock().state_size = size;
        while uploads.try_next().await?.is_some() {}
        let bytes = format::encode_manifest(&manifest, version);
        self.objects
            .upload(format::state_key(manifest.slot), bytes)
            .await?;
        let (slot, parts) = (manifest.slot, manifest.parts.len());
        tracing::debug!(slot, parts, "wrote a metadata state to the store");
        Ok(manifest)
    }

    /// Deletes what is older than a complete state. The log object of the state's own slot stays, so that the loss of the
    /// manifest shows as a gap in the log.
    async fn clean(&self, state: &Manifest) -> Result<(), MetaError> {
        let after = Some(format::log_key(state.cleaned));
        let mut log = self.objects.list(format::LOG, after).await?;
        if !planted(Bug::BucketTakeoverDeleted) {
            log.retain(|(slot, _)| !state.takeovers.contains(slot));
        }
        self.delete_before(state.slot, log).await?;
        for prefix in [format::STATES, format::PARTS] {
            let listed = self.objects.list(prefix, None).await?;
            self.delete_before(state.slot, listed).await?;
        }
        let mut history = self.history.lock();
        history.cleaned = state.slot - 1;
        history.takeovers.retain(|slot| *slot >= state.slot);
        Ok(())
    }

    async fn delete_before(&self, end: u64, mut listed: Vec<(u64, String)>) -> Result<(), MetaError> {
        listed.retain(|(slot, _)| *slot < end);
        let mut deletes = stream::iter(listed)
            .map(|(_, key)| self.objects.delete(key, Proof::Superseded))
            .buffer_unordered(DELETES_AT_ONCE);
        while deletes.try_next().await?.is_some() {}
        Ok(())
    }
}

/// The next row of a state that is being cut into parts.
#[derive(Default)]
pub struct Cursor {
    /// Index into [`Family::ALL`].
    family: usize,
    from: Vec<u8>,
}

impl Cursor {
    /// The next rows, up to the one that brings them to `bytes_max`. Empty at the end.
    pub fn next_part(&mut self, state: &dyn Read, bytes_max: usize) -> Result<Vec<Section>, StoreError> {
        let mut sections: Vec<Section> = Vec::new();
        let mut bytes = 0;
        while let Some(family) = Family::ALL.get(self.family).copied() {
            let page = state.scan(family, &self.from, None, PAGE)?;
            let is_last = page.len() < PAGE;
            for (key, value) in page {
                bytes += key.len() + value.len();
                self.from = key_after(&key);
                match sections.last_mut() {
                    Some((last, rows)) if *last == family => rows.push((key, value)),
                    _ => sections.push((family, vec![(key, value)])),
                }
                if bytes >= bytes_max {
                    return Ok(sections);
                }
            }
            if is_last {
                self.family += 1;
                self.from.clear();
            }
        }
        Ok(sections)
    }
}
