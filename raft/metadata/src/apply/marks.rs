//! Age marks of a compacted segment. They let retention trim its older parts, without waiting for its youngest record.
//!
//! - A mark says: every record before this one is at least so old. Where an older part follows a younger one, which the
//!   clocks of several nodes allow, the older part waits, because the records that are kept have no gap.
//! - Marks are few. Without a mark, the records before it wait for the next one. So the mark is dropped that costs the
//!   shortest wait, relative to the age at which its records go.

use millrace_api::config::RetentionPolicy;
use millrace_api::position::SeqNum;
use millrace_api::segment::{AGE_MARKS_MAX, AgeMark};

use crate::record::segment::SegmentRow;

/// Assumed retention of a stream that keeps its records for ever: an age may be set later, and is seldom less than a
/// day.
const LATER_AGE_MS: u64 = 24 * 3600 * 1000;

/// The marks of a segment that replaces `replaced` from `first_seq` on. Each source comes with its last record.
pub fn merged(
    replaced: &[(SeqNum, SegmentRow)],
    first_seq: SeqNum,
    retention: RetentionPolicy,
    now_ms: u64,
) -> Vec<AgeMark> {
    let kept_ms = match retention {
        RetentionPolicy::Age(secs) => secs.saturating_mul(1000),
        RetentionPolicy::Infinite => LATER_AGE_MS,
    };
    let goes_at_age = |mark: &AgeMark| now_ms.saturating_sub(mark.appended_before_ms).max(kept_ms);
    let parts = replaced.iter().flat_map(|(last, row)| {
        let whole = AgeMark {
            end_seq: last + 1,
            appended_before_ms: row.appended_before_ms,
        };
        row.marks.iter().copied().chain([whole])
    });
    let mut marks: Vec<AgeMark> = Vec::new();
    for part in parts.filter(|part| part.end_seq > first_seq) {
        match marks.last_mut() {
            Some(last) if part.appended_before_ms <= last.appended_before_ms => last.end_seq = part.end_seq,
            _ => marks.push(part),
        }
        if marks.len() > AGE_MARKS_MAX + 1 {
            marks.remove(least_missed(&marks, goes_at_age));
        }
    }
    // The last mark would repeat the age of the segment itself.
    marks.pop();
    marks
}

/// The mark to drop, of at least three. Never the first one: nothing says how old the records before it are.
fn least_missed(marks: &[AgeMark], goes_at_age: impl Fn(&AgeMark) -> u64) -> usize {
    let wait = |at: &usize| {
        let (before, after) = (&marks[at - 1], &marks[at + 1]);
        let wait_ms = after.appended_before_ms - before.appended_before_ms;
        (u128::from(wait_ms) << 64) / u128::from(goes_at_age(before).max(1))
    };
    (1..marks.len() - 1).min_by_key(wait).unwrap_or(0)
}
