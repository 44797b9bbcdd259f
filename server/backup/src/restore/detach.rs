//! Removes from the rows of a backup all that belongs to the old cell's nodes and stores.
//!
//! | rows | become |
//! |---|---|
//! | cell, zones | those of the new stores |
//! | nodes, their usage reports and declared settings | none |
//! | channels | free, with nothing to replay. Epochs and flushes count on, so new objects get new keys. Closing ones are open |
//! | open streams | dormant at their flushed tail, with all writers forgotten |
//! | dead objects | none: a backup does not have them |
//! | account | detached, and without its secret |
//! | stream index, erasure marks | none: the new cell builds them again |
//! | prefixes and outboxes of watches | none: each watch is registered again, with a new epoch |
//! | queues | registered again, with their positions and without leases |
//!
//! Deletions, imports and the log index stay as they are, and the new cell continues them.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, Epoch, FlushSeq};
use millrace_metadata::apply::detach_account;
use millrace_metadata::error::StoreError;
use millrace_metadata::record::{ChannelPhase, ChannelRow, Slot, StreamRecord};
use millrace_metadata::state::keys::{Family, key_after};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{
    self, AccessTokenIds, AccessTokens, BasinHolders, CellTable, Channels, ExpiringTokens, IssuedTokens,
    ReadTable, RootSecrets, SegmentObjects, StoredUsage, StreamCounts, Streams, Table, TokenHoldings, Usage,
    Zones,
};
use millrace_metadata::state::txn::{Changes, Txn};
use millrace_raft::offline::Draft as Rows;
use millrace_server_base::config::STANDARD_ZONE;
use millrace_server_stores::standard::NO_STORE;
use tokio::task::yield_now;

use super::{Layout, Marked, RestoreError};

/// Rows that are read and changed at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// Prefixes of the keys that stay in the `system` family. A key in neither list is refused, so a new kind of row must
/// be added to one.
const KEPT: &[&[u8]] = &[
    table::ACCOUNT,
    table::APPLIED,
    table::CELL,
    table::VERSION,
    table::SECURITY,
    table::SECURITY_SET,
    // The backup may have changes whose events it lacks.
    table::AuditRuns::PREFIX,
    AccessTokens::PREFIX,
    AccessTokenIds::PREFIX,
    ExpiringTokens::PREFIX,
    RootSecrets::PREFIX,
    IssuedTokens::PREFIX,
    TokenHoldings::PREFIX,
    BasinHolders::PREFIX,
    StreamCounts::PREFIX,
    table::StreamProducers::PREFIX,
    table::ProducerChanges::PREFIX,
    table::ReplacedStreams::PREFIX,
    table::QUEUE,
    Usage::PREFIX,
    StoredUsage::PREFIX,
];
const DROPPED: &[&[u8]] = &[
    table::ERASURE,
    table::WATCH,
    table::UPTIME,
    table::USAGE_REPORTS,
    table::DeclaredSettings::PREFIX,
    table::STREAM_INDEX,
    table::STREAM_INDEX_PROGRESS,
];

pub async fn detach(rows: &Rows, layout: &Layout, now_ms: u64) -> Result<(), RestoreError> {
    for family in Family::ALL {
        match family {
            Family::Epochs if planted(Bug::RestoreKeepsCheckpoint) => {}
            Family::Zones
            | Family::Nodes
            | Family::Epochs
            | Family::ChannelStreamlets
            | Family::DeadObjects => {
                retain(rows, family, |_| Ok(false)).await?;
            }
            Family::System => retain(rows, family, is_kept).await?,
            Family::Channels => {
                edit::<Channels>(rows, &[], |txn, id, row| {
                    txn.write::<Channels>(&id, &freed(row, layout));
                })
                .await?;
            }
            Family::Streams => {
                edit::<Streams>(rows, &[], |txn, _, stream| close(txn, stream, now_ms)).await?;
            }
            Family::SegmentObjects => {
                edit::<SegmentObjects>(rows, &[], |txn, id, row| {
                    if row.death.is_some() {
                        txn.remove::<SegmentObjects>(&id);
                    }
                })
                .await?;
            }
            Family::Basins
            | Family::BasinIds
            | Family::DeletingBasins
            | Family::StreamNames
            | Family::DeletingStreams
            | Family::Segments
            | Family::TrimmedStreams
            | Family::Manifests => {}
        }
    }
    Ok(())
}

/// Registers the new cell and its stores.
pub fn attach(rows: &Rows, stores: &Marked) -> Result<(), StoreError> {
    let mut txn = Txn::new(rows);
    detach_account(&mut txn)?;
    txn.write::<CellTable>(&(), &stores.cell);
    if stores.store.is_none() {
        txn.write::<Zones>(&STANDARD_ZONE, &NO_STORE);
    }
    for (zone, zone_gen) in &stores.zones {
        txn.write::<Zones>(zone, zone_gen);
    }
    rows.commit(txn.into_changes())
}

fn is_kept(key: &[u8]) -> Result<bool, RestoreError> {
    let is_among = |prefixes: &[&[u8]]| prefixes.iter().any(|prefix| key.starts_with(prefix));
    if is_among(KEPT) || is_among(DROPPED) {
        Ok(is_among(KEPT))
    } else {
        Err(RestoreError::UnknownRow(key.escape_ascii().to_string()))
    }
}

/// Like a channel that was never assigned, but with its counters.
fn freed(mut row: ChannelRow, layout: &Layout) -> ChannelRow {
    row.class = layout.class(row.class);
    row.owner = None;
    // The new cell has its own nodes and load, and may be a standalone node, which closes nothing.
    row.phase = match row.phase {
        ChannelPhase::Retired { .. } => ChannelPhase::Retired { pinned: false },
        ChannelPhase::Open | ChannelPhase::Closing { .. } => ChannelPhase::Open,
    };
    if planted(Bug::RestoreReusesEpochs) {
        (row.epoch, row.flush_seq) = (Epoch(0), FlushSeq(0));
    }
    if !planted(Bug::RestoreKeepsCheckpoint) {
        row.sealed_through = row.epoch;
        row.checkpoint = Slot {
            epoch: Epoch(row.epoch.0 + 1),
            slot: ChunkSeq(0),
        };
    }
    row
}

fn close(txn: &mut Txn<'_>, mut stream: StreamRecord, now_ms: u64) {
    let Some(open) = stream.open.take() else { return };
    stream.last_closed = open.streamlet;
    // Only the chunks knew which writer appended what.
    stream.forgotten = stream.tail.seq_num;
    stream.empty_since_ms = (stream.trim == stream.tail.seq_num).then_some(now_ms);
    txn.write::<Streams>(&stream.id, &stream);
}

pub(super) async fn retain(
    rows: &Rows,
    family: Family,
    keep: fn(&[u8]) -> Result<bool, RestoreError>,
) -> Result<(), RestoreError> {
    let mut from = Vec::new();
    loop {
        let page = rows.scan(family, &from, None, PAGE)?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        from = key_after(last);
        let mut changes = Changes::new();
        for (key, _) in page {
            if !keep(&key)? {
                changes.insert((family, key), None);
            }
        }
        rows.commit(changes)?;
        yield_now().await;
    }
}

/// Calls `change` for each row of a table. `prefix` is empty if the table has a family to itself.
pub(super) async fn edit<T: Table>(
    rows: &Rows,
    prefix: &[u8],
    change: impl Fn(&mut Txn<'_>, T::Key, T::Row),
) -> Result<(), StoreError> {
    let mut after: Option<Vec<u8>> = None;
    loop {
        after = edit_page::<T>(rows, prefix, after.as_deref(), &change)?;
        if after.is_none() {
            return Ok(());
        }
        yield_now().await;
    }
}

/// Returns the last key of the page.
fn edit_page<T: Table>(
    rows: &Rows,
    prefix: &[u8],
    after: Option<&[u8]>,
    change: &impl Fn(&mut Txn<'_>, T::Key, T::Row),
) -> Result<Option<Vec<u8>>, StoreError> {
    let page = rows.rows::<T>(prefix, after, PAGE)?;
    let last = page.last().map(|(key, _)| T::key(key));
    let mut txn = Txn::new(rows);
    for (key, row) in page {
        change(&mut txn, key, row);
    }
    rows.commit(txn.into_changes())?;
    Ok(last)
}
