//! Checks manifests: each is undamaged and as the metadata say, and every segment in it exists.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_metadata::command::PackChain;
use millrace_metadata::query::{ChainLink, ManifestRecord, PackedSegment};
use millrace_server_segments::manifest;
use millrace_server_stores::cell::ObjectPath;
use millrace_wal::ReadRange;
use millrace_wal::segment::{Run, SegmentFooter, SegmentSuffix};
use tokio::sync::Semaphore;

use super::copies::{self, Looked, Named, READ_MIB_MAX};
use super::heal::Healed;
use super::objects::READS;
use super::source::{ANY_COPY, Source};
use super::{Broken, FAULTS_MAX, Promise, VerifyError};

/// Bytes that are first read from the end of an object.
const FOOTER_SUFFIX: u64 = 64 << 10;

/// The findings about one manifest.
#[derive(Default)]
pub(super) struct Seen {
    /// The manifest, and its objects that the metadata do not name themselves.
    pub objects: u64,
    pub bytes: u64,
    pub broken: Vec<Broken>,
    pub healed: Vec<Healed>,
}

/// Checks a manifest, and the objects that only it names.
pub(super) async fn look_at(
    source: &Source,
    record: &ManifestRecord,
    repair: bool,
) -> Result<Seen, VerifyError> {
    let id = record.row.object;
    let room = Arc::new(Semaphore::new(READ_MIB_MAX as usize));
    let named = Named {
        id,
        object_len: record.object_len,
    };
    let of = record.clone();
    let check = move |bytes: &Bytes| manifest::decode(&of, bytes).map_err(|error| error.to_string());
    let looked = copies::look_at(source, named, repair, &room, check, || is_named(source, record)).await?;
    let mut seen = Seen {
        objects: 1,
        bytes: looked.bytes,
        broken: looked.broken,
        healed: vec![looked.healed],
    };
    let Some(index) = looked.found else {
        return Ok(seen);
    };
    if PackChain::checksum_of(&index.entries) != record.row.checksum {
        let why = "its entries do not match the checksum in the metadata";
        seen.broken.push(Broken::new(Promise::Agreed, id, why));
        return Ok(seen);
    }
    let looks = stream::iter(index.entries).map(|entry| segment(source, record, entry, repair, room.clone()));
    let mut looks = looks.buffer_unordered(READS);
    while let Some(of_entry) = looks.try_next().await? {
        seen.objects += of_entry.objects;
        seen.bytes += of_entry.bytes;
        let left = FAULTS_MAX.saturating_sub(seen.broken.len());
        seen.broken.extend(of_entry.broken.into_iter().take(left));
        seen.healed.extend(of_entry.healed);
    }
    Ok(seen)
}

/// Checks one segment of it. Objects with rows of their own are checked as a whole in `objects`.
async fn segment(
    source: &Source,
    record: &ManifestRecord,
    entry: PackedSegment,
    repair: bool,
    room: Arc<Semaphore>,
) -> Result<Seen, VerifyError> {
    let id = entry.row.object;
    let looked = if entry.alone {
        let named = Named {
            id,
            object_len: entry.object_len,
        };
        let is_named = || is_named(source, record);
        copies::look_at(source, named, repair, &room, copies::footer(id), is_named).await?
    } else {
        read_footer(source, record, &entry).await?
    };
    let mut seen = Seen {
        objects: u64::from(entry.alone),
        bytes: looked.bytes,
        broken: looked.broken,
        healed: vec![looked.healed],
    };
    let place = entry.row.place;
    let run = Run {
        stream: record.stream,
        place,
    };
    if looked.found.is_some_and(|footer| !footer.runs.contains(&run)) {
        let why = format!(
            "chain index {} lists records {}..{} of stream {} at offset {}, but the object does not contain them",
            record.row.object, place.first_seq, place.end_seq, record.stream, place.offset
        );
        seen.broken.push(Broken::new(Promise::Agreed, id, why));
    }
    Ok(seen)
}

async fn read_footer(
    source: &Source,
    record: &ManifestRecord,
    entry: &PackedSegment,
) -> Result<Looked<SegmentFooter>, VerifyError> {
    let place = ObjectPath {
        area: ANY_COPY,
        key: entry.row.object.to_string(),
    };
    let mut looked = Looked::default();
    let mut suffix_len = FOOTER_SUFFIX;
    loop {
        let range = ReadRange::Suffix(suffix_len);
        let suffix = source.get(&place, range).await?;
        let Some(suffix) = suffix else {
            if is_named(source, record).await? {
                let broken = Broken::new(Promise::Present, entry.row.object, "missing from the store");
                looked.broken.push(broken);
            }
            return Ok(looked);
        };
        match SegmentFooter::decode(&suffix) {
            Ok(SegmentSuffix::Whole(footer)) => looked.found = Some(footer),
            Ok(SegmentSuffix::Longer { suffix_len: whole }) => {
                suffix_len = whole;
                continue;
            }
            Err(error) => looked
                .broken
                .push(Broken::new(Promise::Whole, entry.row.object, error)),
        }
        return Ok(looked);
    }
}

/// According to metadata that are newer than the look at the store.
async fn is_named(source: &Source, record: &ManifestRecord) -> Result<bool, VerifyError> {
    source.linearize().await?;
    let state = source.state();
    let link = state
        .chain(record.stream, record.row.first_seq, 1)?
        .into_iter()
        .next();
    Ok(matches!(link, Some(ChainLink::Index(now)) if now.row.object == record.row.object))
}
