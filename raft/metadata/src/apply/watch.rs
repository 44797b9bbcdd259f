//! Creates watches and queues, and keeps the rows that lead to them from a stream's name.

use millrace_api::config::StreamConfig;
use millrace_api::durable::{ContentType, Tags};
use millrace_api::id::BasinId;

use super::{Outcome, basin, legacy_watches, outbox, quotas, stream};
use crate::command::{CreateMode, CreateStream, CreateWatch, Outcome as Did, Response};
use crate::error::StoreError;
use crate::record::queue::{QueueState, queue_pools, queue_tree};
use crate::record::tenant::{Creator, Pool};
use crate::record::watch::{Watch, watch_tree};
use crate::record::{DurableSettings, StreamRecord};
use crate::refused::Refused;
use crate::state::prefix_tree;
use crate::state::table::{PrefixNodes, QueueStates, ReadTable, Streams, WatchRevisions};
use crate::state::txn::Txn;

pub fn create(txn: &mut Txn<'_>, c: &CreateWatch, index: u64) -> Outcome<Response> {
    c.watch.validate().map_err(Refused::Invalid)?;
    let create = &c.create;
    let config = checked_config(create.config)?;
    stream::must_be_valid(&config)?;
    let basin = basin::active(txn, &create.basin)?;
    if stream::lookup(txn, &basin, &create.name)?.is_some() {
        let response = stream::create(txn, create)?;
        return match create.mode {
            CreateMode::Ensure => ensure(txn, &c.watch, response),
            _ => Ok(response),
        };
    }
    // An importing basin accepts watches, so that a copy has them before its clients arrive.
    let mut watch = c.watch.clone();
    match watch.creator {
        Some(creator) => {
            must_have_place(txn, pools(&watch, creator, basin.id), &watch)?;
            watch.is_without_deletions = !watch.is_queue();
        }
        None if watch.is_queue() => return Err(Refused::Invalid("a queue needs a creator".into()).into()),
        None => legacy_watches::admit(txn, basin.id, &mut watch)?,
    }
    let settings = DurableSettings {
        content_type: ContentType::new("application/json").expect("it is a media type"),
        expiry: None,
        tags: Tags::of(create.id),
        fork: None,
        has_first_append: false,
    };
    let mut record = StreamRecord {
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
    stream::insert(txn, &mut record)?;
    if let Some(most) = c.most {
        quotas::streams_must_be_within(txn, basin.id, most)?;
    }
    update_registry(txn, &record, index)?;
    if record.is_queue() {
        txn.write::<QueueStates>(&record.id, &QueueState::default());
    } else {
        outbox::announce_epoch(txn, record.id, index)?;
    }
    stream::answer(Did::Created, record)
}

/// Checks the kind, the prefix and the suffix of the existing stream in `response`, and sets a queue's attempts.
fn ensure(txn: &mut Txn<'_>, wanted: &Watch, mut response: Response) -> Outcome<Response> {
    if let Response::Stream(reply) = &mut response {
        let found = reply.stream.watch.as_mut();
        let Some(found) = found
            .filter(|it| (&it.spec, &it.suffix, it.kind()) == (&wanted.spec, &wanted.suffix, wanted.kind()))
        else {
            let (name, kind) = (&reply.stream.name, wanted.kind());
            let filter = if wanted.is_queue() {
                "prefix and suffix"
            } else {
                "prefix"
            };
            let why =
                format!("stream {name:?} exists, but is not a {kind} with this {filter}; delete it first");
            return Err(Refused::Invalid(why).into());
        };
        if found.max_attempts != wanted.max_attempts {
            (found.max_attempts, reply.outcome) = (wanted.max_attempts, Did::Updated);
            txn.write::<Streams>(&reply.stream.id, &reply.stream);
        }
    }
    Ok(response)
}

fn pools(watch: &Watch, creator: Creator, basin: BasinId) -> Vec<Pool> {
    if watch.is_queue() {
        queue_pools(creator, basin)
    } else {
        creator.pools(basin)
    }
}

/// [`Watch::config`], unless the request contradicts a fixed value.
pub fn checked_config(requested: StreamConfig) -> Outcome<StreamConfig> {
    Ok(Watch::checked_config(requested).map_err(|why| Refused::Invalid(why.into()))?)
}

fn must_have_place(txn: &Txn<'_>, pools: Vec<Pool>, watch: &Watch) -> Outcome<()> {
    for Pool { tree, most, owners } in pools {
        if prefix_tree::Reader::new(txn).overlap(tree, watch.indexed_prefix())? >= most {
            let (kinds, remedy) = if watch.is_queue() {
                ("queues", "add workers to an existing queue")
            } else {
                ("watches", "read an existing watch")
            };
            let why = format!(
                "too many {kinds} cover the same stream names: the limit is {most} {kinds} of {owners}; {remedy}, or \
                 delete one"
            );
            return Err(Refused::LimitReached(why).into());
        }
    }
    Ok(())
}

/// Registers a watch or queue under its prefix, or removes a deleted one. Idempotent, and does nothing for other streams.
pub fn update_registry(txn: &mut Txn<'_>, record: &StreamRecord, index: u64) -> Result<(), StoreError> {
    let Some(watch) = record.watch.as_deref() else {
        return Ok(());
    };
    let change = match watch.creator {
        Some(creator) => {
            let trees = [watch_tree(record.basin), queue_tree(record.basin)];
            let (all, prefix) = (trees[usize::from(watch.is_queue())], watch.indexed_prefix());
            let is_live = record.deletion.is_none();
            for pool in pools(watch, creator, record.basin) {
                prefix_tree::set(txn, pool.tree, prefix, record.id, is_live)?;
            }
            let has_changed = prefix_tree::set(txn, all, prefix, record.id, is_live)?;
            let root = |tree| txn.row::<PrefixNodes>(&(tree, Vec::new()));
            match root(trees[0])?.or(root(trees[1])?) {
                Some(_) => txn.write::<WatchRevisions>(&record.basin, &index),
                None => txn.remove::<WatchRevisions>(&record.basin),
            }
            i64::from(has_changed) * if is_live { 1 } else { -1 }
        }
        None => legacy_watches::update(txn, record, watch)?,
    };
    outbox::edit_totals(txn, |totals| {
        let count = if watch.is_queue() {
            &mut totals.queues
        } else {
            &mut totals.watches
        };
        *count = count.saturating_add_signed(change);
    })
}
