//! The objects and parts that a target holds.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_wal::probe::check_object;
use millrace_wal::{ReadRange, StoreError};
use tokio::task::coop::consume_budget;

use super::{Archive, ArchiveError, REQUESTS};
use crate::format::{
    Content, FileKey, Name, OBJECTS_PREFIX, OBJECTS_SECTION, ObjectRef, PARTS_PREFIX, Part, PartHash,
};

/// The files of a target, as listed once. Keys that this release does not write are left out.
pub struct Files {
    archive: Archive,
    pub keys: BTreeSet<FileKey>,
}

impl Files {
    pub async fn list(archive: &Archive) -> Result<Self, StoreError> {
        let mut keys = BTreeSet::new();
        archive
            .for_each_file(|file, _| {
                keys.insert(file);
            })
            .await?;
        Ok(Self {
            archive: archive.clone(),
            keys,
        })
    }

    pub fn copies(&self, name: Name) -> Vec<FileKey> {
        self.keys.range(FileKey::copies(name)).copied().collect()
    }

    /// Reads from the first intact copy. Checks nothing if there is only one.
    pub async fn get(&self, object: ObjectRef, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        let copies = self.copies(Name::Object(object));
        if copies.len() > 1 {
            match self.object(object).await {
                Ok(bytes) => {
                    let range = range.within(object.len);
                    return Ok(Some(bytes.slice(range.start as usize..range.end as usize)));
                }
                Err(ArchiveError::Store(error)) => return Err(error),
                // The caller finds out what is wrong.
                Err(_) => {}
            }
        }
        let Some(file) = copies.first() else {
            return Ok(None);
        };
        self.archive
            .store
            .retrying()
            .sized(object.len)
            .get(&file.to_string(), range)
            .await
    }

    /// Reads a whole object and checks it.
    pub async fn object(&self, object: ObjectRef) -> Result<Bytes, ArchiveError> {
        self.first_intact(Name::Object(object), |file| {
            self.archive.read_object(file, object)
        })
        .await
    }

    pub async fn part(&self, hash: PartHash) -> Result<Part, ArchiveError> {
        self.first_intact(Name::Part(hash), |file| self.archive.read_part(file, hash))
            .await
    }

    /// A copy may be damaged, or deleted by a prune that condemned it earlier.
    async fn first_intact<T, F>(&self, name: Name, read: impl Fn(FileKey) -> F) -> Result<T, ArchiveError>
    where
        F: Future<Output = Result<T, ArchiveError>>,
    {
        let mut failure = ArchiveError::missing(name);
        for file in self.copies(name) {
            match read(file).await {
                Err(ArchiveError::Missing { .. }) => {}
                Err(error @ ArchiveError::Damaged { .. }) => failure = error,
                done => return done,
            }
        }
        Err(failure)
    }

    /// The objects that these parts of a manifest list.
    pub async fn listed(&self, parts: Vec<PartHash>) -> Result<Vec<ObjectRef>, ArchiveError> {
        let reads = stream::iter(parts).map(|hash| self.listed_in(hash));
        reads.buffered(REQUESTS).try_concat().await
    }

    async fn listed_in(&self, hash: PartHash) -> Result<Vec<ObjectRef>, ArchiveError> {
        let objects = objects_in(&self.part(hash).await?);
        objects.ok_or_else(|| ArchiveError::damaged(Name::Part(hash), "it is not a list of objects"))
    }
}

impl Archive {
    pub(super) async fn read_object(&self, file: FileKey, object: ObjectRef) -> Result<Bytes, ArchiveError> {
        // One byte more, to see that it ends there.
        let range = ReadRange::Range(0..object.len.saturating_add(1));
        let bytes = match self
            .store
            .retrying()
            .sized(object.len)
            .get(&file.to_string(), range)
            .await
        {
            Err(StoreError::Corrupt(why)) => return Err(ArchiveError::damaged(file, why)),
            found => found?.ok_or_else(|| ArchiveError::missing(file.name))?,
        };
        match self.fault(object, bytes.clone()).await? {
            None => Ok(bytes),
            Some(why) => Err(ArchiveError::damaged(file, why)),
        }
    }

    pub(super) async fn read_part(&self, file: FileKey, hash: PartHash) -> Result<Part, ArchiveError> {
        let found = match self.read(&file.to_string()).await {
            Err(ArchiveError::Store(StoreError::Corrupt(why))) => {
                return Err(ArchiveError::damaged(file, why));
            }
            found => found?,
        };
        match found {
            Some((Content::Part(part), found)) if found == hash => Ok(part),
            Some(_) => Err(ArchiveError::misplaced(file)),
            None => Err(ArchiveError::missing(file.name)),
        }
    }

    /// Lists the objects and parts with their sizes, without keeping them in memory.
    pub(super) async fn for_each_file(&self, mut each: impl FnMut(FileKey, u64)) -> Result<(), StoreError> {
        for prefix in [OBJECTS_PREFIX, PARTS_PREFIX] {
            let mut pages = self.store.retrying().pages(prefix, None);
            while let Some(page) = pages.next_sizes().await? {
                for (key, size) in page {
                    if let Some(file) = FileKey::parse(&key) {
                        each(file, size);
                    }
                    consume_budget().await;
                }
            }
        }
        Ok(())
    }

    /// Why these are not the bytes of the object.
    pub(super) async fn fault(
        &self,
        object: ObjectRef,
        bytes: Bytes,
    ) -> Result<Option<String>, ArchiveError> {
        Ok(self.blocking.run(move || Ok(fault(object, &bytes))).await?)
    }
}

fn objects_in(part: &Part) -> Option<Vec<ObjectRef>> {
    if part.section != OBJECTS_SECTION {
        return None;
    }
    let names = part
        .rows
        .iter()
        .map(|(key, _)| Name::parse(str::from_utf8(key).ok()?));
    names
        .map(|name| match name? {
            Name::Object(object) => Some(object),
            Name::Part(_) => None,
        })
        .collect()
}

fn fault(object: ObjectRef, bytes: &Bytes) -> Option<String> {
    if bytes.len() as u64 != object.len {
        return Some(format!("it does not have the expected {} bytes", object.len));
    }
    check_object(object.id, bytes)
        .err()
        .map(|damage| damage.to_string())
}
