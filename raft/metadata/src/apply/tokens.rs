//! Access tokens: issued, revoked, and removed after their expiry.

use millrace_api::bug::{Bug, planted};
use millrace_api::name::AccessTokenId;

use super::quotas::{self, Held};
use super::{Outcome, mirror};
use crate::command::{
    InstallRootToken, IssueToken, Response, RevokeToken, RevokeTokenTree, TOKENS_PER_STEP, TokensRevoked,
};
use crate::record::AccessTokenRecord;
use crate::record::account::LocalRevocation;
use crate::refused::Refused;
use crate::state::table::{
    AccessTokenIds, AccessTokens, ExpiringTokens, IssuedTokens, ReadTable, RootSecrets, secret_key,
};
use crate::state::txn::Txn;

/// Expired tokens that go with each one that is issued. More than one, so that they never pile up.
const FORGOTTEN_AT_ONCE: usize = 16;

pub fn issue(txn: &mut Txn<'_>, c: &IssueToken) -> Outcome<Response> {
    forget_expired(txn, c.now_ms, FORGOTTEN_AT_ONCE)?;
    match with_id(txn, &c.token.id)? {
        // The secret is random, so this is the same command, proposed again because its outcome was unknown.
        Some(same) if same.secret_hash == c.token.secret_hash => return Ok(Response::Done),
        Some(over) if over.is_over(c.now_ms) => remove(txn, &over)?,
        Some(_) => return Err(Refused::AccessTokenExists(c.token.id.clone()).into()),
        None => {}
    }
    // Checked here, so that a token that is revoked while it issues leaves nothing behind.
    if let Some(issuer) = c.token.issuers.first() {
        let issuer = txn.row::<AccessTokens>(&issuer.key)?;
        if issuer.is_none_or(|issuer| issuer.is_over(c.now_ms)) && !planted(Bug::IssuerUnchecked) {
            return Err(Refused::IssuerGone.into());
        }
    }
    let response = add(txn, &c.token)?;
    quotas::must_be_within(txn, &c.quotas, Held::Tokens)?;
    Ok(response)
}

pub fn forget_expired(txn: &mut Txn<'_>, now_ms: u64, limit: usize) -> Outcome<Response> {
    mirror::must_own_tokens(txn)?;
    for ((expires_ms, secret), ()) in txn.rows::<ExpiringTokens>(ExpiringTokens::PREFIX, None, limit)? {
        match txn.row::<AccessTokens>(&secret)? {
            Some(token) if expires_ms <= now_ms => remove(txn, &token)?,
            _ => break,
        }
    }
    Ok(Response::Done)
}

pub fn revoke_tree(txn: &mut Txn<'_>, c: &RevokeTokenTree) -> Outcome<Response> {
    let revocation = LocalRevocation {
        token: c.top.clone(),
        cascade: true,
        by: c.by.clone(),
    };
    mirror::note_revocation(txn, revocation)?;
    let below = txn.rows::<IssuedTokens>(&IssuedTokens::of(&c.top), None, TOKENS_PER_STEP + 1)?;
    let done = below.len() <= TOKENS_PER_STEP;
    let step = below.iter().take(TOKENS_PER_STEP).map(|((_, secret), ())| secret);
    let mut ids = Vec::new();
    for secret in std::iter::once(&c.top.key).chain(step) {
        if let Some(token) = txn.row::<AccessTokens>(secret)? {
            remove(txn, &token)?;
            ids.push(token.id);
        }
    }
    Ok(Response::TokensRevoked(TokensRevoked { ids, done }))
}

pub fn revoke(txn: &mut Txn<'_>, c: &RevokeToken) -> Outcome<Response> {
    let token = with_id(txn, &c.id)?.filter(|token| token.secret_hash == c.secret_hash);
    if let Some(token) = token {
        let revocation = LocalRevocation {
            token: token.as_issuer(),
            cascade: false,
            by: c.by.clone(),
        };
        mirror::note_revocation(txn, revocation)?;
        remove(txn, &token)?;
    }
    Ok(Response::Done)
}

pub fn install_root(txn: &mut Txn<'_>, c: &InstallRootToken) -> Outcome<Response> {
    mirror::must_own_tokens(txn)?;
    let had_this = txn.row::<RootSecrets>(&c.token.secret_hash)?.is_some();
    let had_any = !txn.rows::<RootSecrets>(RootSecrets::PREFIX, None, 1)?.is_empty();
    if had_this || (c.first && had_any) {
        return Ok(Response::Done);
    }
    if let Some(before) = with_id(txn, &c.token.id)? {
        remove(txn, &before)?;
    }
    txn.write::<RootSecrets>(&c.token.secret_hash, &());
    add(txn, &c.token)
}

pub fn with_id(txn: &Txn<'_>, id: &AccessTokenId) -> Outcome<Option<AccessTokenRecord>> {
    Ok(match txn.row::<AccessTokenIds>(id)? {
        Some(secret_hash) => txn.row::<AccessTokens>(&secret_key(&secret_hash))?,
        None => None,
    })
}

pub fn add(txn: &mut Txn<'_>, token: &AccessTokenRecord) -> Outcome<Response> {
    let secret = secret_key(&token.secret_hash);
    if txn.row::<AccessTokens>(&secret)?.is_some() {
        return Err(Refused::IdTaken.into());
    }
    txn.write::<AccessTokens>(&secret, token);
    txn.write::<AccessTokenIds>(&token.id, &token.secret_hash);
    if let Some(expiry) = &token.expires_at {
        txn.write::<ExpiringTokens>(&(expiry.ms(), secret), &());
    }
    for issuer in &token.issuers {
        txn.write::<IssuedTokens>(&(issuer.clone(), secret), &());
    }
    quotas::add(txn, token.issuers.iter().map(|it| &it.id), Held::Tokens, 1)?;
    Ok(Response::Done)
}

pub fn remove(txn: &mut Txn<'_>, token: &AccessTokenRecord) -> Outcome<()> {
    let secret = secret_key(&token.secret_hash);
    txn.remove::<AccessTokens>(&secret);
    txn.remove::<AccessTokenIds>(&token.id);
    if let Some(expiry) = &token.expires_at {
        txn.remove::<ExpiringTokens>(&(expiry.ms(), secret));
    }
    for issuer in &token.issuers {
        txn.remove::<IssuedTokens>(&(issuer.clone(), secret));
    }
    quotas::add(txn, token.issuers.iter().map(|it| &it.id), Held::Tokens, -1)
}
