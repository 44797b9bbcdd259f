//! Creates watches, and keeps the rows that lead from a stream's name to its watches.

use millrace_api::config::StreamConfig;
use millrace_api::durable::{ContentType, Tags};

use super::{Outcome, basin, legacy_watches, outbox, quotas, stream};
use crate::command::{CreateMode, CreateStream, CreateWatch, Outcome as Did, Response};
use crate::error::StoreError;
use crate::record::tenant::Pool;
use crate::record::watch::{Watch, watch_tree};
use crate::record::{DurableSettings, StreamRecord};
use crate::refused::Refused;
use crate::state::prefix_tree;
use crate::state::table::{PrefixNodes, ReadTable, WatchRevisions};
use crate::state::txn::Txn;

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
    match watch.creator {
        Some(creator) => {
            must_have_place(txn, creator.pools(basin.id), &watch)?;
            watch.is_without_deletions = true;
        }
        None => legacy_watches::admit(txn, basin.id, &mut watch)?,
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
    update_registry(txn, &record, index)?;
    outbox::announce_epoch(txn, record.id, index)?;
    stream::answer(Did::Created, record)
}

/// [`Watch::config`], unless the request contradicts a fixed value.
pub fn checked_config(requested: StreamConfig) -> Outcome<StreamConfig> {
    Ok(Watch::checked_config(requested).map_err(|why| Refused::Invalid(why.into()))?)
}

fn must_have_place(txn: &Txn<'_>, pools: Vec<Pool>, watch: &Watch) -> Outcome<()> {
    for Pool { tree, most, owners } in pools {
        if prefix_tree::Reader::new(txn).overlap(tree, watch.indexed_prefix())? >= most {
            let why = format!(
                "too many watches cover the same stream names: the limit is {most} watches of {owners}; read an \
                 existing watch, or delete one"
            );
            return Err(Refused::LimitReached(why).into());
        }
    }
    Ok(())
}

/// Registers a watch under its prefix, or removes a deleted one. Idempotent, and does nothing for other streams.
pub fn update_registry(txn: &mut Txn<'_>, record: &StreamRecord, index: u64) -> Result<(), StoreError> {
    let Some(watch) = record.watch.as_deref() else {
        return Ok(());
    };
    let change = match watch.creator {
        Some(creator) => {
            let (all, prefix) = (watch_tree(record.basin), watch.indexed_prefix());
            let is_live = record.deletion.is_none();
            for pool in creator.pools(record.basin) {
                prefix_tree::set(txn, pool.tree, prefix, record.id, is_live)?;
            }
            let has_changed = prefix_tree::set(txn, all, prefix, record.id, is_live)?;
            match txn.row::<PrefixNodes>(&(all, Vec::new()))? {
                Some(_) => txn.write::<WatchRevisions>(&record.basin, &index),
                None => txn.remove::<WatchRevisions>(&record.basin),
            }
            i64::from(has_changed) * if is_live { 1 } else { -1 }
        }
        None => legacy_watches::update(txn, record, watch)?,
    };
    outbox::edit_totals(txn, |totals| {
        totals.watches = totals.watches.saturating_add_signed(change);
    })
}
