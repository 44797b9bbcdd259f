//! Creation, forks and expiry in the Durable Streams protocol.

use millrace_api::bug::{Bug, planted};
use millrace_api::config::StreamConfig;
use millrace_api::id::StreamId;

use super::stream::{self, answer};
use super::{Outcome, basin, channel, churn, import, placement, purge, queue, quotas, rewrite};
use crate::command::{
    ActivateStream, CreateDurableStream, ExpireStream, FinishFork, ForgetProducers, Outcome as Did,
    RenewStream, Response, SetUptime,
};
use crate::record::{Import, StreamRecord};
use crate::refused::Refused;
use crate::state::table::{DeletingStreams, ReadTable, ReplacedStreams, Streams, UptimeTable};
use crate::state::txn::Txn;
use crate::version::Feature;

pub fn create(txn: &mut Txn<'_>, c: &CreateDurableStream, index: u64) -> Outcome<Response> {
    let (id, now_ms) = (c.create.id, c.create.now_ms);
    stream::must_be_valid(&c.create.config)?;
    let basin = basin::active(txn, &c.create.basin)?;
    if let Some(mut found) = stream::lookup(txn, &basin, &c.create.name)? {
        if found.id == id {
            return answer(Did::Created, found);
        }
        if c.replaces == Some(found.id) && found.deletion.is_none() && found.is_unfinished() {
            found = stream::mark(txn, found, now_ms, index)?;
        }
        if found.deletion.is_none()
            || found.forks > 0
            || (purge::answering(txn, &found)?.is_some() && !planted(Bug::NameReusedEarly))
        {
            return answer(Did::Noop, found);
        }
        txn.write::<ReplacedStreams>(&(basin.id, found.id), &());
        // Replicas forget a cached name only when its stream's row is written.
        txn.write::<Streams>(&found.id, &found);
    }
    if basin.reserves_for_import(None) {
        return Err(Refused::Importing.into());
    }
    let mut record = stream::blank(&c.create, &basin);
    record.cipher = c.cipher.or(record.cipher);
    record.durable = Some(Box::new(c.settings.clone()));
    if c.settings.fork.is_some() {
        record.config = import::while_importing(record.config.storage_class);
        (record.tail.seq_num, record.trim, record.forgotten) = (c.start, c.start, c.start);
        record.import = Some(Box::new(Import {
            origin: format!("fork {id}"),
            verified: 0,
            ended_at: None,
            json: false,
        }));
    }
    record.deadline_ms = record.deadline_after(now_ms);
    stream::insert(txn, &mut record)?;
    if let Some(most) = c.most {
        quotas::streams_must_be_within(txn, basin.id, most)?;
    }
    if let Some(channel) = c.channel {
        let activate = ActivateStream { stream: id, channel };
        churn::unless_refused(txn, |txn| placement::activate(txn, &activate, index))?;
    }
    answer(Did::Created, row(txn, id)?)
}

pub fn finish_fork(txn: &mut Txn<'_>, c: &FinishFork) -> Outcome<Response> {
    stream::must_be_valid(&c.config)?;
    let mut fork = import::live(txn, c.stream)?;
    if !fork.is_forking() {
        return answer(Did::Noop, fork);
    }
    import::must_be_dormant(&fork)?;
    if fork.tail.seq_num != c.tail {
        return Err(Refused::TailMismatch {
            next: fork.tail.seq_num,
        }
        .into());
    }
    let mut source = import::live(txn, c.source)?;
    // This also rules out a cycle of forks.
    if source.is_importing() {
        return Err(Refused::Importing.into());
    }
    // S2's clients expect the name of a deleted stream to become free.
    if source.durable.is_some() {
        source.forks += 1;
        txn.write::<Streams>(&source.id, &source);
        fork.fork_of = Some(source.id);
    }
    if let Some(settings) = &mut fork.durable {
        settings.tags.inherited.clone_from(&c.inherited);
    }
    fork.import = None;
    fork.config = c.config.resolve(&StreamConfig::default());
    fork.deadline_ms = fork.deadline_after(c.now_ms);
    txn.write::<Streams>(&fork.id, &fork);
    if let Some(next) = c.body_from {
        queue::rewind(txn, &fork, next)?;
    }
    answer(Did::Updated, fork)
}

/// A deleted stream without forks no longer counts on its source, for which the same may then hold. The caller writes
/// `deleted`.
pub fn release_sources(txn: &mut Txn<'_>, deleted: &mut StreamRecord) -> Outcome<()> {
    let mut next = deleted.fork_of.take_if(|_| deleted.forks == 0);
    while let Some(id) = next.take() {
        let mut source = row(txn, id)?;
        source.forks -= 1;
        if let Some(deletion) = source.deletion.filter(|_| source.forks == 0) {
            txn.write::<DeletingStreams>(&(deletion.log_index, id), &());
            next = source.fork_of.take();
            if std::mem::take(&mut source.counts_while_deleted) {
                quotas::stream_changed(txn, &source, -1)?;
            }
        }
        txn.write::<Streams>(&id, &source);
    }
    Ok(())
}

pub fn renew(txn: &mut Txn<'_>, c: &RenewStream) -> Outcome<Response> {
    let mut record = row(txn, c.stream)?;
    let deadline_ms = record.deadline_after(c.now_ms);
    if record.deletion.is_some() || deadline_ms <= record.deadline_ms {
        return answer(Did::Noop, record);
    }
    record.deadline_ms = deadline_ms;
    txn.write::<Streams>(&record.id, &record);
    answer(Did::Updated, record)
}

pub fn set_uptime(txn: &mut Txn<'_>, c: &SetUptime) -> Outcome<Response> {
    txn.write::<UptimeTable>(&(), &c.uptime);
    Ok(Response::Done)
}

pub fn expire(txn: &mut Txn<'_>, c: &ExpireStream, index: u64) -> Outcome<Response> {
    let record = row(txn, c.stream)?;
    if record.deletion.is_some() || record.expires_at_ms().is_none_or(|at_ms| at_ms > c.now_ms) {
        return answer(Did::Noop, record);
    }
    answer(Did::Updated, stream::mark(txn, record, c.now_ms, index)?)
}

pub fn forget_producers(txn: &mut Txn<'_>, c: &ForgetProducers, index: u64) -> Outcome<Response> {
    if let Some(takeover) = c.takeover {
        channel::owned(txn, takeover.channel, takeover.epoch)?;
    }
    let record = import::live(txn, c.stream)?;
    rewrite::forget_producers(txn, c.stream, c.through, None)?;
    queue::rewind(txn, &record, c.through)?;
    if txn.version()?.has(Feature::RenewedTags) {
        // The old tag is random, and no other repair of this history has the index.
        let seed = u128::from(record.durable_settings().tags.own) << 64 | u128::from(index);
        rewrite::renew_tags(txn, c.stream, c.through, seed)?;
    }
    answer(Did::Updated, row(txn, c.stream)?)
}

fn row(txn: &Txn<'_>, stream: StreamId) -> Outcome<StreamRecord> {
    Ok(txn.row::<Streams>(&stream)?.ok_or(Refused::StreamGone)?)
}
