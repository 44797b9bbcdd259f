//! The directory of an account's basins.
//!
//! A cluster creates a basin only under an open reservation, and at most one under each. The home frees a name only
//! when its cluster has no basin and no open reservation for it. So no two clusters hold the same name.

use millrace_api::name::BasinName;

use super::quotas::{self, Held};
use super::{Outcome, account};
use crate::command::{CloseReservation, ReserveBasin, Response, UpdateDirectory};
use crate::error::StoreError;
use crate::record::account::{Account, DirectoryEntry, Standing, Unreported};
use crate::refused::Refused;
use crate::state::table::{AccountTable, Basins, Directory, ReadTable, UnreportedBasins};
use crate::state::txn::Txn;

/// Writes or removes an entry, and keeps its holders' counts current.
pub fn put(txn: &mut Txn<'_>, name: &BasinName, entry: Option<&DirectoryEntry>) -> Outcome<()> {
    let before = txn.row::<Directory>(name)?;
    if before.as_ref() == entry {
        return Ok(());
    }
    for (entry, change) in [(before.as_ref(), -1), (entry, 1)] {
        if let Some(entry) = entry.filter(|it| it.deleted_at_ms.is_none()) {
            quotas::add(txn, &entry.holders, Held::Basins, change)?;
        }
    }
    match entry {
        Some(entry) => txn.write::<Directory>(name, entry),
        None => txn.remove::<Directory>(name),
    }
    Ok(())
}

/// Marks a name as unreported while its basin and its entry disagree. Purging the basin closes its reservation.
pub fn compare(txn: &mut Txn<'_>, account: &Account, name: &BasinName) -> Result<(), StoreError> {
    let entry = txn
        .row::<Directory>(name)?
        .filter(|it| it.location == account.location);
    let before = txn.row::<UnreportedBasins>(name)?;
    let after = match (txn.row::<Basins>(name)?, entry) {
        (None, None) => None,
        (Some(basin), Some(entry)) if entry == entry.with_dates_of(&basin) => None,
        (Some(_), _) => Some(Unreported::default()),
        (None, Some(entry)) => {
            let is_closed = before.is_some_and(|it| it.closed == Some(entry.id))
                || txn.base().row::<Basins>(name)?.is_some();
            Some(Unreported {
                closed: is_closed.then_some(entry.id),
            })
        }
    };
    match after {
        _ if after == before => {}
        Some(row) => txn.write::<UnreportedBasins>(name, &row),
        None => txn.remove::<UnreportedBasins>(name),
    }
    Ok(())
}

/// In an account, refuses a new basin without an open reservation.
pub fn must_be_reserved(txn: &Txn<'_>, name: &BasinName) -> Outcome<()> {
    match txn.row::<AccountTable>(&())?.map(|it| it.standing) {
        None | Some(Standing::Detached) => Ok(()),
        Some(Standing::Joined) if open_reservation(txn, name)?.is_some() => Ok(()),
        Some(_) => Err(Refused::IdTaken.into()),
    }
}

fn open_reservation(txn: &Txn<'_>, name: &BasinName) -> Outcome<Option<u128>> {
    // Without a basin, only an entry for this location is unreported.
    let is_open = txn.row::<Basins>(name)?.is_none()
        && txn
            .row::<UnreportedBasins>(name)?
            .is_some_and(|it| it.closed.is_none());
    Ok(txn
        .row::<Directory>(name)?
        .filter(|it| is_open && it.is_reserved())
        .map(|it| it.id))
}

pub fn close_reservation(txn: &mut Txn<'_>, c: &CloseReservation) -> Outcome<Response> {
    if open_reservation(txn, &c.name)? == Some(c.id) {
        txn.write::<UnreportedBasins>(&c.name, &Unreported { closed: Some(c.id) });
    }
    Ok(Response::Done)
}

pub fn reserve(txn: &mut Txn<'_>, c: &ReserveBasin) -> Outcome<Response> {
    let roster = account::home(txn)?.roster;
    if txn.row::<Directory>(&c.name)?.is_some() {
        return Ok(Response::Done);
    }
    if roster.cluster(&c.entry.location).is_none() || roster.clusters.iter().any(|it| it.must_rejoin) {
        return Err(Refused::IdTaken.into());
    }
    put(txn, &c.name, Some(&c.entry))?;
    quotas::must_be_within(txn, &c.quotas, Held::Basins)?;
    Ok(Response::Done)
}

pub fn update(txn: &mut Txn<'_>, c: &UpdateDirectory) -> Outcome<Response> {
    let home = account::home(txn)?;
    let reporter = home.roster.holder(&c.reporter).ok_or(Refused::IdTaken)?;
    for change in &c.changes {
        let is_its_own = change
            .before
            .iter()
            .chain(&change.after)
            .all(|it| it.location == reporter.location);
        let is_current = txn.row::<Directory>(&change.name)? == change.before
            && (change.before.is_some() || home.names_freed == c.names_freed);
        if is_its_own && is_current {
            put(txn, &change.name, change.after.as_ref())?;
        }
    }
    Ok(Response::Done)
}
