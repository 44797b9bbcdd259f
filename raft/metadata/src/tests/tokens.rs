use millrace_api::access::{Expiry, Scope};
use millrace_api::name::AccessTokenId;

use crate::command::{ForgetExpiredTokens, InstallRootToken, IssueToken, RevokeToken, SetVersion};
use crate::record::AccessTokenRecord;
use crate::testing::harness::Model;
use crate::version::Version;

pub fn token(id: &str, secret: u8) -> AccessTokenRecord {
    AccessTokenRecord {
        id: AccessTokenId::new(id).unwrap(),
        secret_hash: [secret; 32],
        scope: Scope::all(),
        auto_prefix: false,
        stream_prefix: String::new(),
        expires_at: None,
        issuers: Vec::new(),
    }
}

pub fn until(second: u8, token: AccessTokenRecord) -> AccessTokenRecord {
    let expiry = Expiry::parse(format!("1970-01-01T00:00:{second:02}Z")).unwrap();
    AccessTokenRecord {
        expires_at: Some(expiry),
        ..token
    }
}

pub fn issue(token: AccessTokenRecord) -> IssueToken {
    IssueToken {
        token,
        now_ms: 1000,
        quotas: Vec::new(),
    }
}

pub fn revoke(token: &AccessTokenRecord) -> RevokeToken {
    RevokeToken {
        id: token.id.clone(),
        secret_hash: token.secret_hash,
        by: None,
    }
}

pub fn ids(model: &Model) -> Vec<String> {
    let page = model.view().list_access_tokens("", "", 0).unwrap();
    page.items.iter().map(|token| token.id.to_string()).collect()
}

#[test]
fn a_token_is_found_by_its_secret_until_it_is_revoked() {
    let mut model = Model::default();
    let ci = token("ci", 1);
    model.ok(issue(ci.clone()));
    model.ok(issue(ci.clone()));
    assert_eq!(model.code(issue(token("ci", 2))), "resource_already_exists");
    assert_eq!(
        model.view().access_token_like(&[1; 32]).unwrap(),
        Some(ci.clone())
    );
    assert_eq!(model.view().access_token_like(&[2; 32]).unwrap(), None);
    model.ok(revoke(&token("ci", 2)));
    assert_eq!(ids(&model), ["ci"], "another one of its name was meant");
    model.ok(revoke(&ci));
    model.ok(revoke(&ci));
    assert_eq!(model.view().access_token_like(&[1; 32]).unwrap(), None);
    model.ok(issue(token("ci", 2)));
}

#[test]
fn an_expired_token_gives_its_id_back_and_goes_with_the_next_that_is_issued() {
    let mut model = Model::default();
    for n in 0..20 {
        model.ok(issue(until(2 + n, token(&format!("t{n:02}"), n))));
    }
    let late = |token, now_ms| IssueToken {
        now_ms,
        ..issue(token)
    };
    let refused = model.code(late(token("t19", 100), 20_999));
    assert_eq!(refused, "resource_already_exists");
    assert_eq!(ids(&model).len(), 20, "what is refused changes nothing");
    model.ok(late(token("t19", 100), 21_000));
    assert_eq!(ids(&model), ["t16", "t17", "t18", "t19"]);
    model.ok(late(token("new", 101), 21_000));
    assert_eq!(ids(&model), ["new", "t19"]);
}

#[test]
fn a_root_token_that_was_revoked_does_not_come_back() {
    let mut model = Model::default();
    let install = |secret, first| InstallRootToken {
        token: token("root", secret),
        first,
    };
    let valid = |model: &Model| {
        let token = model.view().access_token(&token("root", 0).id).unwrap();
        token.map(|token| token.secret_hash[0])
    };
    assert!(!model.view().has_had_root_token().unwrap());
    model.ok(install(1, true));
    model.ok(install(2, true));
    assert_eq!(valid(&model), Some(1), "there was one");
    model.ok(revoke(&token("root", 1)));
    assert!(model.view().has_had_root_token().unwrap());
    for first in [true, false] {
        model.ok(install(1, first));
        assert_eq!(valid(&model), None);
    }
    model.ok(install(3, false));
    model.ok(install(4, false));
    assert_eq!(
        valid(&model),
        Some(4),
        "a later secret takes the place of the earlier one"
    );
    model.ok(install(3, false));
    assert_eq!(valid(&model), Some(4));
}

#[test]
fn a_token_is_forgotten_at_its_expiry_and_not_before() {
    let mut model = Model::default();
    model.ok(SetVersion { version: Version(3) });
    for token in [until(5, token("a", 1)), until(6, token("b", 2)), token("c", 3)] {
        model.ok(issue(token));
    }
    for (now_ms, left) in [(4999, 3), (5000, 2), (u64::MAX, 1)] {
        model.ok(ForgetExpiredTokens { now_ms });
        assert_eq!(ids(&model).len(), left, "at {now_ms}");
    }
}
