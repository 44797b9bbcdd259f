//! Waits until the disk has room for the segments of a flush.
//!
//! Appends stop early enough for their flush, so this waits only if another program has taken the room, or on a disk that
//! was filled without a reserve. There the chunks may be most of what is on the disk. Deleting their stream has to be a way
//! out, so a flush that waits leaves out the streams that were deleted since it began.

use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::id::ChannelId;
use millrace_raft::group::Meta;
use millrace_server_base::space::{Reservation, Space};
use tokio::time::sleep;

use super::gather::StreamRecords;

const PAUSE: Duration = Duration::from_millis(250);
/// The wait is logged after the first pause, and again after this many.
const PAUSES_PER_WARNING: u32 = 240;

/// `None` if the share does not fit at the moment.
pub fn reserve(space: &Space, share: &[StreamRecords]) -> Option<Reservation> {
    space.reserve_for_flush(bytes(share))
}

/// Returns when what is left of the share fits.
pub async fn wait(
    space: &Space,
    meta: &Meta,
    channel: ChannelId,
    share: &mut Vec<StreamRecords>,
) -> Reservation {
    let mut pauses = 0;
    loop {
        share.retain(|records| !is_closed(meta, records));
        if let Some(reservation) = reserve(space, share) {
            return reservation;
        }
        if pauses % PAUSES_PER_WARNING == 1 {
            tracing::warn!(%channel, needs = %ByteSize::b(bytes(share)),
                "disk full: a flush is waiting for space. Delete streams or free disk space; trims take \
                 effect only after the flush");
        }
        pauses += 1;
        sleep(PAUSE).await;
    }
}

fn bytes(share: &[StreamRecords]) -> u64 {
    share.iter().map(StreamRecords::bytes).sum()
}

/// Whether `CommitFlush` would ignore the records, because their streamlet is closed for good.
fn is_closed(meta: &Meta, records: &StreamRecords) -> bool {
    // Records are kept if the metadata cannot be read.
    meta.state().stream_by_id(records.cut.stream).is_ok_and(|stream| {
        let open = stream.and_then(|stream| stream.open);
        open.is_none_or(|open| open.streamlet != records.cut.streamlet)
    })
}
