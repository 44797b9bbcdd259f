//! Reads that are checked at once. Where a store has several copies, a bad one is passed over and marked as corrupt.

use std::ops::Range;

use bytes::Bytes;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_server_base::config::EXPRESS_ZONES;
use millrace_wal::{FormatError, FrameHeader, FrameKind, ReadRange, StoreError, ZoneStore};

/// Copies that are read before the last one is believed to be no worse than the others. A store with one copy is asked
/// as often: the bytes may have gone bad on their way.
pub(crate) const COPIES_READ: usize = EXPRESS_ZONES;

/// Reads a range of an object and returns what `check` makes of it, for the first copy that passes. If none does,
/// returns why the last one fails. `None` if there is no such object.
pub async fn read_checked<T>(
    store: &dyn ZoneStore,
    key: &str,
    range: ReadRange,
    check: impl Fn(Bytes) -> Result<T, FormatError>,
) -> Result<Option<Result<T, FormatError>>, StoreError> {
    let mut copies = 0;
    loop {
        let Some(bytes) = store.get(key, range.clone()).await? else {
            return Ok(None);
        };
        copies += 1;
        match check(bytes) {
            Err(_) if copies < COPIES_READ => store.mark_corrupt(key),
            checked => return Ok(Some(checked)),
        }
    }
}

/// Checks that a frame is the one that belongs next in a run of `stream`, of which the records `rest` are left. Its CRCs
/// cannot tell: they also hold for a frame that was read from the wrong place.
pub(crate) fn check_place(
    header: &FrameHeader,
    stream: StreamId,
    rest: Range<SeqNum>,
    is_last: bool,
) -> Result<(), FormatError> {
    let belongs = header.kind == FrameKind::Records
        && header.stream == stream
        && header.first_seq == rest.start
        && header.record_count > 0
        && if is_last {
            header.end_seq() == rest.end
        } else {
            header.end_seq() < rest.end
        };
    if !belongs {
        return Err(FormatError::Mismatch { what: "frame header" });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use millrace_wal::{MemoryStore, Payload};

    use super::*;

    #[tokio::test]
    async fn what_is_bad_everywhere_is_said_to_be_and_what_is_absent_is_not() {
        let store = MemoryStore::new();
        let refused = |_: Bytes| Err::<(), _>(FormatError::Mismatch { what: "test" });
        let absent = read_checked(&store, "a", ReadRange::Full, refused).await;
        assert!(absent.unwrap().is_none());
        let payload = Payload::from(Bytes::from_static(b"x"));
        store.upload("a", &payload).await.unwrap();
        let bad = read_checked(&store, "a", ReadRange::Full, refused).await;
        assert!(matches!(bad, Ok(Some(Err(FormatError::Mismatch { .. })))));
        let attempts = std::cell::Cell::new(0);
        let good_at_last = |bytes: Bytes| {
            attempts.set(attempts.get() + 1);
            match attempts.get() {
                COPIES_READ => Ok(bytes),
                _ => Err(FormatError::Mismatch { what: "test" }),
            }
        };
        let good = read_checked(&store, "a", ReadRange::Full, good_at_last).await;
        assert!(matches!(good, Ok(Some(Ok(bytes))) if bytes == "x"));
    }
}
