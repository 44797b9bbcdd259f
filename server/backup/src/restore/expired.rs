//! Finds the streams that lose records to retention as soon as the new cell runs.

use millrace_api::config::RetentionPolicy;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_raft::reader::StateReader;

/// Streams that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// The number of streams with records that are older than their retention.
pub async fn count(state: &StateReader, now_ms: u64) -> Result<u64, StoreError> {
    let (mut count, mut after) = (0, None);
    loop {
        let page = state.streams_after(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(count) };
        after = Some(last.id);
        for stream in page {
            count += u64::from(has_expired_records(state, &stream, now_ms)?);
        }
        tokio::task::yield_now().await;
    }
}

fn has_expired_records(state: &StateReader, stream: &StreamRecord, now_ms: u64) -> Result<bool, StoreError> {
    let (RetentionPolicy::Age(seconds), None) = (stream.config.retention, stream.deletion) else {
        return Ok(false);
    };
    let Some(before_ms) = now_ms.checked_sub(seconds.saturating_mul(1000)) else {
        return Ok(false);
    };
    let links = state.chain(stream.id, stream.trim, 1)?;
    let end = links.first().and_then(|link| link.first_old_part(before_ms));
    Ok(end.is_some_and(|end| end > stream.trim))
}
