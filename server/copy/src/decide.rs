//! What to do with a stream, given what both sides say about it.

use std::cmp::Ordering;
use std::time::Duration;

use millrace_api::json::{ImportId, RetentionPolicy, Rfc3339, StreamImport};
use millrace_api::position::{SeqNum, Timestamp};

use crate::records::Digest;

/// Identifies a source stream among all that have had its name, by creation times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    pub basin: Rfc3339,
    pub stream: Rfc3339,
}

impl Origin {
    /// As the target stores it. Changing the format would keep unfinished copies from being resumed.
    pub fn text(self) -> String {
        format!("{}{}", basin_part(self.basin), self.stream)
    }
}

fn basin_part(created_at: Rfc3339) -> String {
    format!("basin created {created_at}, stream created ")
}

/// What the target has under the name of a source stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Nothing,
    /// An unfinished copy of this stream.
    Importing {
        id: ImportId,
        verified: SeqNum,
    },
    /// A copy of this stream that was opened at this tail. It belongs to clients now.
    Open {
        tail: SeqNum,
    },
    /// An unfinished copy of an earlier stream of this name.
    Earlier(ImportId),
    /// An unfinished copy from another source, or from an earlier basin of this name.
    OtherSource,
    /// Neither a copy of this stream nor of an earlier one, so it is left unchanged.
    Foreign(&'static str),
}

pub fn find(origin: Origin, target: Option<&StreamImport>) -> Found {
    let Some(target) = target.filter(|target| !target.deleting) else {
        return Found::Nothing;
    };
    let Some(import) = &target.import else {
        return Found::Foreign("that was not copied from the source");
    };
    match (import.origin == origin.text(), import.ended_at) {
        (true, None) => Found::Importing {
            id: import.id,
            verified: import.verified,
        },
        (true, Some(tail)) => Found::Open { tail },
        (false, Some(_)) => Found::Foreign("that was copied from another stream and is open to clients"),
        (false, None) if import.origin.starts_with(&basin_part(origin.basin)) => Found::Earlier(import.id),
        (false, None) => Found::OtherSource,
    }
}

/// What to do with a stream that only the target has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leftover {
    Keep,
    /// An unfinished copy of a stream that was deleted at the source.
    Remove(ImportId),
    /// An unfinished copy from elsewhere. The source may be the wrong one, or have been restarted without its data.
    OtherSource,
}

pub fn leftover(basin_created_at: Rfc3339, target: &StreamImport) -> Leftover {
    match unfinished(target) {
        None => Leftover::Keep,
        Some((id, origin)) if origin.starts_with(&basin_part(basin_created_at)) => Leftover::Remove(id),
        Some(_) => Leftover::OtherSource,
    }
}

/// The ID and origin of the stream's import, if it is under way.
pub fn unfinished(target: &StreamImport) -> Option<(ImportId, &str)> {
    let import = target.import.as_ref()?;
    (import.ended_at.is_none() && !target.deleting).then_some((import.id, import.origin.as_str()))
}

/// Whether a record with this timestamp is past the retention at `now`, the time since the Unix epoch.
pub fn is_expired(retention: Option<RetentionPolicy>, timestamp: Timestamp, now: Duration) -> bool {
    let age = now.saturating_sub(Duration::from_millis(timestamp));
    matches!(retention, Some(RetentionPolicy::Age(secs)) if age > Duration::from_secs(secs))
}

/// How two digests with the same end relate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    Different,
    /// The source no longer has the records before this number. Compare again from there.
    SourceStartsAt(SeqNum),
    /// The target lacks the records before this number, which only a trim can justify.
    TargetStartsAt(SeqNum),
}

pub fn compare(source: &Digest, target: &Digest) -> Comparison {
    match source.range.start.cmp(&target.range.start) {
        Ordering::Greater => Comparison::SourceStartsAt(source.range.start),
        Ordering::Less => Comparison::TargetStartsAt(target.range.start),
        Ordering::Equal if source == target => Comparison::Equal,
        Ordering::Equal => Comparison::Different,
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::StreamId;
    use millrace_api::json::ImportInfo;

    use super::*;

    const ID: ImportId = ImportId(StreamId(7));
    const OURS: Origin = origin(1_000, 2_000);
    const EARLIER: Origin = origin(1_000, 1_999);
    const ELSEWHERE: Origin = origin(1_001, 2_000);

    const fn origin(basin: u64, stream: u64) -> Origin {
        Origin {
            basin: Rfc3339(basin),
            stream: Rfc3339(stream),
        }
    }

    fn stream(origin: Option<Origin>, ended_at: Option<SeqNum>) -> StreamImport {
        StreamImport {
            name: "orders".parse().unwrap(),
            import: origin.map(|origin| ImportInfo {
                id: ID,
                origin: origin.text(),
                verified: 3,
                ended_at,
                json: false,
            }),
            cipher: None,
            deleting: false,
            tail: None,
        }
    }

    #[test]
    fn the_stored_origin_keeps_its_format() {
        assert_eq!(
            EARLIER.text(),
            "basin created 1970-01-01T00:00:01Z, stream created 1970-01-01T00:00:01.999Z"
        );
    }

    #[test]
    fn only_an_unfinished_copy_of_the_same_stream_is_resumed() {
        let found = |origin, ended_at| find(OURS, Some(&stream(origin, ended_at)));
        assert_eq!(find(OURS, None), Found::Nothing);
        assert_eq!(found(Some(OURS), None), Found::Importing { id: ID, verified: 3 });
        assert_eq!(found(Some(OURS), Some(9)), Found::Open { tail: 9 });
        assert_eq!(found(Some(EARLIER), None), Found::Earlier(ID));
        assert_eq!(found(Some(ELSEWHERE), None), Found::OtherSource);
        for (origin, ended_at) in [(None, None), (Some(EARLIER), Some(9))] {
            assert!(matches!(found(origin, ended_at), Found::Foreign(_)), "{origin:?}");
        }
    }

    #[test]
    fn only_an_unfinished_copy_from_the_same_basin_is_removed() {
        let left = |origin, ended_at| leftover(OURS.basin, &stream(origin, ended_at));
        assert_eq!(left(Some(EARLIER), None), Leftover::Remove(ID));
        assert_eq!(left(Some(OURS), Some(9)), Leftover::Keep);
        assert_eq!(left(None, None), Leftover::Keep);
        assert_eq!(left(Some(ELSEWHERE), None), Leftover::OtherSource);
    }

    #[test]
    fn only_an_age_that_has_passed_expires_a_record() {
        let (now, minute) = (Duration::from_secs(100), Some(RetentionPolicy::Age(60)));
        assert!(is_expired(minute, 39_999, now));
        assert!(!is_expired(minute, 40_000, now) && !is_expired(minute, u64::MAX, now));
        assert!(!is_expired(Some(RetentionPolicy::Infinite {}), 0, now) && !is_expired(None, 0, now));
    }

    #[test]
    fn hashes_are_compared_only_over_the_same_records() {
        let digest = |start, hash| Digest {
            range: start..9,
            hash,
        };
        assert_eq!(compare(&digest(2, 1), &digest(2, 1)), Comparison::Equal);
        assert_eq!(compare(&digest(2, 1), &digest(2, 5)), Comparison::Different);
        assert_eq!(
            compare(&digest(4, 1), &digest(2, 1)),
            Comparison::SourceStartsAt(4)
        );
        assert_eq!(
            compare(&digest(2, 1), &digest(9, 1)),
            Comparison::TargetStartsAt(9)
        );
    }
}
