//! Finds unflushed chunks that a standalone node's standard store has lost.
//!
//! A recovery takes the first empty slot for the end of an epoch, so a store that lost chunks would be served as if they
//! had never been acknowledged. A slot is known to have had a chunk if
//!
//! - it is below the recorded end of its epoch, or was adopted;
//! - it is the epoch's claim, and a stream was opened in the epoch: a channel opens streams only after its claim is
//!   durable. This does not hold in a cluster, where a former owner or a move can open one;
//! - a chunk a whole write window further on exists.
//!
//! Nothing here shows that the last chunks before a crash are gone. The local log finds that out by itself.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use millrace_api::config::StorageClass;
use millrace_api::id::ChunkSeq;
use millrace_metadata::query::{ChannelRecord, ChannelStreamlet};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_wal::probe::{self, CopyState, Damage, check_chunk};
use millrace_wal::zone::PreflightError;
use millrace_wal::{ChunkId, DecodedChunk, ReadRange, StoreError, ZoneStore};

/// Chunks that are read at a time.
const READS: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum LossError {
    #[error(
        "store {store} may have lost acknowledged records: chunk {} {why}. Restore it, or run `millrace \
         storage repair --data-dir DIR` to see what starting without it would lose. If inflight-chunks was higher before a \
         crash, first start once with that value",
        chunk.key()
    )]
    Lost {
        store: String,
        chunk: ChunkId,
        why: String,
    },
    #[error("store {store}: {cause}")]
    Store { store: String, cause: PreflightError },
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
}

/// A slot that a recovery may read.
#[derive(Debug, Clone, Copy)]
pub struct Slot {
    pub id: ChunkId,
    pub listed: bool,
    /// It is known to have had a chunk. Otherwise its epoch may end here.
    pub proven: bool,
}

/// The content of a slot. `Intact(None)` is a seal.
pub type Content = CopyState<Option<DecodedChunk>>;

/// Why there is no chunk, to follow the chunk's name.
pub fn fault(content: &Content) -> Option<String> {
    match content {
        Content::Intact(Some(_)) => None,
        Content::Intact(None) => Some("is missing, and a seal is in its place".into()),
        Content::Absent => Some("is missing".into()),
        Content::Damaged(why) => Some(format!("is damaged ({why})")),
    }
}

/// The standard store of a standalone node, to which this process does not write yet.
pub struct Survey<'a> {
    pub store: &'a dyn ZoneStore,
    /// Without secrets.
    pub name: &'a str,
    pub meta: &'a Meta,
    /// A writer is never so many slots ahead of the first one that is not durable.
    pub window: u64,
}

impl Survey<'_> {
    /// Fails at the first loss. With `read_all` every chunk is read and checked, and otherwise only listed.
    pub async fn check(&self, read_all: bool) -> Result<(), LossError> {
        for (channel, open) in self.channels().await? {
            for slots in self.slots(&channel, &open).await? {
                let slots = slots.into_iter().take_while(|slot| slot.listed || slot.proven);
                let slots: Vec<_> = slots.filter(|slot| read_all || !slot.listed).collect();
                let mut contents = stream::iter(slots)
                    .map(|slot| async move { (slot, self.read(slot.id).await) })
                    .buffered(READS);
                while let Some((slot, content)) = contents.next().await {
                    let content = content?;
                    if matches!(content, Content::Intact(None)) && !slot.proven {
                        break;
                    }
                    if let Some(why) = fault(&content) {
                        let (store, chunk) = (self.name.to_owned(), slot.id);
                        return Err(LossError::Lost { store, chunk, why });
                    }
                }
            }
        }
        Ok(())
    }

    /// The channels that write to the store, with their open streams.
    pub async fn channels(&self) -> Result<Vec<(ChannelRecord, Vec<ChannelStreamlet>)>, MetaError> {
        // Chunks may be deleted on the strength of a flush that is committed and not applied again yet.
        self.meta.linearize().await?;
        let state = self.meta.state();
        let mut channels = Vec::new();
        for channel in state.channels()? {
            if channel.class == StorageClass::Standard {
                let open = state.open_streamlets(channel.channel)?;
                channels.push((channel, open));
            }
        }
        Ok(channels)
    }

    /// For each epoch from the checkpoint on: its slots up to the last one that has or had a chunk.
    pub async fn slots(
        &self,
        channel: &ChannelRecord,
        open: &[ChannelStreamlet],
    ) -> Result<Vec<Vec<Slot>>, LossError> {
        let mut epochs = Vec::new();
        // The log index at which the epoch before was sealed. The id of a streamlet is the index of its opening.
        let mut begun_after = 0;
        for (epoch, state, expected) in channel.expected_chunks() {
            let id = |slot| ChunkId::new(channel.channel, epoch, ChunkSeq(slot));
            let (start, mut proven) = (expected.start, expected.end);
            let is_open = state.activated && state.seal.is_none();
            if is_open && open.iter().any(|open| open.streamlet.0 > begun_after) {
                proven += 1;
            }
            begun_after = state.seal.map_or(u64::MAX, |seal| seal.log_index);
            if !is_open && proven <= start {
                continue;
            }
            let listed = self.list(id(start)).await?;
            let mut end = proven;
            if is_open {
                end = (start.max(proven)..)
                    .find(|slot| !listed.contains(slot))
                    .unwrap_or(end);
                // Seals of recoveries that were interrupted lie behind all chunks.
                for slot in listed.range(end..).rev() {
                    let content = self.read(id(*slot)).await?;
                    if matches!(content, Content::Intact(Some(_))) {
                        proven = proven.max((slot + 1).saturating_sub(self.window));
                        end = slot + 1;
                        break;
                    }
                }
            }
            let slot = |slot| Slot {
                id: id(slot),
                listed: listed.contains(&slot),
                proven: slot < proven,
            };
            epochs.push((start..end).map(slot).collect());
        }
        Ok(epochs)
    }

    /// The slots of an epoch that have an object, from this one on.
    async fn list(&self, from: ChunkId) -> Result<BTreeSet<u64>, LossError> {
        let prefix = ChunkId::epoch_prefix(from.channel, from.epoch);
        let before = from.slot.0.checked_sub(1).map(ChunkSeq);
        let after = before.map(|slot| ChunkId { slot, ..from }.key());
        let keys = self.store.at_startup(self.name).list_all(&prefix, after).await;
        let keys = keys.map_err(|cause| self.failed(cause.into()))?;
        Ok(keys
            .iter()
            .filter_map(|key| Some(ChunkId::parse(key)?.slot.0))
            .collect())
    }

    pub async fn read(&self, id: ChunkId) -> Result<Content, LossError> {
        let unless_seal = |chunk: DecodedChunk| (!chunk.meta().kind.is_seal()).then_some(chunk);
        let check = |bytes: Bytes| check_chunk(id, bytes).map(unless_seal);
        let copy = probe::read_twice_if_damaged(self.store.at_startup(self.name), &id.key(), check).await;
        match copy.map_err(|cause| self.failed(cause.into()))? {
            Content::Damaged(Damage::Format(error)) if error.is_from_later_release() => {
                let why = format!("{} was written by a newer release: {error}", id.key());
                Err(self.failed(StoreError::Invalid(why).into()))
            }
            content => Ok(content),
        }
    }

    pub async fn bytes(&self, id: ChunkId) -> Result<Option<Bytes>, PreflightError> {
        let key = id.key();
        Ok(self
            .store
            .at_startup(self.name)
            .get(&key, ReadRange::Full)
            .await?)
    }

    fn failed(&self, cause: PreflightError) -> LossError {
        let store = self.name.to_owned();
        LossError::Store { store, cause }
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;
    use millrace_raft::group::MetaOptions;
    use millrace_wal::MemoryStore;

    use super::*;
    use crate::fixture::chunk;

    #[tokio::test]
    async fn slots_on_every_page_are_listed() {
        let (dir, store) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        let id = |slot| chunk(1, slot).meta().id;
        for slot in [0, 1, 2, 3, 5, 6] {
            store.overwrite(&id(slot).key(), Bytes::new());
        }
        let survey = Survey {
            store: &store,
            name: "test",
            meta: &Meta::open(MetaOptions::new(dir.path(), NodeId(1))).await.unwrap(),
            window: 1,
        };
        assert_eq!(survey.list(id(1)).await.unwrap(), [1, 2, 3, 5, 6].into());
    }
}
