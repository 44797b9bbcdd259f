//! Random commands about issuers and limits, and what holds of the counts.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::config::BasinConfig;
use millrace_api::id::BasinId;
use millrace_api::name::AccessTokenId;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::{Holdings, Issuer};
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::*;
use proptest::collection::vec;
use proptest::prelude::*;

use super::harness::{create_basin, create_stream};
use super::random::{all, all_behind, basin, mode};
use super::random_tokens::token;

fn id() -> impl Strategy<Value = AccessTokenId> {
    "[a-c]".prop_map(|id| AccessTokenId::new(id).unwrap())
}

fn issuer() -> impl Strategy<Value = Issuer> {
    token().prop_map(|token| token.as_issuer())
}

fn limits() -> impl Strategy<Value = Vec<Quota>> {
    vec(
        (id(), 0u64..3).prop_map(|(token, most)| Quota { token, most }),
        0..2,
    )
}

pub fn quotas() -> BoxedStrategy<Command> {
    prop_oneof![
        2 => (token(), vec(issuer(), 0..3), limits()).prop_map(|(mut token, issuers, quotas)| {
            token.issuers = issuers;
            IssueToken { token, now_ms: 0, quotas }.into()
        }),
        1 => issuer().prop_map(|top| RevokeTokenTree { top, by: None }.into()),
        1 => (0u64..10_000).prop_map(|now_ms| ForgetExpiredTokens { now_ms }.into()),
        2 => (0u8..2, 1u128..9, mode(), vec(id(), 0..3), limits()).prop_map(|(b, id, mode, tokens, quotas)| {
            let create = CreateBasin { name: basin(b), id: BasinId(id), mode, ..create_basin(BasinConfig::default()) };
            CreateBasinBy { create, tokens, quotas }.into()
        }),
        2 => (0u8..2, 0u8..5, 1u128..9, mode(), 0u64..6).prop_map(|(b, s, id, mode, most)| {
            let create = CreateStream { basin: basin(b), mode, ..create_stream(&format!("s{s}"), id) };
            CreateStreamWithin { create, most }.into()
        }),
        2 => (0u8..2).prop_map(|b| CountStreams { basin: basin(b) }.into()),
    ]
    .boxed()
}

/// Makes the direct issuer a token that exists, if there is one.
pub fn steer(view: View<'_>, c: &mut IssueToken) {
    let tokens = view.list_access_tokens("", "", 1).unwrap().items;
    if let (Some(issuer), Some(token)) = (c.token.issuers.first_mut(), tokens.first()) {
        *issuer = token.as_issuer();
    }
}

/// Every index and count is what the tokens, basins and streams add up to.
pub fn check(state: &dyn Read) {
    let mut issued = BTreeSet::new();
    let mut held: BTreeMap<AccessTokenId, Holdings> = BTreeMap::new();
    for (secret, token) in all_behind::<AccessTokens>(state, AccessTokens::PREFIX) {
        issued.extend(token.issuers.iter().map(|issuer| (issuer.clone(), secret)));
        for id in BTreeSet::from_iter(token.issuers.into_iter().map(|issuer| issuer.id)) {
            held.entry(id).or_default().tokens += 1;
        }
    }
    let indexed = all_behind::<IssuedTokens>(state, IssuedTokens::PREFIX);
    assert_eq!(
        BTreeSet::from_iter(indexed.into_iter().map(|(key, ())| key)),
        issued
    );

    let is_active = |id| {
        let basin = View::new(state).basin_by_id(id).unwrap();
        basin.is_some_and(|basin| basin.deleted_at_ms.is_none())
    };
    for (basin, holders) in all_behind::<BasinHolders>(state, BasinHolders::PREFIX) {
        assert!(is_active(basin), "a deleted basin has no holders");
        for id in BTreeSet::from_iter(holders) {
            held.entry(id).or_default().basins += 1;
        }
    }
    for (_, entry) in all_behind::<Directory>(state, Directory::PREFIX) {
        for id in BTreeSet::from_iter(entry.holders)
            .into_iter()
            .filter(|_| entry.deleted_at_ms.is_none())
        {
            held.entry(id).or_default().basins += 1;
        }
    }
    let counted = all_behind::<TokenHoldings>(state, TokenHoldings::PREFIX);
    assert_eq!(BTreeMap::from_iter(counted), held);

    for (basin, count) in all_behind::<StreamCounts>(state, StreamCounts::PREFIX) {
        assert!(is_active(basin), "a deleted basin has no count");
        let mut streams = all::<Streams>(state);
        streams.retain(|(_, it)| {
            it.basin == basin && (it.deletion.is_none() || it.counts_while_deleted) && count.covers(&it.name)
        });
        assert_eq!(count.streams, streams.len() as u64);
    }
}
