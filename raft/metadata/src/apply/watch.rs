//! Creates watches, and keeps the rows that lead from a stream's name to its watches.

use millrace_api::config::{StreamConfig, TimestampingMode};
use millrace_api::durable::{ContentType, Tags};
use millrace_api::id::BasinId;

use super::{Outcome, basin, outbox, quotas, stream};
use crate::command::{CreateMode, CreateStream, CreateWatch, Outcome as Did, Response};
use crate::error::StoreError;
use crate::query::View;
use crate::record::watch::{PrefixLength, Watch};
use crate::record::{DurableSettings, StreamRecord};
use crate::refused::Refused;
use crate::state::table::{ReadTable, Streams, Table, WatchPrefixLengths, WatchPrefixes};
use crate::state::txn::Txn;

/// Most watches of one kind, scoped or not, that cover one name.
const OVERLAP_MAX: usize = 8;
/// Most prefixes within that of a new watch. Its creation reads them all.
const INNER_PREFIXES_MAX: usize = 10_000;

pub fn create(txn: &mut Txn<'_>, c: &CreateWatch, index: u64) -> Outcome<Response> {
    c.watch.spec.validate().map_err(Refused::Invalid)?;
    let create = &c.create;
    let config = checked_config(create.config)?;
    stream::must_be_valid(&config)?;
    let basin = basin::active(txn, &create.basin)?;
    if let Some(found) = stream::lookup(txn, &basin, &create.name)? {
        let response = stream::create(txn, create)?;
        if create.mode == CreateMode::Ensure && found.watch.is_none_or(|it| it.spec != c.watch.spec) {
            let why = format!(
                "stream {:?} exists, but is not a watch with this prefix; delete it first",
                create.name
            );
            return Err(Refused::Invalid(why).into());
        }
        return Ok(response);
    }
    // An importing basin accepts watches, so that a copy has them before its clients arrive.
    let mut watch = c.watch.clone();
    // A copy also creates the watches of tenants with an operator's token.
    watch.is_scoped = watch.is_scoped || overlap(txn, basin.id, &watch)? >= OVERLAP_MAX;
    if watch.is_scoped && overlap(txn, basin.id, &watch)? >= OVERLAP_MAX {
        let why = format!(
            "too many watches cover the same stream names (the limit is {OVERLAP_MAX}, or twice that with a token \
             for the whole basin); read an existing watch, or delete one"
        );
        return Err(Refused::LimitReached(why).into());
    }
    let settings = DurableSettings {
        content_type: ContentType::new("application/json").expect("it is a media type"),
        expiry: None,
        tags: Tags::of(create.id),
        fork: None,
        has_first_append: false,
    };
    let record = StreamRecord {
        cipher: None,
        durable: Some(Box::new(settings)),
        watch: Some(Box::new(watch)),
        ..stream::blank(
            &CreateStream {
                config,
                ..create.clone()
            },
            &basin,
        )
    };
    stream::insert(txn, &record)?;
    if let Some(most) = c.most {
        quotas::streams_must_be_within(txn, basin.id, most)?;
    }
    update_registry(txn, &record)?;
    outbox::announce_epoch(txn, record.id, index)?;
    stream::answer(Did::Created, record)
}

/// [`Watch::config`], unless the request contradicts a fixed value.
pub fn checked_config(requested: StreamConfig) -> Outcome<StreamConfig> {
    let why = if requested
        .delete_on_empty_min_age_secs
        .is_some_and(|secs| secs > 0)
    {
        "a watch cannot have delete-on-empty"
    } else if requested
        .timestamping_mode
        .is_some_and(|mode| mode != TimestampingMode::Arrival)
        || requested.timestamping_uncapped == Some(true)
    {
        "a watch always has arrival timestamps"
    } else {
        return Ok(Watch::config(requested));
    };
    Err(Refused::Invalid(why.into()).into())
}

/// The most watches of its kind that cover any one name within the prefix of a new watch.
fn overlap(txn: &Txn<'_>, basin: BasinId, new: &Watch) -> Outcome<usize> {
    let mut outer = 0;
    for id in View::new(txn).watches_of(basin, &new.spec.prefix)? {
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

/// Registers a watch under its prefix, or removes a deleted one. Idempotent, and does nothing for other streams.
pub fn update_registry(txn: &mut Txn<'_>, record: &StreamRecord) -> Result<(), StoreError> {
    let Some(watch) = record.watch.as_deref() else {
        return Ok(());
    };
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
    outbox::edit_totals(txn, |totals| {
        totals.watches = totals.watches.saturating_add_signed(change);
    })
}

fn write_list<T: Table<Row = Vec<I>>, I>(txn: &mut Txn<'_>, key: &T::Key, list: Vec<I>) {
    if list.is_empty() {
        txn.remove::<T>(key);
    } else {
        txn.write::<T>(key, &list);
    }
}
