//! Replaces a chunk so that an interruption loses nothing.
//!
//! A store cannot overwrite, so the chunk is deleted and created again. In between, the records that it keeps exist only
//! in a file in the data directory, from which the next repair finishes the work.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use millrace_wal::format::decode_chunk;
use millrace_wal::{CreateOutcome, DeadKey, Payload, Proof, ZoneStore};

pub struct Swap<'a> {
    store: &'a dyn ZoneStore,
    data_dir: &'a Path,
}

impl<'a> Swap<'a> {
    pub fn new(store: &'a dyn ZoneStore, data_dir: &'a Path) -> Self {
        Self { store, data_dir }
    }

    pub async fn replace(&self, key: &str, chunk: &Payload) -> anyhow::Result<()> {
        let path = self.pending();
        let saved = self.save(&chunk.to_bytes());
        saved.with_context(|| format!("failed to write {}", path.display()))?;
        let failed = || format!("failed to replace {key}; run the repair again before you start the node");
        self.store
            .delete(&DeadKey::new(key, Proof::Damaged)?)
            .await
            .with_context(failed)?;
        match self.store.create(key, chunk).await.with_context(failed)? {
            CreateOutcome::Created => Ok(fs::remove_file(path)?),
            CreateOutcome::Exists => {
                bail!("another process wrote {key} during the repair; stop that process")
            }
        }
    }

    /// Creates the chunk that an interrupted repair had deleted, if there is one.
    pub async fn finish_interrupted(&self) -> anyhow::Result<()> {
        let path = self.pending();
        let bytes = match fs::read(&path) {
            Ok(bytes) => Bytes::from(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
        };
        let chunk = decode_chunk(bytes.clone()).with_context(|| format!("{} is damaged", path.display()))?;
        // If the key exists, it has the original or this replacement.
        let key = chunk.meta().id.key();
        let created = self.store.create(&key, &bytes.into()).await;
        created.with_context(|| format!("failed to restore {key}; run the repair again"))?;
        Ok(fs::remove_file(path)?)
    }

    fn save(&self, bytes: &[u8]) -> io::Result<()> {
        let new = self.pending().with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(new, self.pending())?;
        File::open(self.data_dir)?.sync_all()
    }

    fn pending(&self) -> PathBuf {
        self.data_dir.join("repair-pending")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use millrace_api::id::{ChannelId, ChunkSeq, Epoch, Nonce};
    use millrace_wal::fault::{Fault, FaultStore, Faults, Op, Rule};
    use millrace_wal::{ChunkBuilder, ChunkId, ChunkKind, ChunkMeta, MemoryStore, ReadRange};

    use super::*;

    #[tokio::test]
    async fn a_chunk_that_was_deleted_and_not_created_again_comes_back_with_the_next_repair() {
        let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
        let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
        let id = ChunkId::new(ChannelId(1), Epoch(1), ChunkSeq(7));
        let (kind, nonce) = (ChunkKind::Chunk, Nonce(1));
        let chunk = ChunkBuilder::new().finish(ChunkMeta { id, kind, nonce }).payload;
        store.create(&id.key(), &Bytes::from("old").into()).await.unwrap();
        let stored = async || store.get(&id.key(), ReadRange::Full).await.unwrap();

        let swap = Swap::new(&store, dir.path());
        faults.add(Rule::new(Fault::FailBefore).op(Op::Create).times(1));
        swap.replace(&id.key(), &chunk).await.unwrap_err();
        assert_eq!(stored().await, None);
        swap.finish_interrupted().await.unwrap();
        assert_eq!(stored().await, Some(chunk.to_bytes()));
        assert!(!swap.pending().exists());
    }
}
