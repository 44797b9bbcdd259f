//! Random commands about access tokens, and what holds of their rows.

use std::collections::BTreeSet;

use millrace_api::access::{Expiry, Groups, Names, Operation, Rights, Scope};
use millrace_api::name::AccessTokenId;
use millrace_metadata::command::*;
use millrace_metadata::record::AccessTokenRecord;
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::*;
use proptest::prelude::*;

use super::random::all_behind;

fn rights(bits: u8) -> Rights {
    Rights {
        read: bits & 1 != 0,
        write: bits & 2 != 0,
    }
}

pub fn token() -> impl Strategy<Value = AccessTokenRecord> {
    (
        "[a-c]",
        0u8..6,
        proptest::option::of("[ab]{0,2}"),
        any::<bool>(),
        proptest::option::of(0u8..9),
    )
        .prop_map(|(id, secret, streams, auto_prefix, expires)| AccessTokenRecord {
            id: AccessTokenId::new(id).unwrap(),
            secret_hash: [secret; 32],
            scope: Scope {
                basins: Some(Names::all()),
                streams: streams.map(Names::Exact),
                access_tokens: auto_prefix.then(Names::all),
                op_groups: Groups {
                    account: rights(secret),
                    basin: rights(secret + 1),
                    stream: rights(secret + 2),
                },
                ops: vec![Operation::Append],
            },
            auto_prefix,
            stream_prefix: "p/".repeat(usize::from(secret % 2)),
            expires_at: expires.map(|s| Expiry::parse(format!("1970-01-01T00:00:0{s}.5Z")).unwrap()),
            issuers: Vec::new(),
        })
}

pub fn tokens() -> BoxedStrategy<Command> {
    prop_oneof![
        4 => (token(), 0u64..10_000).prop_map(|(token, now_ms)| IssueToken { token, now_ms, quotas: Vec::new() }.into()),
        2 => token().prop_map(|token| {
            RevokeToken { id: token.id, secret_hash: token.secret_hash, by: None }.into()
        }),
        1 => (token(), any::<bool>()).prop_map(|(token, first)| InstallRootToken { token, first }.into()),
    ]
    .boxed()
}

/// Each token has one id, and those that expire are in the queue.
pub fn check(state: &dyn Read) {
    let tokens = all_behind::<AccessTokens>(state, AccessTokens::PREFIX);
    let ids: BTreeSet<_> = all_behind::<AccessTokenIds>(state, AccessTokenIds::PREFIX)
        .into_iter()
        .collect();
    let named = tokens
        .iter()
        .map(|(_, token)| (token.id.clone(), token.secret_hash));
    assert_eq!(ids, named.collect(), "an id leads to its token");
    let expiring = all_behind::<ExpiringTokens>(state, ExpiringTokens::PREFIX);
    let queued: BTreeSet<_> = expiring.into_iter().map(|(key, ())| key).collect();
    let due = tokens
        .iter()
        .filter_map(|(secret, token)| Some((token.expires_at.as_ref()?.ms(), *secret)));
    assert_eq!(
        queued,
        due.collect(),
        "every token that expires is queued, and no other"
    );
}
