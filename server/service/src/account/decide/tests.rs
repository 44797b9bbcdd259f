use millrace_metadata::command::{MirroredPage, MirroredRow};
use millrace_metadata::record::{AccessTokenRecord, secret_key};

use super::*;
use crate::clusters::fixture::account;

fn status(epoch: u128, revision: u64) -> Status {
    Status {
        epoch,
        revision,
        version: 5,
        audit: None,
        has_diverged: false,
        problem: None,
    }
}

fn silent() -> Result<Status, PeerError> {
    Err(PeerError::Rejected("silent".into()))
}

fn invitation(location: &str, url: &str, expires_at_ms: u64) -> Invitation {
    Invitation {
        location: location.parse().unwrap(),
        url: url.into(),
        secret_hash: [7; 16],
        expires_at_ms,
        issuer: None,
    }
}

fn names(effects: &[Effect]) -> Vec<String> {
    Vec::from_iter(
        effects
            .iter()
            .map(|it| format!("{} {}", it.kind, it.names.join(","))),
    )
}

#[test]
fn the_home_records_what_current_members_say_and_reports_the_others() {
    let mut roster = account("us").roster;
    let diverged = Status {
        has_diverged: true,
        ..status(1, 12)
    };
    let (problems, answers) = check_members(&roster, vec![silent(), Ok(diverged), Ok(status(1, 10))]);
    assert_eq!(problems, ["silent"]);

    let mut replaced = roster.clone();
    replaced.clusters[1].secret_hash = [9; 16];
    record_statuses(&mut replaced, &answers);
    assert!(!replaced.clusters[1].must_rejoin);

    record_statuses(&mut roster, &answers);
    assert!(roster.clusters[1].must_rejoin && roster.clusters[1].version > Version(5));
    let (problems, answers) = check_members(&roster, Vec::from_iter([(); 3].map(|()| Ok(status(1, 10)))));
    assert_eq!(
        (problems, answers.len()),
        (vec!["location eu must join the account again".to_owned()], 2)
    );
}

#[test]
fn an_invitation_replaces_earlier_and_expired_ones_and_takes_no_other_url() {
    let mut roster = account("us").roster;
    let mut add = |invitation, now_ms| {
        add_invitation(&mut roster, invitation, None, now_ms).map(|()| roster.invitations.len())
    };
    assert_eq!(add(invitation("sa", "https://a", 10), 0), Ok(1));
    assert_eq!(add(invitation("sa", "https://b", 10), 0), Ok(1));
    assert_eq!(add(invitation("eu", "https://eu.example", 30), 0), Ok(2));
    assert_eq!(add(invitation("af", "https://c", 30), 20), Ok(2));
    assert!(add(invitation("us", "https://d", 30), 20).is_err());
    assert!(add(invitation("sa", "https://eu.example", 30), 20).is_err());
}

#[test]
fn a_join_code_shows_no_hash_that_could_sign_a_link() {
    let token = AccessTokenRecord {
        id: "tenant".parse().unwrap(),
        secret_hash: [5; 32],
        scope: Default::default(),
        auto_prefix: false,
        stream_prefix: String::new(),
        expires_at: None,
        issuers: Vec::new(),
    };
    let key = secret_key(&token.secret_hash);
    let row = MirroredRow {
        key: AccessTokens::key(&key),
        value: Some(AccessTokens::encode(&token)),
    };
    let mut roster = account("us").roster;
    roster.invitations.push(Invitation {
        issuer: Some(token.as_issuer()),
        ..invitation("sa", "https://a", 1)
    });
    let shown = preview(MirrorAccount {
        expected: MirrorCursor::default(),
        cursor: MirrorCursor::default(),
        roster: Box::new(roster),
        changed: vec![row.clone()],
        page: Some(MirroredPage {
            after: Vec::new(),
            rows: vec![row],
        }),
        now_ms: 0,
    });
    assert_eq!(shown.roster.invitations[0].issuer, None);
    for row in [&shown.changed[0], &shown.page.as_ref().unwrap().rows[0]] {
        let seen = AccessTokens::decode(&key, row.value.as_ref().unwrap()).unwrap();
        assert_eq!(
            (seen.as_issuer(), &seen.secret_hash[16..]),
            (token.as_issuer(), &[0; 16][..])
        );
    }
}

#[test]
fn a_secret_tells_which_code_it_was_exchanged_for() {
    let (code, other) = (ClusterSecret(1), ClusterSecret(2));
    let secret = secret_for(code, u128::MAX);
    assert!(came_from(secret, code) && !came_from(secret, other));
    assert_ne!(secret, secret_for(code, 0));
}

#[test]
fn joining_claims_new_names_frees_missing_ones_and_refuses_those_of_others() {
    let compare = |own: &[&str]| {
        let directory = [
            ("eu-known", "eu"),
            ("eu-missing", "eu"),
            ("us-orders", "us"),
            ("millrace-audit", "us"),
        ];
        let directory = directory
            .map(|(name, at)| (name.parse().unwrap(), at.parse().unwrap()))
            .into();
        let mut enrollment = Enrollment {
            secret_hash: None,
            previous: None,
            version: 6,
            requires_tokens: true,
            audit: "millrace-audit".parse().ok(),
            basins: Vec::new(),
        };
        let own = Vec::from_iter(own.iter().map(|name| (name.parse().unwrap(), 1, None)));
        let effects = compare_basins(&"eu".parse().unwrap(), own, directory, true, &mut enrollment);
        effects
            .map(|it| (names(&it), enrollment.basins.len()))
            .map_err(|error| error.to_string())
    };
    let expected = vec![
        "names_freed eu-missing".to_owned(),
        "basins_added eu-fresh".to_owned(),
    ];
    assert_eq!(compare(&["eu-known", "eu-fresh"]), Ok((expected, 1)));
    assert!(compare(&["us-orders"]).unwrap_err().ends_with("us-orders (us)"));
    assert!(
        compare(&["millrace-audit"])
            .unwrap_err()
            .contains(r#"audit = "millrace-audit-eu""#)
    );
}

#[test]
fn a_member_is_promoted_only_while_its_home_is_off_and_no_other_was() {
    let eu = account("eu");
    let effects = |ap, us| promotion_effects(&eu, vec![ap, Ok(status(1, 10)), us]).map(|it| names(&it[2..]));
    assert_eq!(
        effects(Ok(status(1, 11)), silent()).unwrap(),
        ["locations_ahead ap", "locations_rejoin ap"]
    );
    assert_eq!(
        effects(silent(), silent()).unwrap(),
        ["locations_ahead ", "locations_rejoin ap"]
    );
    assert!(effects(silent(), Ok(status(1, 10))).is_err() && effects(Ok(status(2, 0)), silent()).is_err());

    let mut copying = account("eu");
    copying.cursor.copy_after = Some(Vec::new());
    let removed = Account {
        standing: Standing::Removed,
        ..account("eu")
    };
    assert_eq!(
        [&eu, &account("us"), &copying, &removed].map(|it| may_promote(it).is_ok()),
        [true, false, false, false]
    );
}

#[test]
fn a_promoted_member_retires_the_home_and_has_the_others_join_again() {
    let home = promoted(account("eu"), 2, ClusterSecret(99)).unwrap();
    assert!(home.is_home() && home.secret == account("eu").secret);
    assert_eq!(
        (home.roster.default_location.as_str(), home.cursor.epoch),
        ("eu", 2)
    );
    assert_eq!(home.roster.retired, [account("us").secret.hash()]);
    assert!(
        home.roster
            .clusters
            .iter()
            .map(|it| it.must_rejoin)
            .eq([true, false, false])
    );

    let restored = Account {
        standing: Standing::Detached,
        ..account("eu")
    };
    let home = promoted(restored, 2, ClusterSecret(99)).unwrap();
    assert!(home.roster.holder(&ClusterSecret(99).hash()).is_some() && home.roster.retired.len() == 2);
}
