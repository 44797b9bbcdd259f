//! The counts behind limits on tokens, basins and streams. Only commands of version 3 start a count; every creation and
//! deletion keeps the existing ones current.
//!
//! A creation is applied first and checked afterwards: a refusal undoes it, and a repetition, which creates nothing,
//! needs no room.

use std::collections::BTreeSet;

use millrace_api::id::BasinId;
use millrace_api::name::AccessTokenId;

use super::{Outcome, basin, stream};
use crate::command::{CountStreams, CreateBasinBy, CreateStreamWithin, Quota, Response, STREAMS_PER_STEP};
use crate::record::{Holdings, StreamCount, StreamRecord};
use crate::refused::Refused;
use crate::state::table::{BasinHolders, Basins, ReadTable, StreamCounts, StreamNames, Table, TokenHoldings};
use crate::state::txn::Txn;

/// What a token ID holds.
#[derive(Clone, Copy)]
pub enum Held {
    Tokens,
    Basins,
}

impl Held {
    fn among(self, holdings: &mut Holdings) -> &mut u64 {
        match self {
            Self::Tokens => &mut holdings.tokens,
            Self::Basins => &mut holdings.basins,
        }
    }

    /// Without the ID, which may be outside the client's scope.
    fn refusal(self, most: u64) -> Refused {
        let (what, remedy) = match self {
            Self::Tokens => ("token", "revoke"),
            Self::Basins => ("basin", "delete"),
        };
        Refused::LimitReached(format!(
            "{what} limit reached: the access token or one of its issuers is limited to {most} {what}s; \
             {remedy} {what}s or raise the limit"
        ))
    }
}

/// Changes the holdings of each ID, once even if it is listed twice.
pub fn add<'i>(
    txn: &mut Txn<'_>,
    ids: impl IntoIterator<Item = &'i AccessTokenId>,
    held: Held,
    change: i64,
) -> Outcome<()> {
    for id in BTreeSet::from_iter(ids) {
        let mut holdings = txn.row::<TokenHoldings>(id)?.unwrap_or_default();
        let count = held.among(&mut holdings);
        *count = count.saturating_add_signed(change);
        if holdings == Holdings::default() {
            txn.remove::<TokenHoldings>(id);
        } else {
            txn.write::<TokenHoldings>(id, &holdings);
        }
    }
    Ok(())
}

pub fn must_be_within(txn: &Txn<'_>, quotas: &[Quota], held: Held) -> Outcome<()> {
    for quota in quotas {
        let mut holdings = txn.row::<TokenHoldings>(&quota.token)?.unwrap_or_default();
        if *held.among(&mut holdings) > quota.most {
            return Err(held.refusal(quota.most).into());
        }
    }
    Ok(())
}

pub fn create_basin(txn: &mut Txn<'_>, c: &CreateBasinBy) -> Outcome<Response> {
    let is_new = txn.row::<Basins>(&c.create.name)?.is_none();
    let response = basin::create(txn, &c.create)?;
    if is_new {
        txn.write::<BasinHolders>(&c.create.id, &c.tokens);
        add(txn, &c.tokens, Held::Basins, 1)?;
        must_be_within(txn, &c.quotas, Held::Basins)?;
    }
    Ok(response)
}

/// The basin has just been marked as deleting.
pub fn basin_deleted(txn: &mut Txn<'_>, basin: BasinId) -> Outcome<()> {
    if txn.row::<StreamCounts>(&basin)?.is_some() {
        txn.remove::<StreamCounts>(&basin);
    }
    if let Some(holders) = txn.row::<BasinHolders>(&basin)? {
        txn.remove::<BasinHolders>(&basin);
        add(txn, &holders, Held::Basins, -1)?;
    }
    Ok(())
}

pub fn create_stream(txn: &mut Txn<'_>, c: &CreateStreamWithin) -> Outcome<Response> {
    let basin = basin::find(txn, &c.create.basin)?.id;
    let is_new = txn.row::<StreamNames>(&(basin, c.create.name.clone()))?.is_none();
    let response = stream::create(txn, &c.create)?;
    if is_new {
        streams_must_be_within(txn, basin, c.most)?;
    }
    Ok(response)
}

pub fn streams_must_be_within(txn: &Txn<'_>, basin: BasinId, most: u64) -> Outcome<()> {
    let count = txn.row::<StreamCounts>(&basin)?.filter(StreamCount::is_complete);
    if count.ok_or(Refused::StreamsUncounted)?.streams > most {
        return Err(Refused::stream_limit(most).into());
    }
    Ok(())
}

/// The stream has just been created (1) or has stopped counting (-1).
pub fn stream_changed(txn: &mut Txn<'_>, stream: &StreamRecord, change: i64) -> Outcome<()> {
    if let Some(mut count) = txn.row::<StreamCounts>(&stream.basin)?
        && count.covers(&stream.name)
    {
        count.streams = count.streams.saturating_add_signed(change);
        txn.write::<StreamCounts>(&stream.basin, &count);
    }
    Ok(())
}

pub fn count_streams(txn: &mut Txn<'_>, c: &CountStreams) -> Outcome<Response> {
    let basin = basin::active(txn, &c.basin)?.id;
    let before = match txn.row::<StreamCounts>(&basin)? {
        Some(count) if count.is_complete() => return Ok(Response::Done),
        count => count.unwrap_or_default(),
    };
    let after = before.through.map(|name| StreamNames::key(&(basin, name)));
    let step = txn.rows::<StreamNames>(&basin.to_bytes(), after.as_deref(), STREAMS_PER_STEP)?;
    let mut streams = before.streams;
    for (_, entry) in &step {
        streams +=
            u64::from(entry.deleted_at_ms.is_none() || stream::by_entry(txn, entry)?.counts_while_deleted);
    }
    let count = StreamCount {
        streams,
        through: step
            .get(STREAMS_PER_STEP - 1)
            .map(|(_, entry)| entry.name.clone()),
    };
    txn.write::<StreamCounts>(&basin, &count);
    Ok(Response::Done)
}
