//! A member's copy of the account's tokens and directory. Nothing here touches a basin or a stream.

use std::collections::BTreeSet;

use millrace_api::bug::{Bug, planted};

use super::{Outcome, directory, tokens};
use crate::codec::DecodeError;
use crate::command::{
    ForgetRevocation, MIRRORED_ROWS_MAX, MirrorAccount, MirroredPage, MirroredRow, Response,
};
use crate::query::View;
use crate::record::AccessTokenRecord;
use crate::record::account::{Account, LocalRevocation, MirrorCursor, Roster, Standing};
use crate::refused::Refused;
use crate::state::table::{
    AccessTokens, AccountTable, Basins, Directory, LocalRevocations, ReadTable, RootSecrets, SecretKey, Table,
};
use crate::state::txn::Txn;

/// Most local rows that are compared with one page.
const COMPARED_ROWS_MAX: usize = 4 * MIRRORED_ROWS_MAX;

pub fn apply(txn: &mut Txn<'_>, c: &MirrorAccount) -> Outcome<Response> {
    let account = member(txn)?.filter(|it| it.standing == Standing::Joined && it.cursor == c.expected);
    let mut account = account.ok_or(Refused::IdTaken)?;
    (account.cursor, account.roster) = (c.cursor.clone(), Roster::clone(&c.roster));
    if let Some(page) = &c.page {
        copy(txn, page, &mut account.cursor)?;
    }
    for row in &c.changed {
        put(txn, row)?;
    }
    if account.cursor.has_reached(account.cursor.head) {
        account.synced_at_ms = c.now_ms;
    }
    txn.write::<AccountTable>(&(), &account);
    Ok(Response::Done)
}

/// Replaces the rows in the page's range. If there are too many to remove, the cursor stops early.
fn copy(txn: &mut Txn<'_>, page: &MirroredPage, cursor: &mut MirrorCursor) -> Outcome<()> {
    let mut local = View::new(txn).mirrored_rows(&page.after, COMPARED_ROWS_MAX)?;
    local.retain(|row| cursor.copy_after.as_ref().is_none_or(|end| row.key <= *end));
    if let Some(last) = local.get(COMPARED_ROWS_MAX - 1) {
        cursor.copy_after = Some(last.key.clone());
    }
    let kept = BTreeSet::from_iter(page.rows.iter().map(|row| &row.key));
    for row in local {
        if !kept.contains(&row.key) && !planted(Bug::CopyKeepsTokens) {
            put(txn, &MirroredRow { value: None, ..row })?;
        }
    }
    page.rows.iter().try_for_each(|row| put(txn, row))
}

fn put(txn: &mut Txn<'_>, row: &MirroredRow) -> Outcome<()> {
    if row.key.starts_with(AccessTokens::PREFIX) {
        let (key, token) = decode::<AccessTokens>(row)?;
        return put_token(txn, &key, token);
    }
    let (name, entry) = decode::<Directory>(row)?;
    if planted(Bug::MirrorDropsBasin) && entry == txn.row::<Directory>(&name)? {
        txn.remove::<Basins>(&name);
    }
    directory::put(txn, &name, entry.as_ref())
}

fn decode<T: Table>(row: &MirroredRow) -> Result<(T::Key, Option<T::Row>), Refused> {
    let invalid = |error: DecodeError| Refused::Invalid(format!("invalid row from the home: {error}"));
    let key = T::parse_key(&row.key).map_err(invalid)?;
    let value = row.value.as_ref().map(|bytes| T::decode(&key, bytes));
    Ok((key, value.transpose().map_err(invalid)?))
}

fn put_token(txn: &mut Txn<'_>, key: &SecretKey, token: Option<AccessTokenRecord>) -> Outcome<()> {
    match txn.row::<AccessTokens>(key)? {
        before if before == token => return Ok(()),
        Some(before) => tokens::remove(txn, &before)?,
        None => {}
    }
    let Some(token) = token else { return Ok(()) };
    // Its removal may be in a later reply.
    if let Some(predecessor) = tokens::with_id(txn, &token.id)? {
        tokens::remove(txn, &predecessor)?;
    }
    // Once revoked, it must not return from this cluster's root-token-file after a promotion.
    if token.id.as_str() == "root" && token.issuers.is_empty() {
        txn.write::<RootSecrets>(&token.secret_hash, &());
    }
    let mut is_revoked = txn.row::<LocalRevocations>(key)?.is_some();
    for issuer in &token.issuers {
        is_revoked |= txn
            .row::<LocalRevocations>(&issuer.key)?
            .is_some_and(|it| it.cascade);
    }
    if !is_revoked {
        tokens::add(txn, &token)?;
    }
    Ok(())
}

fn member(txn: &Txn<'_>) -> Outcome<Option<Account>> {
    Ok(txn.row::<AccountTable>(&())?.filter(Account::is_member))
}

pub fn must_own_tokens(txn: &Txn<'_>) -> Outcome<()> {
    member(txn)?.map_or(Ok(()), |account| {
        let why = format!("access tokens are issued by the account's home, location {}; connect to it, or use the API with a token", account.roster.home);
        Err(Refused::Invalid(why).into())
    })
}

/// Outside the home, remembers a revocation so that the mirror does not undo it.
pub fn note_revocation(txn: &mut Txn<'_>, revocation: LocalRevocation) -> Outcome<()> {
    if txn.row::<AccountTable>(&())?.is_some_and(|it| !it.is_home()) {
        txn.write::<LocalRevocations>(&revocation.token.key, &revocation);
    }
    Ok(())
}

pub fn forget_revocation(txn: &mut Txn<'_>, c: &ForgetRevocation) -> Outcome<Response> {
    let key = &c.revocation.token.key;
    if txn.row::<LocalRevocations>(key)?.as_ref() == Some(&c.revocation) {
        txn.remove::<LocalRevocations>(key);
    }
    Ok(Response::Done)
}
