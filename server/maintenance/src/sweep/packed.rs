//! Objects that the metadata name only by way of a manifest. Without a look into the manifests they seem to be orphans.

use std::collections::BTreeSet;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::query::{ManifestNames, View};
use millrace_server_segments::checked::read_checked;
use millrace_wal::segment::Manifest;
use millrace_wal::{FormatError, ReadRange, StoreError, ZoneStore};

use super::judge::{Orphan, Remark, Unknown};

/// Rows of the metadata that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// Possible orphans, and the manifests that may name them. Both are from the same state.
#[derive(Default)]
pub struct Suspects {
    ids: BTreeSet<SegmentObjectId>,
    indexes: Vec<ManifestNames>,
}

/// The content of these manifests.
#[derive(Default)]
pub struct Packed {
    named: BTreeSet<SegmentObjectId>,
    /// Manifests that could not be read, and why. Without a reason if they no longer existed.
    unread: Vec<(ManifestNames, Option<String>)>,
}

impl Suspects {
    pub fn find(
        view: View<'_>,
        ids: BTreeSet<SegmentObjectId>,
    ) -> Result<Self, millrace_metadata::error::StoreError> {
        let mut indexes = Vec::new();
        let mut after = None;
        while !ids.is_empty() {
            let page = view.manifests(after, PAGE)?;
            after = page.last().map(|last| last.index);
            let is_last = page.len() < PAGE;
            indexes.extend(
                page.into_iter()
                    .filter(|index| ids.iter().any(|id| has(index, id))),
            );
            if is_last {
                break;
            }
        }
        Ok(Self { ids, indexes })
    }

    /// Reads the manifests, one after the other.
    pub async fn look_up(self, store: &dyn ZoneStore) -> Result<Packed, StoreError> {
        let mut packed = Packed::default();
        for names in self.indexes {
            let key = names.index.to_string();
            let check = |bytes: Bytes| match Manifest::decode(&bytes)? {
                index if index.id == names.index => Ok(index),
                _ => Err(FormatError::Mismatch { what: "chain index" }),
            };
            match store
                .retrying()
                .run(|store| read_checked(store, &key, ReadRange::Full, check))
                .await?
            {
                Some(Ok(index)) => {
                    let alone = index.entries.iter().filter(|entry| entry.alone);
                    let known = alone
                        .map(|entry| entry.row.object)
                        .filter(|id| self.ids.contains(id));
                    packed.named.extend(known);
                }
                Some(Err(error)) => {
                    let why = format!("chain index {}: {error}", names.index);
                    packed.unread.push((names, Some(why)));
                }
                // It was unpacked since the metadata were read. The next sweep decides.
                None => packed.unread.push((names, None)),
            }
        }
        Ok(packed)
    }
}

impl Packed {
    /// The finding about an object that is an orphan unless a manifest names it.
    pub fn judge(&self, id: SegmentObjectId, orphan: Orphan) -> Option<Remark> {
        if self.named.contains(&id) && !planted(Bug::PackedSwept) {
            return None;
        }
        match self.unread.iter().find(|(names, _)| has(names, &id)) {
            None => Some(Remark::Orphan(orphan)),
            Some((_, None)) => None,
            Some((_, Some(why))) => Some(Remark::Unknown(Unknown::Unreadable(why.clone()))),
        }
    }
}

fn has(index: &ManifestNames, id: &SegmentObjectId) -> bool {
    let is_in = |(first, last): &(SegmentObjectId, SegmentObjectId)| (first..=last).contains(&id);
    index.names.iter().any(is_in)
}
