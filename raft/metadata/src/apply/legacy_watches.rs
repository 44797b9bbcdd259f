//! The registry and the limits of watches that were created below cluster version 6, which stay here until they are
//! deleted. A lookup reads one row for each length of prefix that the basin uses.

use millrace_api::id::BasinId;

use super::Outcome;
use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::watch::{PrefixLength, Watch};
use crate::refused::Refused;
use crate::state::table::{ReadTable, Streams, Table, WatchPrefixLengths, WatchPrefixes};
use crate::state::txn::Txn;

/// Most watches of one kind, scoped or not, that cover one name.
const OVERLAP_MAX: usize = 8;
/// Most prefixes within that of a new watch. Its creation reads them all.
const INNER_PREFIXES_MAX: usize = 10_000;

/// Chooses the limit that a new watch counts toward, or refuses it.
pub fn admit(txn: &Txn<'_>, basin: BasinId, watch: &mut Watch) -> Outcome<()> {
    // A copy also creates the watches of tenants with an operator's token.
    watch.is_scoped = watch.is_scoped || overlap(txn, basin, watch)? >= OVERLAP_MAX;
    if watch.is_scoped && overlap(txn, basin, watch)? >= OVERLAP_MAX {
        let why = format!(
            "too many watches cover the same stream names (the limit is {OVERLAP_MAX}, or twice that with a token \
             for the whole basin); read an existing watch, or delete one"
        );
        return Err(Refused::LimitReached(why).into());
    }
    Ok(())
}

/// The most watches of its kind that cover any one name within the prefix of a new watch.
fn overlap(txn: &Txn<'_>, basin: BasinId, new: &Watch) -> Outcome<usize> {
    let mut outer = 0;
    for id in View::new(txn).legacy_watches_of(basin, &new.spec.prefix)? {
        let watch = txn.row::<Streams>(&id)?.and_then(|it| it.watch);
        outer += usize::from(watch.is_some_and(|it| it.is_scoped == new.is_scoped));
    }
    let key = WatchPrefixes::key(&(basin, new.is_scoped, new.indexed_prefix().to_vec()));
    let inner = txn.rows::<WatchPrefixes>(&key, Some(&key), INNER_PREFIXES_MAX + 1)?;
    if inner.len() > INNER_PREFIXES_MAX {
        let why = format!(
            "a new watch can contain at most {INNER_PREFIXES_MAX} other watched prefixes; use a longer prefix"
        );
        return Err(Refused::LimitReached(why).into());
    }
    // In key order, a prefix comes right before those that it contains.
    let (mut most, mut enclosing) = (outer, Vec::<(Vec<u8>, usize)>::new());
    for ((_, _, prefix), watches) in inner {
        enclosing.retain(|(other, _)| prefix.starts_with(other));
        let depth = enclosing.last().map_or(outer, |(_, depth)| *depth) + watches.len();
        most = most.max(depth);
        enclosing.push((prefix, depth));
    }
    Ok(most)
}

/// Adds a watch, or removes a deleted one. Returns the change in the number of watches.
pub fn update(txn: &mut Txn<'_>, record: &StreamRecord, watch: &Watch) -> Result<i64, StoreError> {
    let key = (record.basin, watch.is_scoped, watch.indexed_prefix().to_vec());
    let mut watches = txn.row::<WatchPrefixes>(&key)?.unwrap_or_default();
    let before = watches.len() as i64;
    watches.retain(|id| *id != record.id);
    watches.extend(record.deletion.is_none().then_some(record.id));
    let change = watches.len() as i64 - before;
    write_list::<WatchPrefixes, _>(txn, &key, watches);

    let mut lengths = txn.row::<WatchPrefixLengths>(&record.basin)?.unwrap_or_default();
    let (is_scoped, len) = (watch.is_scoped, watch.indexed_prefix().len() as u32);
    let found = lengths
        .iter()
        .position(|it| (it.is_scoped, it.len) == (is_scoped, len));
    let watches = found
        .map_or(0, |at| lengths.remove(at).watches)
        .saturating_add_signed(change);
    lengths.extend((watches > 0).then_some(PrefixLength {
        is_scoped,
        len,
        watches,
    }));
    write_list::<WatchPrefixLengths, _>(txn, &record.basin, lengths);
    Ok(change)
}

fn write_list<T: Table<Row = Vec<I>>, I>(txn: &mut Txn<'_>, key: &T::Key, list: Vec<I>) {
    if list.is_empty() {
        txn.remove::<T>(key);
    } else {
        txn.write::<T>(key, &list);
    }
}
