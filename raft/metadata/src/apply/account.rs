//! A cluster's membership in an account, and the home's history of changes.

use std::collections::BTreeSet;

use millrace_api::bug::{Bug, planted};
use sha2::{Digest, Sha256};

use super::quotas::{self, Held};
use super::{Outcome, directory, tokens};
use crate::command::{ChangeRoster, LeaveAccount, Response, SetAccount, TOKENS_PER_STEP};
use crate::error::StoreError;
use crate::record::account::{Account, AccountChange, ClusterSecret, DirectoryEntry, Roster, Standing};
use crate::refused::Refused;
use crate::state::keys::{Family, key_after, prefix_end};
use crate::state::kv::Read;
use crate::state::table::{
    ACCOUNT, AccessTokens, AccountChanges, AccountTable, BasinHolders, Basins, Directory, ReadTable, Table,
};
use crate::state::txn::Txn;
use crate::version::Version;

/// Runs after every command. Reads nothing unless tokens or basins have changed.
pub fn follow(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let tokens = txn.written::<AccessTokens>(AccessTokens::PREFIX)?;
    let (entries, basins) = (
        txn.written::<Directory>(Directory::PREFIX)?,
        txn.written::<Basins>(&[])?,
    );
    if tokens.is_empty() && entries.is_empty() && basins.is_empty() {
        return Ok(());
    }
    let Some(mut account) = txn.row::<AccountTable>(&())? else {
        return Ok(());
    };
    for (name, _) in entries.iter().chain(&basins) {
        directory::compare(txn, &account, name)?;
    }
    if account.is_home() {
        let tokens = tokens.iter().map(|(key, _)| AccessTokens::key(key));
        for key in tokens.chain(entries.iter().map(|(name, _)| Directory::key(name))) {
            let value = txn.get(Family::System, &key)?.unwrap_or_default();
            record_change(txn, &mut account, key, &value);
        }
        account.names_freed += entries.iter().filter(|(_, exists)| !exists).count() as u64;
        txn.write::<AccountTable>(&(), &account);
    }
    Ok(())
}

fn record_change(txn: &mut Txn<'_>, home: &mut Account, key: Vec<u8>, value: &[u8]) {
    let cursor = &mut home.cursor;
    let digest = Sha256::digest([&cursor.head_hash.to_be_bytes()[..], &key, value].concat());
    let hash = u64::from_be_bytes(std::array::from_fn(|at| digest[at]));
    (cursor.revision, cursor.head, cursor.head_hash) = (cursor.head + 1, cursor.head + 1, hash);
    txn.write::<AccountChanges>(
        &(cursor.head % home.roster.changes_kept()),
        &AccountChange { key, hash },
    );
}

pub fn home(txn: &Txn<'_>) -> Outcome<Account> {
    let home = txn.row::<AccountTable>(&())?.filter(Account::is_home);
    Ok(home.ok_or_else(|| Refused::Invalid("this cluster is not the home of an account".into()))?)
}

pub fn set(txn: &mut Txn<'_>, c: &SetAccount) -> Outcome<Response> {
    let before = txn.row::<AccountTable>(&())?;
    if before.as_ref() != c.expected.as_deref() {
        return Err(Refused::IdTaken.into());
    }
    txn.write::<AccountTable>(&(), &c.account);
    let entries = txn.rows::<Directory>(Directory::PREFIX, None, usize::MAX)?;
    let mut names = BTreeSet::from_iter(entries.into_iter().map(|(name, _)| name));
    for (name, basin) in txn.rows::<Basins>(&[], None, usize::MAX)? {
        // In an account, the directory says whose limits a basin counts against.
        let holders = txn.row::<BasinHolders>(&basin.id)?.unwrap_or_default();
        txn.remove::<BasinHolders>(&basin.id);
        quotas::add(txn, &holders, Held::Basins, -1)?;
        if c.account.is_home() && !names.contains(&name) {
            directory::put(
                txn,
                &name,
                Some(&DirectoryEntry {
                    holders,
                    ..DirectoryEntry::of(&basin, &c.account.location)
                }),
            )?;
        }
        names.insert(name);
    }
    for name in &names {
        directory::compare(txn, &c.account, name)?;
    }
    Ok(Response::Done)
}

pub fn change_roster(txn: &mut Txn<'_>, c: &ChangeRoster) -> Outcome<Response> {
    let mut home = home(txn)?;
    if home.roster == *c.roster {
        return Ok(Response::Done);
    }
    if c.roster.serial != home.roster.serial + 1 {
        return Err(Refused::IdTaken.into());
    }
    must_be_clear(c.roster.obstacle_to(txn.version()?))?;
    if home
        .roster
        .clusters
        .iter()
        .any(|it| c.roster.cluster(&it.location).is_none())
    {
        for (name, entry) in txn.rows::<Directory>(Directory::PREFIX, None, usize::MAX)? {
            if c.roster.cluster(&entry.location).is_none() {
                directory::put(txn, &name, None)?;
            }
        }
    }
    for claim in &c.claims {
        match txn.row::<Directory>(&claim.name)? {
            None => directory::put(txn, &claim.name, claim.after.as_ref())?,
            Some(entry)
                if claim
                    .after
                    .as_ref()
                    .is_some_and(|it| it.location == entry.location) => {}
            Some(_) => return Err(Refused::BasinExists(claim.name.clone()).into()),
        }
    }
    home.roster = Roster::clone(&c.roster);
    let value = AccountTable::encode(&home);
    record_change(txn, &mut home, Vec::new(), &value);
    txn.write::<AccountTable>(&(), &home);
    Ok(Response::Done)
}

pub fn must_allow_version(txn: &Txn<'_>, version: Version) -> Outcome<()> {
    let account = txn.row::<AccountTable>(&())?;
    must_be_clear(account.and_then(|it| it.obstacle_to(version)))
}

fn must_be_clear(obstacle: Option<String>) -> Outcome<()> {
    obstacle.map_or(Ok(()), |why| Err(Refused::Invalid(why).into()))
}

pub fn leave(txn: &mut Txn<'_>, c: &LeaveAccount) -> Outcome<Response> {
    let Some(mut account) = txn
        .row::<AccountTable>(&())?
        .filter(|it| it.secret.hash() == c.secret_hash)
    else {
        return Ok(Response::Done);
    };
    let (was_home, mut room) = (account.roster.home == account.location, TOKENS_PER_STEP);
    if !was_home {
        for (_, token) in txn.rows::<AccessTokens>(AccessTokens::PREFIX, None, room)? {
            tokens::remove(txn, &token)?;
            room -= 1;
        }
    }
    for (name, entry) in txn.rows::<Directory>(Directory::PREFIX, None, room)? {
        directory::put(txn, &name, None)?;
        if let Some(basin) = txn.row::<Basins>(&name)?
            && was_home
            && basin.deleted_at_ms.is_none()
            && txn.row::<BasinHolders>(&basin.id)?.is_none()
        {
            txn.write::<BasinHolders>(&basin.id, &entry.holders);
            quotas::add(txn, &entry.holders, Held::Basins, 1)?;
        }
        room -= 1;
    }
    for (key, _) in txn.scan(
        Family::System,
        &key_after(&AccountTable::key(&())),
        prefix_end(ACCOUNT).as_deref(),
        room,
    )? {
        txn.delete(Family::System, key);
        room -= 1;
    }
    if room > 0 {
        txn.remove::<AccountTable>(&());
    } else {
        account.standing = if was_home {
            Standing::Detached
        } else {
            Standing::Removed
        };
        // Its rows are incomplete now, so it cannot be promoted.
        account.cursor.copy_after = Some(Vec::new());
        txn.write::<AccountTable>(&(), &account);
    }
    Ok(Response::Done)
}

/// Keeps a restored or recovered cluster from acting as the original, which may still be running.
pub fn detach(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    if let Some(account) = txn.row::<AccountTable>(&())?
        && !planted(Bug::RestoreStaysJoined)
    {
        txn.write::<AccountTable>(
            &(),
            &Account {
                secret: ClusterSecret(0),
                standing: Standing::Detached,
                ..account
            },
        );
    }
    Ok(())
}
