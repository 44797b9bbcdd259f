//! Reads parts of an object that are of use only as a whole: the index of a run, and manifests.

use std::ops::Range;
use std::sync::Arc;

use millrace_api::segment::SegmentObjectId;
use millrace_wal::FormatError;

use super::{RELOADS_MAX, ReadError};
use crate::cache::{PageCache, copy_of, pages_of};

/// Reads `range` of an object through the cache and decodes it. The bytes are fetched again if they fail their check.
pub(super) async fn read<T>(
    cache: &Arc<PageCache>,
    (object, object_len): (SegmentObjectId, u64),
    range: Range<u64>,
    decode: impl Fn(&[u8]) -> Result<T, FormatError>,
) -> Result<T, ReadError> {
    let pages = pages_of(&range);
    let mut reloads = 0;
    loop {
        let found = cache.pages(object, object_len, pages.clone()).await?;
        let error = match decode(&copy_of(&found, &range)) {
            Ok(decoded) => return Ok(decoded),
            Err(error) => error,
        };
        tracing::warn!(%object, offset = range.start, %error, "index failed its integrity check");
        for (page, seen) in pages.clone().zip(&found) {
            cache.forget(object, page, seen).await;
        }
        if reloads == RELOADS_MAX {
            return Err(ReadError::Corrupt {
                object,
                offset: range.start,
                why: error.to_string(),
            });
        }
        reloads += 1;
    }
}
