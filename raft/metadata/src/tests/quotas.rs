//! Issuers of tokens, and limits on tokens, basins and streams.

use millrace_api::config::BasinConfig;
use millrace_api::id::BasinId;
use millrace_api::name::{AccessTokenId, BasinName};

use super::tokens::{ids, issue, revoke, token, until};
use crate::command::*;
use crate::record::AccessTokenRecord;
use crate::refused::Refused;
use crate::testing::harness::{Model, basin_name, create_basin, create_stream, delete_stream};
use crate::testing::random_quotas::check;

fn child(of: &AccessTokenRecord, id: &str, secret: u8) -> AccessTokenRecord {
    AccessTokenRecord {
        issuers: [vec![of.as_issuer()], of.issuers.clone()].concat(),
        ..token(id, secret)
    }
}

fn tree(top: &AccessTokenRecord) -> RevokeTokenTree {
    RevokeTokenTree {
        top: top.as_issuer(),
        by: None,
    }
}

fn quota(id: &str, most: u64) -> Vec<Quota> {
    let token = AccessTokenId::new(id).unwrap();
    vec![Quota { token, most }]
}

#[test]
fn a_revoked_or_expired_token_issues_nothing_even_if_its_id_is_reused() {
    let mut model = Model::default();
    let first = token("top", 1);
    model.ok(issue(first.clone()));
    model.ok(revoke(&first));
    let second = until(5, token("top", 2));
    model.ok(issue(second.clone()));
    assert_eq!(model.refused(issue(child(&first, "a", 3))), Refused::IssuerGone);
    let late = IssueToken {
        now_ms: 5000,
        ..issue(child(&second, "a", 3))
    };
    assert_eq!(model.code(late), "authn");
    model.ok(issue(child(&second, "a", 3)));
}

#[test]
fn a_cascade_passes_revoked_links_and_spares_another_token_with_the_same_id() {
    let mut model = Model::default();
    let old = token("top", 1);
    let link = child(&old, "link", 2);
    let new = token("top", 4);
    for token in [&old, &link, &child(&link, "old-leaf", 3)] {
        model.ok(issue(token.clone()));
    }
    model.ok(revoke(&link));
    model.ok(revoke(&old));
    model.ok(issue(new.clone()));
    model.ok(issue(child(&new, "new-leaf", 5)));
    assert_eq!(model.view().access_tokens_below(&old.id, None).unwrap().len(), 2);

    assert!(model.ok(tree(&old)).done);
    assert_eq!(ids(&model), ["new-leaf", "top"]);
    assert!(model.ok(tree(&old)).ids.is_empty());
    assert_eq!(model.ok(tree(&new)).ids.len(), 2);
    assert!(ids(&model).is_empty());
    check(&model.state);
}

/// Applies without the checksum that [`Model::run`] computes over the whole state.
fn fill(model: &mut Model, commands: impl Iterator<Item = Command>) {
    let mut txn = crate::state::txn::Txn::new(&model.state);
    for command in commands {
        let at = crate::record::LogPosition {
            term: 1,
            node: 1,
            index: 1,
        };
        crate::apply::apply(&mut txn, &command, at).unwrap().unwrap();
    }
    let changes = txn.into_changes();
    model.state.commit(changes);
}

#[test]
fn a_large_tree_is_revoked_in_steps() {
    let mut model = Model::default();
    let top = token("top", 1);
    model.ok(issue(top.clone()));
    let children = (0..=TOKENS_PER_STEP as u64).map(|n| {
        let mut token = child(&top, &format!("t{n}"), 2);
        token.secret_hash[..8].copy_from_slice(&n.to_be_bytes());
        issue(token).into()
    });
    fill(&mut model, children);
    let first = model.ok(tree(&top));
    assert_eq!((first.ids.len(), first.done), (1 + TOKENS_PER_STEP, false));
    let second = model.ok(tree(&top));
    assert_eq!((second.ids.len(), second.done), (1, true));
    check(&model.state);
}

#[test]
fn tokens_count_against_every_issuer_until_they_are_revoked_or_expire() {
    let mut model = Model::default();
    let within = |token, now_ms| IssueToken {
        token,
        now_ms,
        quotas: quota("top", 2),
    };
    let top = token("top", 1);
    let link = child(&top, "link", 2);
    let leaf = child(&link, "leaf", 3);
    model.ok(issue(top.clone()));
    for token in [&link, &leaf, &leaf] {
        model.ok(within(token.clone(), 1000));
    }
    let more = until(5, child(&link, "more", 4));
    assert_eq!(model.code(within(more.clone(), 1000)), "quota_exhausted");
    model.ok(revoke(&leaf));
    model.ok(within(more, 1000));
    assert_eq!(model.code(within(leaf.clone(), 4999)), "quota_exhausted");
    assert!(model.view().has_expired_access_tokens(5000).unwrap());
    model.ok(ForgetExpiredTokens { now_ms: 5000 });
    assert!(!model.view().has_expired_access_tokens(5000).unwrap());
    model.ok(within(leaf, 5000));
    check(&model.state);
}

#[test]
fn basins_count_against_every_issuer_until_they_are_deleted() {
    let mut model = Model::default();
    let name = |n: u128| BasinName::new(format!("basin-number-{n}")).unwrap();
    let by = |n: u128, id: &str| CreateBasinBy {
        create: CreateBasin {
            name: name(n),
            id: BasinId(n),
            ..create_basin(BasinConfig::default())
        },
        tokens: [id, "top"].map(|id| AccessTokenId::new(id).unwrap()).to_vec(),
        quotas: quota("top", 2),
    };
    for command in [by(1, "top"), by(2, "a"), by(2, "a")] {
        model.ok(command);
    }
    assert_eq!(model.code(by(3, "b")), "quota_exhausted");
    for _ in 0..2 {
        model.ok(DeleteBasin {
            name: name(2),
            id: None,
            now_ms: 1,
        });
    }
    model.ok(by(3, "b"));
    assert_eq!(model.code(by(4, "b")), "quota_exhausted");
    check(&model.state);
}

#[test]
fn only_a_new_stream_needs_room() {
    let mut model = Model::default();
    model.ok(create_basin(BasinConfig::default()));
    let within = |name, id, mode| CreateStreamWithin {
        create: CreateStream {
            mode,
            ..create_stream(name, id)
        },
        most: 2,
    };
    let only = CreateMode::CreateOnly { request_key: None };
    assert_eq!(model.refused(within("a", 1, only)), Refused::StreamsUncounted);
    model.ok(CountStreams { basin: basin_name() });
    for id in 1..=8 {
        model.ok(within("a", id, CreateMode::Auto));
    }
    assert_eq!(model.code(within("a", 9, only)), "resource_already_exists");
    model.ok(within("b", 10, only));
    model.ok(within("b", 10, only));
    model.ok(within("b", 11, CreateMode::Ensure));
    assert_eq!(model.code(within("c", 12, only)), "quota_exhausted");
    model.ok(delete_stream("a"));
    model.ok(delete_stream("a"));
    model.ok(within("c", 12, only));
    assert_eq!(model.code(within("d", 13, only)), "quota_exhausted");
}

#[test]
fn a_large_basin_is_counted_in_steps_while_streams_come_and_go() {
    let mut model = Model::default();
    model.ok(create_basin(BasinConfig::default()));
    let total = STREAMS_PER_STEP as u64 + 5;
    let streams = (1..=total).map(|n| create_stream(&format!("s{n:04}"), n.into()).into());
    fill(&mut model, streams);
    model.ok(CountStreams { basin: basin_name() });
    assert!(!model.view().has_counted_streams(&basin_name()).unwrap());
    // On both sides of the last counted name.
    model.ok(create_stream("a", 5001));
    model.ok(create_stream("z", 5002));
    model.ok(delete_stream("s1000"));
    model.ok(delete_stream("s1001"));
    model.ok(CountStreams { basin: basin_name() });
    assert!(model.view().has_counted_streams(&basin_name()).unwrap());
    let within = |most| CreateStreamWithin {
        create: create_stream("new", 5003),
        most,
    };
    assert_eq!(model.code(within(total)), "quota_exhausted");
    model.ok(within(total + 1));
    check(&model.state);
}
