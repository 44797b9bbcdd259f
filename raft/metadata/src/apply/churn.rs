//! Commands that combine others. The rules are those of the parts.

use super::{Outcome, Stop, basin, placement, purge, quotas, segments, stream};
use crate::command::{
    ActivateStream, BULK_STREAMS_MAX, CreateActiveStream, DeactivateStreams, DropSegments,
    PURGED_SEGMENTS_MAX, PurgeStream, PurgeStreams, Response,
};
use crate::refused::Refused;
use crate::state::table::{ReadTable, StreamNames, Streams};
use crate::state::txn::Txn;

pub fn create_active(txn: &mut Txn<'_>, c: &CreateActiveStream, index: u64) -> Outcome<Response> {
    let basin = basin::find(txn, &c.create.basin)?.id;
    let is_new = txn.row::<StreamNames>(&(basin, c.create.name.clone()))?.is_none();
    let mut response = stream::create(txn, &c.create)?;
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

pub fn deactivate(txn: &mut Txn<'_>, c: &DeactivateStreams) -> Outcome<Response> {
    must_be_bounded(c.streams.len())?;
    for one in &c.streams {
        unless_refused(txn, |txn| placement::deactivate(txn, one))?;
    }
    Ok(Response::Done)
}

pub fn purge(txn: &mut Txn<'_>, c: &PurgeStreams, index: u64) -> Outcome<Response> {
    must_be_bounded(c.streams.len())?;
    for &stream in &c.streams {
        let drop = DropSegments {
            stream,
            limit: PURGED_SEGMENTS_MAX,
            now_ms: c.now_ms,
        };
        unless_refused(txn, |txn| {
            segments::drop_some(txn, &drop, index)?;
            purge::stream(txn, &PurgeStream { stream })
        })?;
    }
    Ok(Response::Done)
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

pub fn must_be_bounded(streams: usize) -> Outcome<()> {
    if streams > BULK_STREAMS_MAX {
        let why = format!("{streams} streams; at most {BULK_STREAMS_MAX}");
        return Err(Refused::Invalid(why).into());
    }
    Ok(())
}
