//! What was used. See [`crate::record::usage`] for what is kept of it.

use std::collections::BTreeMap;

use millrace_api::bug::{Bug, planted};
use millrace_api::name::BasinName;

use super::Outcome;
use crate::command::{FoldUsage, RecordUsage, Response};
use crate::record::FRONTENDS_FROM;
use crate::record::usage::{Holder, Reading, folded};
use crate::state::table::{Nodes, ReadTable, StoredUsage, Streams, Usage, UsageReports};
use crate::state::txn::Txn;
use crate::version::Feature;

pub fn record(txn: &mut Txn<'_>, c: &RecordUsage) -> Outcome<Response> {
    // A forgotten node's report may be a copy of one that was counted, and nothing would remove its row again.
    if c.node.0 >= FRONTENDS_FROM
        && txn.version()?.has(Feature::Workers)
        && txn.row::<Nodes>(&c.node)?.is_none()
    {
        return Ok(Response::Done);
    }
    let mut reports = txn.row::<UsageReports>(&c.node)?.unwrap_or_default();
    if !reports.take(c.incarnation, c.number) {
        return Ok(Response::Done);
    }
    txn.write::<UsageReports>(&c.node, &reports);
    for (basin, counts) in &c.counted {
        let key = (basin.clone(), c.minute);
        // It is folded already if the report comes late.
        let mut row = txn.row::<Usage>(&key)?.unwrap_or_default();
        row.counts.add_all(counts);
        if planted(Bug::UsageTwice) {
            row.counts.add_all(counts);
        }
        txn.write::<Usage>(&key, &row);
    }
    let holders = || c.stored.iter().map(|(holder, _)| holder);
    txn.prefetch_rows::<StoredUsage>(holders())?;
    txn.prefetch_rows::<Streams>(holders().filter_map(|holder| match holder {
        Holder::Stream(stream) => Some(stream),
        Holder::Basin(_) => None,
    }))?;
    for (holder, bytes) in &c.stored {
        if let Holder::Stream(stream) = holder
            && txn.row::<Streams>(stream)?.is_none()
        {
            continue;
        }
        let mut readings = txn.row::<StoredUsage>(holder)?.unwrap_or_default();
        if matches!(holder, Holder::Basin(_)) && txn.version()?.has(Feature::AccruedStorage) {
            readings.accrue(c.minute, c.second, *bytes);
        } else {
            readings.note(Reading::new(c.minute, *bytes));
        }
        readings.thin(c.minute);
        txn.write::<StoredUsage>(holder, &readings);
    }
    Ok(Response::Done)
}

pub fn fold(txn: &mut Txn<'_>, c: &FoldUsage) -> Outcome<Response> {
    fold_counts(txn, None, c.now_minute)?;
    for basin in &c.basins {
        fold_counts(txn, Some(basin.clone()), c.now_minute)?;
        let holder = Holder::Basin(basin.clone());
        let Some(mut readings) = txn.row::<StoredUsage>(&holder)? else {
            continue;
        };
        if txn.version()?.has(Feature::AccruedStorage) {
            readings.add_accruals();
        }
        readings.thin(c.now_minute);
        if readings.is_empty() {
            txn.remove::<StoredUsage>(&holder);
        } else {
            txn.write::<StoredUsage>(&holder, &readings);
        }
    }
    Ok(Response::Done)
}

fn fold_counts(txn: &mut Txn<'_>, basin: Option<BasinName>, now: u32) -> Outcome<()> {
    let rows = txn.rows::<Usage>(&Usage::prefix(basin.as_ref()), None, usize::MAX)?;
    let rows: BTreeMap<_, _> = rows.into_iter().map(|((_, minute), row)| (minute, row)).collect();
    let folded = folded(&rows, now);
    for minute in rows.keys().filter(|minute| !folded.contains_key(minute)) {
        txn.remove::<Usage>(&(basin.clone(), *minute));
    }
    for (minute, row) in folded {
        if rows.get(&minute) != Some(&row) {
            txn.write::<Usage>(&(basin.clone(), minute), &row);
        }
    }
    Ok(())
}
