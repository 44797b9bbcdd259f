//! The objects and parts that a target holds.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::segment::SegmentOrigin;
use millrace_wal::segment::Manifest as ChainIndex;
use millrace_wal::{ReadRange, StoreError, verify_object};
use tokio::task::coop::consume_budget;

use super::requests::{Pages, patiently};
use super::{Archive, ArchiveError, REQUESTS};
use crate::backup::format::{
    Content, FileKey, Manifest, Name, OBJECTS_PREFIX, OBJECTS_SECTION, ObjectRef, PARTS_PREFIX, Part,
    PartHash,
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
            .for_each_file(|file| {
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

    /// Reads the first copy that still exists: a prune may have deleted one that it condemned earlier. Checks nothing.
    pub async fn get(
        &self,
        object: ObjectRef,
        range: ReadRange,
    ) -> Result<Option<(FileKey, Bytes)>, StoreError> {
        for file in self.copies(Name::Object(object)) {
            let key = file.to_string();
            let found = patiently(object.len, || self.archive.store.get(&key, range.clone())).await?;
            if let Some(bytes) = found {
                return Ok(Some((file, bytes)));
            }
        }
        Ok(None)
    }

    /// Reads a whole object and checks it.
    pub async fn object(&self, object: ObjectRef) -> Result<Bytes, ArchiveError> {
        // One byte more, to see that it ends there.
        let found = self
            .get(object, ReadRange::Range(0..object.len.saturating_add(1)))
            .await?;
        let (file, bytes) = found.ok_or_else(|| ArchiveError::missing(Name::Object(object)))?;
        match self.archive.fault(object, bytes.clone()).await? {
            None => Ok(bytes),
            Some(why) => Err(ArchiveError::damaged(file, why)),
        }
    }

    pub async fn part(&self, hash: PartHash) -> Result<Part, ArchiveError> {
        for file in self.copies(Name::Part(hash)) {
            match self.archive.read(&file.to_string()).await? {
                Some((Content::Part(part), found)) if found == hash => return Ok(part),
                Some(_) => return Err(ArchiveError::misplaced(file)),
                None => {}
            }
        }
        Err(ArchiveError::missing(Name::Part(hash)))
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
    /// Lists the objects and parts, without keeping them in memory.
    pub(super) async fn for_each_file(&self, mut each: impl FnMut(FileKey)) -> Result<(), StoreError> {
        for prefix in [OBJECTS_PREFIX, PARTS_PREFIX] {
            let mut pages = Pages::new(&*self.store, prefix);
            while let Some(page) = pages.next_page().await? {
                for key in page {
                    if let Some(file) = FileKey::parse(&key) {
                        each(file);
                    }
                    consume_budget().await;
                }
            }
        }
        Ok(())
    }

    /// The files of a backup that the target lacks. Reads no object.
    pub async fn missing(&self, manifest: &Manifest) -> Result<Vec<Name>, ArchiveError> {
        let files = Files::list(self).await?;
        let objects = files.listed(manifest.object_parts.clone()).await?;
        let parts = manifest.row_parts.iter().copied().map(Name::Part);
        let names = parts.chain(objects.into_iter().map(Name::Object));
        Ok(names.filter(|name| files.copies(*name).is_empty()).collect())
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
    let found = match object.id.origin {
        SegmentOrigin::Index => ChainIndex::decode(bytes).map(|index| index.id),
        SegmentOrigin::Flush | SegmentOrigin::Merge => verify_object(bytes).map(|footer| footer.id),
    };
    match found {
        Ok(found) if found == object.id => None,
        Ok(found) => Some(format!("its key holds a different object: {found}")),
        Err(error) => Some(error.to_string()),
    }
}
