//! Adjusts the state of the Durable Streams protocol. A cell below version 4 has no stream that this changes.

use futures::future::try_join_all;
use millrace_api::id::StreamId;
use millrace_metadata::command::{ForgetProducers, RenewStream};
use millrace_metadata::version::Feature;
use millrace_raft::group::Meta;

use super::plan::Remainder;

/// Streams that are changed at a time.
const PAGE: usize = 256;

/// A producer whose appends are lost would otherwise be told of a gap that it cannot fill. The command also invalidates
/// the offsets of the lost records.
pub async fn forget_producers(meta: &Meta, affected: &[(StreamId, Remainder)]) -> anyhow::Result<()> {
    let state = meta.state();
    let renews_tags = state.version()?.has(Feature::RenewedTags);
    for page in affected.chunks(PAGE) {
        let mut proposals = Vec::new();
        for &(stream, remainder) in page {
            let Some(record) = state.stream_by_id(stream)?.filter(|it| it.deletion.is_none()) else {
                continue;
            };
            if renews_tags
                || record.durable.is_some()
                || remainder.has_stamps
                || state.producers(stream)?.is_some()
            {
                let through = remainder.next;
                proposals.push(meta.propose(ForgetProducers {
                    stream,
                    through,
                    takeover: None,
                }));
            }
        }
        try_join_all(proposals).await?;
    }
    Ok(())
}

/// The streams could not be used while the node refused to start.
pub async fn restart_ttls(meta: &Meta, now_ms: u64) -> anyhow::Result<()> {
    let mut after = None;
    loop {
        let page = meta.state().streams_after(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.id);
        let with_ttl: Vec<_> = page.iter().filter_map(|it| it.ttl_ms().map(|_| it.id)).collect();
        let renew = |stream| meta.propose(RenewStream { stream, now_ms });
        try_join_all(with_ttl.into_iter().map(renew)).await?;
    }
}
