//! Stores a stream's table of producers so that a flush costs about as much as its changes.
//!
//! A small table is one row. Changes to a large one collect in a second row, which is merged into the first when it is
//! large itself. A row for each producer would make every activation scan, and every purge delete, up to 1,024 rows.

use millrace_api::id::StreamId;

use crate::error::StoreError;
use crate::record::Producers;
use crate::state::kv::Read;
use crate::state::table::{ProducerChanges, ReadTable, StreamProducers, Table};
use crate::state::txn::Txn;
use crate::version::Feature;

/// A row with more producers is large. Part of the stored format.
const SMALL_MAX: usize = if cfg!(test) { 1 } else { 32 };

pub fn read(state: &dyn Read, stream: StreamId) -> Result<Option<Producers>, StoreError> {
    let mut table = state.row::<StreamProducers>(&stream)?;
    if let Some(table) = &mut table
        && let Some(changes) = state.row::<ProducerChanges>(&stream)?
    {
        table.merge(&changes);
    }
    Ok(table)
}

pub fn merge(txn: &mut Txn<'_>, stream: StreamId, changes: &Producers) -> Result<(), StoreError> {
    let earlier = txn.row::<ProducerChanges>(&stream)?;
    let has_earlier = earlier.is_some();
    let mut collected = earlier.unwrap_or_default();
    collected.merge(changes);
    let are_few = collected.entries.len() <= SMALL_MAX;
    if has_earlier && are_few {
        txn.write::<ProducerChanges>(&stream, &collected);
        return Ok(());
    }
    let mut table = txn.row::<StreamProducers>(&stream)?.unwrap_or_default();
    if are_few && table.entries.len() > SMALL_MAX && txn.version()?.has(Feature::ProducerChanges) {
        txn.write::<ProducerChanges>(&stream, &collected);
        return Ok(());
    }
    table.merge(&collected);
    txn.write::<StreamProducers>(&stream, &table);
    if has_earlier {
        txn.remove::<ProducerChanges>(&stream);
    }
    Ok(())
}

/// Writes no tombstones for a stream without producers.
pub fn remove(txn: &mut Txn<'_>, stream: StreamId) -> Result<(), StoreError> {
    if txn
        .get(StreamProducers::FAMILY, &StreamProducers::key(&stream))?
        .is_some()
    {
        txn.remove::<StreamProducers>(&stream);
        txn.remove::<ProducerChanges>(&stream);
    }
    Ok(())
}
