//! Adjusts the state of the Durable Streams protocol to what may have happened after the backup.
//!
//! Producers and readers may be ahead of their stream, and streams may have been used. A cell below version 4 has no row
//! that this changes.

use millrace_api::bug::{Bug, planted};
use millrace_metadata::apply::{queue, rewrite};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::state::table::{ReadTable, StreamProducers};
use millrace_metadata::state::txn::Txn;
use millrace_raft::offline::Draft as Rows;
use millrace_server_base::env::Env;

/// Streams that are changed at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// Forgets all producers, invalidates offsets past each tail, and restarts TTLs, watches and queues.
pub async fn restart(rows: &Rows, env: &Env) -> Result<(), StoreError> {
    let mut after = None;
    loop {
        let page = rows.reader().streams_after(after, PAGE)?;
        let Some(last) = page.last() else { break };
        after = Some(last.id);
        restart_page(rows, &page, env)?;
        tokio::task::yield_now().await;
    }
    let mut after = None;
    while !planted(Bug::QueueRestoreKeepsPosition)
        && let Some(last) = rows.edit(|txn| queue::restart_queues(txn, after))?
    {
        after = Some(last);
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn restart_page(rows: &Rows, page: &[StreamRecord], env: &Env) -> Result<(), StoreError> {
    let mut txn = Txn::new(rows);
    for stream in page.iter().filter(|stream| stream.deletion.is_none()) {
        if stream.durable.is_some() || txn.row::<StreamProducers>(&stream.id)?.is_some() {
            rewrite::forget_producers(&mut txn, stream.id, stream.tail.seq_num, None)?;
        }
        if !planted(Bug::RestoreKeepsOffsets) {
            rewrite::renew_tags(&mut txn, stream.id, stream.tail.seq_num, env.random_u128())?;
        }
        if stream.watch.is_some() {
            rewrite::restart_watch(&mut txn, stream.id, env.random_u128())?;
        }
        if stream.deadline_ms.is_some() {
            rewrite::restart_ttl(&mut txn, stream.id, env.now_ms())?;
        }
    }
    rows.commit(txn.into_changes())
}
