//! Checks manifests: each is undamaged and as the metadata say, and every segment in it exists.

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_metadata::command::PackChain;
use millrace_metadata::query::{ChainLink, ManifestRecord, PackedSegment};
use millrace_server_segments::manifest;
use millrace_server_stores::cell::ObjectPath;
use millrace_wal::ReadRange;
use millrace_wal::probe::check_segment;
use millrace_wal::segment::{Run, SegmentFooter, SegmentSuffix};
use tokio::sync::Semaphore;

use super::copies::{READ_MIB_MAX, check_all};
use super::objects::READS;
use super::source::{ANY_COPY, Source};
use super::{Broken, FAULTS_MAX, Findings, Promise, VerifyError};

/// Bytes that are first read from the end of an object.
const FOOTER_SUFFIX: u64 = 64 << 10;

/// Checks a manifest and the objects that only it names. Also returns how many objects those are together.
pub(super) async fn look_at(
    source: &Source,
    record: &ManifestRecord,
    repair: bool,
) -> Result<(Findings, u64), VerifyError> {
    let (id, of) = (record.row.object, record.clone());
    let room = Semaphore::new(READ_MIB_MAX as usize);
    let check = move |bytes: &Bytes| Ok(manifest::decode(&of, bytes)?);
    let named = is_named(source, record);
    let (mut all, index) = check_all(source, (id, record.object_len), repair, &room, check, named).await?;
    let Some(index) = index else { return Ok((all, 1)) };
    if PackChain::checksum_of(&index.entries) != record.row.checksum {
        let why = "its entries do not match the checksum in the metadata";
        all.broken.push(Broken::new(Promise::Agreed, id, why));
        return Ok((all, 1));
    }
    let objects = 1 + index.entries.iter().filter(|entry| entry.alone).count() as u64;
    let checks = stream::iter(index.entries).map(|entry| segment(source, record, entry, repair, &room));
    let mut checks = checks.buffer_unordered(READS);
    while let Some(findings) = checks.try_next().await? {
        all.bytes += findings.bytes;
        let left = FAULTS_MAX.saturating_sub(all.broken.len());
        all.broken.extend(findings.broken.into_iter().take(left));
        all.repaired += findings.repaired;
        all.healed.extend(findings.healed);
    }
    Ok((all, objects))
}

/// Checks one segment of it. Objects with rows of their own are checked as a whole in `objects`.
async fn segment(
    source: &Source,
    record: &ManifestRecord,
    entry: PackedSegment,
    repair: bool,
    room: &Semaphore,
) -> Result<Findings, VerifyError> {
    let id = entry.row.object;
    let (mut seen, footer) = if entry.alone {
        let check = move |bytes: &Bytes| check_segment(id, bytes);
        let named = is_named(source, record);
        check_all(source, (id, entry.object_len), repair, room, check, named).await?
    } else {
        read_footer(source, record, &entry).await?
    };
    let place = entry.row.place;
    let run = Run {
        stream: record.stream,
        place,
    };
    if footer.is_some_and(|footer| !footer.runs.contains(&run)) {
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
) -> Result<(Findings, Option<SegmentFooter>), VerifyError> {
    let place = ObjectPath {
        area: ANY_COPY,
        key: entry.row.object.to_string(),
    };
    let mut findings = Findings::default();
    let mut suffix_len = FOOTER_SUFFIX;
    loop {
        let range = ReadRange::Suffix(suffix_len);
        let suffix = source.get(&place, range).await?;
        let Some(suffix) = suffix else {
            if is_named(source, record).await? {
                let broken = Broken::new(Promise::Present, entry.row.object, "missing from the store");
                findings.broken.push(broken);
            }
            return Ok((findings, None));
        };
        match SegmentFooter::decode(&suffix) {
            Ok(SegmentSuffix::Whole(footer)) => return Ok((findings, Some(footer))),
            Ok(SegmentSuffix::Longer { suffix_len: whole }) => {
                suffix_len = whole;
                continue;
            }
            Err(error) => findings
                .broken
                .push(Broken::new(Promise::Whole, entry.row.object, error)),
        }
        return Ok((findings, None));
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
