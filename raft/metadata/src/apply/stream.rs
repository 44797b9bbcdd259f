//! Streams: creation, new settings, the mark of deletion.

use millrace_api::bug::{Bug, planted};
use millrace_api::config::{Named, ResolvedStreamConfig, StreamConfig, StreamReconfiguration};
use millrace_api::id::{Epoch, StreamletId};
use millrace_api::name::{ClassName, StreamName};

use super::Outcome;
use super::basin::name_after;
use super::{basin, channel, durable, quotas, segments, watch};
use crate::command::{
    CreateMode, CreateStream, DeleteEmptyStream, DeleteStream, Outcome as Did, ReconfigureStream, Response,
    StreamProvisioned,
};
use crate::error::StoreError;
use crate::record::watch::Watch;
use crate::record::{BasinRecord, Deletion, Fencing, StreamEntry, StreamRecord};
use crate::refused::Refused;
use crate::state::table::{DeletingStreams, ReadTable, StreamNames, Streams};
use crate::state::txn::Txn;
use crate::version::Feature;

pub fn create(txn: &mut Txn<'_>, c: &CreateStream) -> Outcome<Response> {
    Ok(create_or_find(txn, c)?.0)
}

/// Also returns whether the name was free. The response to a repeated command does not show that.
pub fn create_or_find(txn: &mut Txn<'_>, c: &CreateStream) -> Outcome<(Response, bool)> {
    must_be_valid(&c.config)?;
    let basin = basin::find(txn, &c.basin)?;
    let found = lookup(txn, &basin, &c.name)?;
    must_not_be_reserved(&basin, found.as_ref())?;
    if let (CreateMode::Auto, Some(stream)) = (c.mode, &found)
        && stream.deletion.is_none()
    {
        let outcome = if stream.id == c.id {
            Did::Created
        } else {
            Did::Noop
        };
        return Ok((answer(outcome, stream.clone())?, false));
    }
    if basin.deleted_at_ms.is_some() {
        return Err(Refused::BasinDeletionPending(c.basin.clone()).into());
    }
    match found {
        None => Ok((new(txn, c, &basin)?, true)),
        Some(stream) if stream.deletion.is_some() => {
            Err(Refused::StreamDeletionPending(c.name.clone()).into())
        }
        Some(stream) => Ok((existing(txn, c, &basin, stream)?, false)),
    }
}

fn new(txn: &mut Txn<'_>, c: &CreateStream, basin: &BasinRecord) -> Outcome<Response> {
    let mut stream = blank(c, basin);
    insert(txn, &mut stream)?;
    answer(Did::Created, stream)
}

/// Adds a stream whose name is free.
pub fn insert(txn: &mut Txn<'_>, stream: &mut StreamRecord) -> Outcome<()> {
    if txn.row::<Streams>(&stream.id)?.is_some() {
        return Err(Refused::IdTaken.into());
    }
    stream.checks_key =
        (stream.cipher.is_some() && txn.version()?.has(Feature::KeyChecks)) || planted(Bug::RowTooNew);
    write(txn, stream);
    quotas::stream_changed(txn, stream, 1)
}

/// The record of a new stream.
pub fn blank(c: &CreateStream, basin: &BasinRecord) -> StreamRecord {
    let request_key = match c.mode {
        CreateMode::CreateOnly { request_key } => request_key,
        CreateMode::Ensure | CreateMode::Auto => None,
    };
    let Named { config, class_name } = resolve(&c.config, c.class_name.clone(), basin);
    StreamRecord {
        id: c.id,
        basin: basin.id,
        name: c.name.clone(),
        config,
        class_name,
        cipher: basin.config.stream_cipher,
        checks_key: false,
        created_at_ms: c.now_ms,
        request_key,
        tail: Default::default(),
        fencing: Fencing::default(),
        trim: 0,
        forgotten: 0,
        open: None,
        last_closed: StreamletId(0),
        deletion: None,
        empty_since_ms: Some(c.now_ms),
        segments: Some(0),
        unpacked_through: 0,
        import: None,
        durable: None,
        deadline_ms: None,
        fork_of: None,
        forks: 0,
        tags: None,
        counts_while_deleted: false,
        watch: None,
    }
}

fn existing(
    txn: &mut Txn<'_>,
    c: &CreateStream,
    basin: &BasinRecord,
    stream: StreamRecord,
) -> Outcome<Response> {
    match c.mode {
        // The id is random, so this is the same command, proposed again because its outcome was unknown.
        _ if stream.id == c.id => answer(Did::Created, stream),
        CreateMode::CreateOnly { request_key } => {
            if request_key.is_some() && stream.request_key == request_key {
                answer(Did::Noop, stream)
            } else {
                Err(Refused::StreamExists(c.name.clone()).into())
            }
        }
        CreateMode::Ensure => {
            let config = if stream.watch.is_some() {
                Watch::config(c.config)
            } else {
                c.config
            };
            let mut wanted = resolve(&config, c.class_name.clone(), basin);
            if txn.version()?.has(Feature::KeptRetention) {
                keep_omitted(&stream, &c.config, &mut wanted.config);
            }
            let now_ms = txn.version()?.has(Feature::EmptyTimerReset).then_some(c.now_ms);
            replace_config(txn, stream, wanted, now_ms)
        }
        CreateMode::Auto => answer(Did::Noop, stream),
    }
}

/// An omitted field deletes nothing sooner. As in S2, it still resets the retention of an unused stream.
fn keep_omitted(stream: &StreamRecord, asked: &StreamConfig, wanted: &mut ResolvedStreamConfig) {
    if asked.retention.is_none() && !stream.is_unused() && stream.retains_at_least(wanted.retention) {
        wanted.retention = stream.config.retention;
    }
    if asked.delete_on_empty_min_age_secs.is_none()
        && stream.survives_empty_at_least(wanted.delete_on_empty_min_age_secs)
    {
        wanted.delete_on_empty_min_age_secs = stream.config.delete_on_empty_min_age_secs;
    }
}

pub fn reconfigure(txn: &mut Txn<'_>, c: &ReconfigureStream) -> Outcome<Response> {
    let basin = basin::active(txn, &c.basin)?;
    let found = lookup(txn, &basin, &c.name)?;
    must_not_be_reserved(&basin, found.as_ref())?;
    let mut stream = found.ok_or_else(|| Refused::StreamNotFound(c.name.clone()))?;
    if stream.deletion.is_some() {
        return Err(Refused::StreamDeletionPending(c.name.clone()).into());
    }
    let change: StreamReconfiguration = c.change;
    let mut wanted = change.apply(&stream.config.into());
    if stream.watch.is_some() {
        wanted = watch::checked_config(wanted)?;
    }
    must_be_valid(&wanted)?;
    let class_name = name_after(
        change.storage_class,
        stream.class_name.as_ref(),
        c.class_name.as_ref(),
    );
    if let Some(max_attempts) = c.max_attempts {
        let not_a_queue = || Refused::Invalid(format!("stream {:?} is not a queue", c.name));
        let queue = stream
            .watch
            .as_mut()
            .filter(|it| it.is_queue())
            .ok_or_else(not_a_queue)?;
        queue.max_attempts = Some(max_attempts);
        queue.validate().map_err(Refused::Invalid)?;
        txn.write::<Streams>(&stream.id, &stream);
    }
    replace_config(txn, stream, resolve(&wanted, class_name, &basin), c.now_ms)
}

/// What a stream gets, with the basin's defaults for what was not chosen. Who asks for a class that is not there has
/// chosen a name, and none of those that serve.
fn resolve(
    asked: &StreamConfig,
    class_name: Option<ClassName>,
    basin: &BasinRecord,
) -> Named<ResolvedStreamConfig> {
    Named {
        config: asked.resolve(&basin.config.default_stream_config),
        class_name: match asked.storage_class {
            Some(_) => class_name,
            None => class_name.or_else(|| basin.class_name.clone()),
        },
    }
}

/// Replaces the configuration if it is another one.
///
/// An empty stream is not deleted before it has been empty for the whole time since delete-on-empty was changed. At
/// version 1 of the cluster `now_ms` is `None`, and the time before the change counts, too.
fn replace_config(
    txn: &mut Txn<'_>,
    mut stream: StreamRecord,
    Named { config, class_name }: Named<ResolvedStreamConfig>,
    now_ms: Option<u64>,
) -> Outcome<Response> {
    if stream.config == config && stream.class_name == class_name {
        return answer(Did::Noop, stream);
    }
    if stream.config.delete_on_empty_min_age_secs != config.delete_on_empty_min_age_secs {
        stream.empty_since_ms = stream
            .empty_since_ms
            .map(|since| since.max(now_ms.unwrap_or(since)));
    }
    stream.config = config;
    stream.class_name = class_name;
    txn.write::<Streams>(&stream.id, &stream);
    answer(Did::Updated, stream)
}

pub fn delete(txn: &mut Txn<'_>, c: &DeleteStream, index: u64) -> Outcome<Response> {
    let basin = basin::find(txn, &c.basin)?;
    let found = lookup(txn, &basin, &c.name)?.filter(|stream| c.id.is_none_or(|meant| meant == stream.id));
    let stream = found.ok_or_else(|| Refused::StreamNotFound(c.name.clone()))?;
    if stream.deletion.is_some() {
        return answer(Did::Noop, stream);
    }
    must_not_be_reserved(&basin, Some(&stream))?;
    let stream = mark(txn, stream, c.now_ms, index)?;
    answer(Did::Updated, stream)
}

pub fn delete_empty(txn: &mut Txn<'_>, c: &DeleteEmptyStream, index: u64) -> Outcome<Response> {
    let stream = txn.row::<Streams>(&c.stream)?.ok_or(Refused::StreamGone)?;
    if stream.deletion.is_some() {
        return answer(Did::Noop, stream);
    }
    let is_empty = stream.open.is_none()
        && stream.trim == stream.tail.seq_num
        && segments::first_end(txn, stream.id)?.is_none();
    let is_empty = is_empty || planted(Bug::DeletedUnlessEmpty);
    if !is_empty || !is_due(&stream, c.now_ms) {
        return Err(Refused::NotEmpty.into());
    }
    let stream = mark(txn, stream, c.now_ms, index)?;
    answer(Did::Updated, stream)
}

/// Whether the stream has been empty for as long as its delete-on-empty setting asks.
fn is_due(stream: &StreamRecord, now_ms: u64) -> bool {
    let min_age_secs = stream.config.delete_on_empty_min_age_secs;
    let due = stream
        .empty_since_ms
        .zip(min_age_secs.checked_mul(1000))
        .and_then(|(since, age)| since.checked_add(age));
    min_age_secs > 0 && due.is_some_and(|due| due <= now_ms)
}

/// Marks a stream as deleting and queues it for its purge.
pub fn mark(txn: &mut Txn<'_>, mut stream: StreamRecord, now_ms: u64, index: u64) -> Outcome<StreamRecord> {
    let channel_epoch = match stream.open {
        Some(open) => channel::channel(txn, open.channel)?.epoch,
        None => Epoch(0),
    };
    stream.deletion = Some(Deletion {
        at_ms: now_ms,
        log_index: index,
        channel_epoch,
    });
    watch::update_registry(txn, &stream, index)?;
    durable::release_sources(txn, &mut stream)?;
    stream.counts_while_deleted = stream.forks > 0 && txn.version()?.has(Feature::CountedForkSources);
    write(txn, &stream);
    txn.write::<DeletingStreams>(&(index, stream.id), &());
    if !stream.counts_while_deleted {
        quotas::stream_changed(txn, &stream, -1)?;
    }
    Ok(stream)
}

/// The stream with this name, deleting or not.
pub fn lookup(
    txn: &Txn<'_>,
    basin: &BasinRecord,
    name: &StreamName,
) -> Result<Option<StreamRecord>, StoreError> {
    match txn.row::<StreamNames>(&(basin.id, name.clone()))? {
        Some(entry) => by_entry(txn, &entry).map(Some),
        None => Ok(None),
    }
}

/// The record behind a name.
pub fn by_entry(txn: &Txn<'_>, entry: &StreamEntry) -> Result<StreamRecord, StoreError> {
    txn.row::<Streams>(&entry.id)?.ok_or_else(|| {
        StoreError::corrupt(
            "stream_names",
            format_args!("{:?} refers to a missing stream", entry.name),
        )
    })
}

/// Writes the record of the stream, and its entry in listings.
fn write(txn: &mut Txn<'_>, stream: &StreamRecord) {
    let entry = StreamEntry {
        name: stream.name.clone(),
        id: stream.id,
        created_at_ms: stream.created_at_ms,
        deleted_at_ms: stream.deletion.map(|deletion| deletion.at_ms),
        cipher: stream.cipher,
    };
    txn.write::<StreamNames>(&(stream.basin, stream.name.clone()), &entry);
    txn.write::<Streams>(&stream.id, stream);
}

fn must_not_be_reserved(basin: &BasinRecord, found: Option<&StreamRecord>) -> Outcome<()> {
    if basin.reserves_for_import(found) {
        Err(Refused::Importing.into())
    } else {
        Ok(())
    }
}

pub fn must_be_valid(config: &StreamConfig) -> Outcome<()> {
    Ok(config
        .validate()
        .map_err(|error| Refused::Invalid(error.to_string()))?)
}

pub fn answer(outcome: Did, stream: StreamRecord) -> Outcome<Response> {
    Ok(Response::Stream(Box::new(StreamProvisioned { outcome, stream })))
}
