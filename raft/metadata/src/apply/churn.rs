//! Commands that combine others. The rules are those of the parts.

use super::{Outcome, Stop, basin, durable, placement, purge, quotas, segments, stream};
use crate::command::{
    ActivateStream, BULK_STREAMS_MAX, CreateActiveStream, DeleteDueStreams, DropSegments, Outcome as Did,
    PURGED_SEGMENTS_MAX, PurgeStream, PurgeStreams, Response, StreamsMarked,
};
use crate::refused::Refused;
use crate::state::table::{ReadTable, Streams};
use crate::state::txn::Txn;

pub fn create_active(txn: &mut Txn<'_>, c: &CreateActiveStream, index: u64) -> Outcome<Response> {
    let basin = basin::find(txn, &c.create.basin)?.id;
    let (mut response, is_new) = stream::create_or_find(txn, &c.create)?;
    if !is_new {
        return Ok(response);
    }
    if let Some(most) = c.most {
        quotas::streams_must_be_within(txn, basin, most)?;
    }
    if let Response::Stream(created) = &mut response
        && created.stream.config.storage_class == c.class
    {
        let activate = ActivateStream {
            stream: c.create.id,
            channel: c.channel,
        };
        unless_refused(txn, |txn| placement::activate(txn, &activate, index))?;
        created.stream = txn.row::<Streams>(&c.create.id)?.ok_or(Refused::StreamGone)?;
    }
    Ok(response)
}

/// Applies each of a bounded number of parts, unless it is refused.
pub fn each<T>(
    txn: &mut Txn<'_>,
    parts: &[T],
    mut apply: impl FnMut(&mut Txn<'_>, &T) -> Outcome<Response>,
) -> Outcome<Response> {
    must_be_bounded(parts.len())?;
    for part in parts {
        unless_refused(txn, |txn| apply(txn, part))?;
    }
    Ok(Response::Done)
}

pub fn delete_due(txn: &mut Txn<'_>, c: &DeleteDueStreams, index: u64) -> Outcome<Response> {
    must_be_bounded(c.expired.len() + c.empty.len())?;
    let mut marked = Vec::new();
    let mut note = |response: &Response| {
        if let Response::Stream(reply) = response
            && reply.outcome != Did::Noop
        {
            let open = reply.stream.open.map(|open| (open.channel, open.streamlet));
            marked.push((reply.stream.id, open));
        }
    };
    each(txn, &c.expired, |txn, one| {
        durable::expire(txn, one, index).inspect(&mut note)
    })?;
    each(txn, &c.empty, |txn, one| {
        stream::delete_empty(txn, one, index).inspect(&mut note)
    })?;
    Ok(Response::StreamsMarked(StreamsMarked { marked, done: true }))
}

pub fn purge(txn: &mut Txn<'_>, c: &PurgeStreams, index: u64) -> Outcome<Response> {
    each(txn, &c.streams, |txn, &stream| {
        let drop = DropSegments {
            stream,
            limit: PURGED_SEGMENTS_MAX,
            now_ms: c.now_ms,
        };
        segments::drop_some(txn, &drop, index)?;
        purge::stream(txn, &PurgeStream { stream })
    })
}

/// Applies one part of a command. A refused part changes nothing, and does not refuse the command.
pub fn unless_refused(
    txn: &mut Txn<'_>,
    part: impl FnOnce(&mut Txn<'_>) -> Outcome<Response>,
) -> Outcome<()> {
    let mut nested = Txn::new(&*txn);
    match part(&mut nested) {
        Ok(_) => {
            let changes = nested.into_changes();
            txn.merge(changes);
            Ok(())
        }
        Err(Stop::Refused(_)) => Ok(()),
        Err(failed) => Err(failed),
    }
}

fn must_be_bounded(streams: usize) -> Outcome<()> {
    if streams > BULK_STREAMS_MAX {
        let why = format!("{streams} streams; at most {BULK_STREAMS_MAX}");
        return Err(Refused::Invalid(why).into());
    }
    Ok(())
}
