//! A home and a member, with messages that arrive late or twice.

use std::collections::BTreeSet;

use millrace_api::id::BasinId;
use proptest::prelude::*;

use super::tokens::{issue, revoke, token};
use crate::command::*;
use crate::record::AccessTokenRecord;
use crate::record::account::*;
use crate::refused::Refused;
use crate::testing::harness::{Model, basin_name, create_basin};
use crate::testing::{random_quotas, random_tokens};
use crate::version::{VERSION_MAX, Version};

const NAMES: [&str; 2] = ["home", "member"];

fn account(model: &Model) -> Account {
    model.view().account().unwrap().unwrap()
}

fn join(mut model: Model, side: usize) -> Model {
    let cluster = |side: usize| Cluster {
        location: NAMES[side].parse().unwrap(),
        url: String::new(),
        secret_hash: ClusterSecret(side as u128).hash(),
        version: VERSION_MAX,
        audit: None,
        must_rejoin: false,
    };
    let roster = Roster {
        serial: 0,
        home: cluster(0).location,
        default_location: cluster(0).location,
        requires_tokens: true,
        clusters: vec![cluster(0), cluster(1)],
        invitations: Vec::new(),
        retired: Vec::new(),
        changes_kept: Some(4),
    };
    let cursor = MirrorCursor {
        copy_after: (side == 1).then(Vec::new),
        ..MirrorCursor::default()
    };
    let account = Box::new(Account {
        location: cluster(side).location,
        secret: ClusterSecret(side as u128),
        standing: Standing::Joined,
        roster,
        cursor,
        synced_at_ms: 0,
        names_freed: 0,
    });
    model.ok(SetAccount {
        expected: None,
        account,
    });
    model
}

fn pair() -> [Model; 2] {
    [0, 1].map(|side| join(Model::at(VERSION_MAX), side))
}

fn reply(home: &Model, member: &Model) -> Option<MirrorAccount> {
    home.view()
        .mirror_step(&account(home), &account(member).cursor)
        .unwrap()
}

fn sync(home: &Model, member: &mut Model) {
    while account(member).cursor != account(home).cursor {
        member.ok(reply(home, member).unwrap());
    }
}

fn rows(model: &Model) -> Vec<MirroredRow> {
    model.view().mirrored_rows(&[], 100_000).unwrap()
}

fn numbered(number: u16) -> AccessTokenRecord {
    let mut token = token(&number.to_string(), 0);
    token.secret_hash[..2].copy_from_slice(&number.to_be_bytes());
    token
}

fn report(home: &Model, owner: &Model) -> UpdateDirectory {
    let (name, owners) = (basin_name(), account(owner));
    let before = home.view().directory_entry(&name).unwrap();
    let after = owner
        .view()
        .corrected_entry(&name, before.as_ref(), &owners.location)
        .unwrap();
    UpdateDirectory {
        reporter: owners.secret.hash(),
        names_freed: account(home).names_freed,
        changes: vec![DirectoryChange { name, before, after }],
    }
}

/// A command that fits the current states, and the side that it goes to.
fn message(models: &[Model; 2], action: u8, side: usize, step: u8) -> Option<(usize, Command)> {
    let (name, view, id) = (basin_name(), models[side].view(), u128::from(step));
    let entry = DirectoryEntry {
        location: NAMES[side].parse().unwrap(),
        id,
        holders: vec![token("a", 0).id],
        created_at_ms: None,
        deleted_at_ms: None,
    };
    Some(match action {
        0 => (
            0,
            ReserveBasin {
                name,
                entry,
                quotas: Vec::new(),
            }
            .into(),
        ),
        1 => (
            side,
            CreateBasin {
                id: BasinId(id),
                ..create_basin(Default::default())
            }
            .into(),
        ),
        2 => (
            side,
            DeleteBasin {
                name,
                id: None,
                now_ms: 200,
            }
            .into(),
        ),
        3 => (
            side,
            PurgeBasin {
                basin: view.basin(&name).unwrap()?.id,
            }
            .into(),
        ),
        4 => (
            side,
            CloseReservation {
                id: view.directory_entry(&name).unwrap()?.id,
                name,
            }
            .into(),
        ),
        5 | 6 => (0, report(&models[0], &models[side]).into()),
        7 => (0, issue(token(NAMES[side], step)).into()),
        8 => (
            0,
            revoke(&view.access_token(&token(NAMES[side], 0).id).unwrap()?).into(),
        ),
        _ => (1, reply(&models[0], &models[1]).unwrap().into()),
    })
}

proptest! {
    #[test]
    fn no_order_of_messages_doubles_a_name_or_revives_a_token(steps in prop::collection::vec((0u8..13, 0usize..2, any::<u8>()), 250)) {
        let (mut models, mut sent) = (pair(), Vec::new());
        let (mut valid, mut revoked) = (BTreeSet::new(), BTreeSet::new());
        for (step, (action, side, chance)) in steps.into_iter().enumerate() {
            let next = if action > 10 { sent.iter().rev().nth(usize::from(chance % 20)).cloned() } else { message(&models, action, side, step as u8) };
            let Some((to, command)) = next else { continue };
            // These two get a new random value with each attempt.
            if !matches!(command, Command::IssueToken(_) | Command::ReserveBasin(_)) {
                sent.push((to, command.clone()));
            }
            if chance < 200 {
                let _ = models[to].run(command);
            }
            let listed = models[0].view().directory_entry(&basin_name()).unwrap().map(|it| it.location);
            for model in &models {
                prop_assert!(model.view().basin(&basin_name()).unwrap().is_none() || listed == Some(account(model).location));
            }
            let now = BTreeSet::from_iter(models[1].view().list_access_tokens("", "", 0).unwrap().items.iter().map(|it| it.secret_hash));
            prop_assert!(now.is_disjoint(&revoked));
            revoked.extend(valid.difference(&now));
            valid = now;
        }
        let [home, member] = &mut models;
        sync(home, member);
        prop_assert_eq!(rows(home), rows(member));
        for model in &models {
            random_tokens::check(&model.state);
            random_quotas::check(&model.state);
        }
    }
}

#[test]
fn joining_and_leaving_replace_many_tokens_in_steps_and_keep_the_basins() {
    let ([mut home, _], mut member) = (pair(), Model::at(VERSION_MAX));
    member.ok(create_basin(Default::default()));
    (0..1500).for_each(|number| member.ok(issue(numbered(number))));
    (1400..2600).for_each(|number| home.ok(issue(numbered(number))));
    let mut member = join(member, 1);
    member.ok(reply(&home, &member).unwrap());
    assert!(member.view().access_token(&numbered(1399).id).unwrap().is_some());
    home.ok(revoke(&numbered(1400)));
    sync(&home, &mut member);
    assert_eq!((rows(&member).len(), rows(&member)), (1199, rows(&home)));
    assert_eq!(member.code(issue(numbered(1))), "invalid");

    let leave = LeaveAccount {
        secret_hash: account(&member).secret.hash(),
    };
    member.ok(leave.clone());
    assert_eq!(account(&member).standing, Standing::Removed);
    member.ok(leave);
    assert_eq!(
        (member.view().account().unwrap(), rows(&member)),
        (None, Vec::new())
    );
    assert!(member.view().basin(&basin_name()).unwrap().is_some());
}

#[test]
fn a_local_revocation_outlasts_a_full_copy_and_covers_later_descendants() {
    let [mut home, mut member] = pair();
    let leaked = numbered(0);
    home.ok(issue(leaked.clone()));
    sync(&home, &mut member);
    member.ok(RevokeTokenTree {
        top: leaked.as_issuer(),
        by: None,
    });
    for number in 1..9 {
        home.ok(issue(AccessTokenRecord {
            issuers: vec![leaked.as_issuer()],
            ..numbered(number)
        }));
    }
    assert!(reply(&home, &member).unwrap().page.is_some());
    sync(&home, &mut member);
    assert_eq!(rows(&member), []);
}

#[test]
fn a_rolled_back_home_has_no_reply_even_when_it_is_ahead_again() {
    let ([mut home, mut member], [mut rolled_back, _]) = (pair(), pair());
    home.ok(issue(numbered(0)));
    sync(&home, &mut member);
    for number in 1..4 {
        assert_eq!(reply(&rolled_back, &member), None);
        rolled_back.ok(issue(numbered(number)));
    }
}

#[test]
fn the_home_is_finalized_only_after_its_members() {
    let ([mut home, _], version) = (pair(), Version(VERSION_MAX.0 + 1));
    assert!(
        matches!(home.refused(SetVersion { version }), Refused::Invalid(why) if why.contains("location member"))
    );
    let mut roster = Box::new(Roster {
        serial: 1,
        ..account(&home).roster
    });
    roster.clusters[1].version = version;
    home.ok(ChangeRoster {
        roster: roster.clone(),
        claims: Vec::new(),
    });
    home.ok(SetVersion { version });
    (roster.serial, roster.clusters[1].version) = (2, VERSION_MAX);
    assert_eq!(
        home.code(ChangeRoster {
            roster,
            claims: Vec::new()
        }),
        "invalid"
    );
}

#[test]
fn issuers_of_join_codes_and_actors_of_revocations_wait_for_version_6() {
    let (leaked, by) = (numbered(0), Some(Revoker::default()));
    for (version, is_stored) in [(Version(5), false), (VERSION_MAX, true)] {
        let [mut home, mut member] = [0, 1].map(|side| join(Model::at(version), side));
        home.ok(issue(leaked.clone()));
        sync(&home, &mut member);
        let revocation = RevokeToken {
            by: by.clone(),
            ..revoke(&leaked)
        };
        assert_eq!(Command::from(revocation.clone()).needs() <= version, is_stored);
        let mut roster = Box::new(account(&home).roster);
        roster.invitations.push(Invitation {
            location: "third".parse().unwrap(),
            url: String::new(),
            secret_hash: ClusterSecret(2).hash(),
            expires_at_ms: 1,
            issuer: Some(leaked.as_issuer()),
        });
        let invitation = Command::from(ChangeRoster {
            roster,
            claims: Vec::new(),
        });
        assert_eq!(invitation.needs() <= version, is_stored);
        if is_stored {
            member.ok(revocation);
            assert_eq!(member.view().local_revocations(1).unwrap()[0].by, by);
        }
    }
}
