//! The bucket that a cache is pointed at, which may be the wrong one.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use millrace_server_base::env::{Env, Stores};
use millrace_wal::format::decode_header;
use millrace_wal::marker::MARKER_KEY;
use millrace_wal::{
    ChunkBuilder, ChunkId, CreateOutcome, DeadKey, Marker, Payload, ReadRange, StoreError, ZoneStore,
};

use crate::findings::Findings;

/// What a cache finds behind each URL of the cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bucket {
    Own,
    Empty,
    /// A copy from before anything was written: it has the cell's marker and nothing else.
    Outdated,
    /// Another cell's: it has another marker, and other objects with sound checksums. Its chunks are empty.
    Foreign,
}

struct Buckets {
    own: Arc<dyn Stores>,
    bucket: Bucket,
    findings: Findings,
}

/// Requests go to the cell's store, so that they take as long and fail as often.
struct Seen {
    own: Arc<dyn ZoneStore>,
    bucket: Bucket,
    findings: Findings,
}

impl Bucket {
    /// The surroundings of a cache with this bucket. Each write is a finding.
    pub fn of(self, env: Env, findings: &Findings) -> Env {
        let buckets = Buckets {
            own: env.stores.clone(),
            bucket: self,
            findings: findings.clone(),
        };
        Env {
            stores: Arc::new(buckets),
            ..env
        }
    }
}

impl Stores for Buckets {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        Ok(Arc::new(Seen {
            own: self.own.open(url)?,
            bucket: self.bucket,
            findings: self.findings.clone(),
        }))
    }
}

impl Seen {
    fn refuse(&self, key: &str) -> StoreError {
        self.findings.add(format!("C1: a cache writes or deletes {key}"));
        StoreError::Invalid("a cache may only read".into())
    }

    async fn foreign(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        if key == MARKER_KEY {
            let own = self.own.get(key, range).await?;
            let own = own.map(|bytes| Marker::decode(&bytes)).transpose()?;
            return Ok(own.map(|own| {
                Marker {
                    cell: !own.cell,
                    ..own
                }
                .encode()
            }));
        }
        if ChunkId::parse(key).is_some() {
            let own = self.own.get(key, ReadRange::Full).await?;
            let header = own.and_then(|bytes| decode_header(&bytes).ok());
            return Ok(header.filter(|header| !header.meta.kind.is_seal()).map(|header| {
                let empty = ChunkBuilder::new().finish(header.meta).payload.to_bytes();
                let range = range.within(empty.len() as u64);
                empty.slice(range.start as usize..range.end as usize)
            }));
        }
        let kind = key.split_inclusive('/').next().unwrap_or(key);
        let next = self.own.list(kind, Some(key), 1).await?;
        let other = match next.into_iter().next() {
            Some(next) => Some(next),
            None => self.own.list(kind, None, 1).await?.into_iter().next(),
        };
        match other.filter(|other| other != key) {
            Some(other) => self.own.get(&other, range).await,
            None => Ok(None),
        }
    }
}

impl fmt::Debug for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.bucket, self.own)
    }
}

#[async_trait]
impl ZoneStore for Seen {
    async fn create(&self, key: &str, _payload: &Payload) -> Result<CreateOutcome, StoreError> {
        Err(self.refuse(key))
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        match self.bucket {
            Bucket::Own => self.own.get(key, range).await,
            Bucket::Outdated if key == MARKER_KEY => self.own.get(key, range).await,
            Bucket::Empty | Bucket::Outdated => self.own.get(key, range).await.map(|_| None),
            Bucket::Foreign => self.foreign(key, range).await,
        }
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let mut keys = self.own.list(prefix, after, limit).await?;
        match self.bucket {
            Bucket::Own | Bucket::Foreign => {}
            Bucket::Outdated => keys.retain(|key| key == MARKER_KEY),
            Bucket::Empty => keys.clear(),
        }
        Ok(keys)
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        Err(self.refuse(key))
    }
}
