//! The decisions of an account's operations, as functions of what the clusters have said.

use std::collections::BTreeMap;

use millrace_api::json::Rfc3339;
use millrace_api::name::{BasinName, LocationName};
use millrace_metadata::command::MirrorAccount;
use millrace_metadata::record::SecretKey;
use millrace_metadata::record::account::{
    Account, Cluster, ClusterSecret, Invitation, MirrorCursor, Roster, SecretHash, Standing,
};
use millrace_metadata::state::table::{AccessTokens, Table};
use millrace_metadata::version::Version;
use millrace_server_base::error::ServiceError;

use super::Effect;
use crate::clusters::{Enrollment, Membership, PeerError, Status};

const LOCATIONS_MAX: usize = 64;
/// One command claims all their names.
const NEW_BASINS_MAX: usize = 40_000;
/// The bits of a cluster's secret that say which join code it was exchanged for.
const CODE_TAG: u128 = u32::MAX as u128;

/// The status of each cluster, in the roster's order.
type Statuses = Vec<Result<Status, PeerError>>;

/// Returns the problems, and the statuses that the home records.
pub(super) fn check_members(
    roster: &Roster,
    statuses: Statuses,
) -> (Vec<String>, BTreeMap<SecretHash, Status>) {
    let (mut problems, mut answers) = (Vec::new(), BTreeMap::new());
    for (cluster, status) in roster.clusters.iter().zip(statuses) {
        match status {
            Ok(_) if cluster.must_rejoin => problems.push(format!(
                "location {} must join the account again",
                cluster.location
            )),
            Ok(status) => drop(answers.insert(cluster.secret_hash, status)),
            Err(error) => problems.push(error.to_string()),
        }
    }
    (problems, answers)
}

/// A cluster that has been replaced since it answered is left alone.
pub(super) fn record_statuses(roster: &mut Roster, answers: &BTreeMap<SecretHash, Status>) {
    for cluster in &mut roster.clusters {
        if let Some(status) = answers.get(&cluster.secret_hash) {
            cluster.version = cluster.version.max(Version(status.version));
            cluster.audit.clone_from(&status.audit);
            cluster.must_rejoin |= status.has_diverged;
        }
    }
}

pub(super) fn add_invitation(
    roster: &mut Roster,
    invitation: Invitation,
    home_url: Option<&str>,
    now_ms: u64,
) -> Result<(), ServiceError> {
    if invitation.location == roster.home {
        return Err(ServiceError::invalid(format!(
            "{} is the home's own location; give the other cluster another name",
            roster.home
        )));
    }
    for cluster in &mut roster.clusters {
        if let Some(url) = home_url.filter(|_| cluster.location == roster.home) {
            cluster.url = url.into();
        }
        if cluster.url == invitation.url && cluster.location != invitation.location {
            return Err(ServiceError::invalid(format!(
                "{} is the URL of location {}",
                cluster.url, cluster.location
            )));
        }
    }
    roster
        .invitations
        .retain(|it| it.location != invitation.location && it.expires_at_ms > now_ms);
    roster.invitations.push(invitation);
    let new = roster
        .invitations
        .iter()
        .filter(|it| roster.cluster(&it.location).is_none());
    if roster.clusters.len() + new.count() > LOCATIONS_MAX {
        return Err(ServiceError::invalid(format!(
            "an account can have at most {LOCATIONS_MAX} locations"
        )));
    }
    Ok(())
}

/// What the holder of a join code sees before joining. Half of a token's hash identifies it, and all of it signs links.
pub(super) fn preview(mut step: MirrorAccount) -> MirrorAccount {
    let rows = step.page.iter_mut().flat_map(|page| &mut page.rows);
    for row in rows.chain(&mut step.changed) {
        let Ok(key) = AccessTokens::parse_key(&row.key) else {
            continue;
        };
        let token = row
            .value
            .take()
            .and_then(|value| AccessTokens::decode(&key, &value).ok());
        row.value = token.map(|mut token| {
            token.secret_hash[size_of::<SecretKey>()..].fill(0);
            AccessTokens::encode(&token)
        });
    }
    *step.roster = without_issuers(*step.roster);
    step
}

/// For a joining cluster, whose release may not know them.
pub(super) fn without_issuers(mut roster: Roster) -> Roster {
    roster.invitations.iter_mut().for_each(|it| it.issuer = None);
    roster
}

/// The secret of a cluster that joins with this code. Repeating the command then needs no state of its own.
pub(super) fn secret_for(code: ClusterSecret, random: u128) -> ClusterSecret {
    ClusterSecret(random & !CODE_TAG | u128::from_be_bytes(code.hash()) & CODE_TAG)
}

pub(super) fn came_from(secret: ClusterSecret, code: ClusterSecret) -> bool {
    secret == secret_for(code, secret.0)
}

/// Adds the basins that the directory lacks to the enrollment, and refuses names that other locations have.
pub(super) fn compare_basins(
    location: &LocationName,
    basins: Vec<(BasinName, u64, Option<u64>)>,
    mut directory: BTreeMap<BasinName, LocationName>,
    is_rejoining: bool,
    enrollment: &mut Enrollment,
) -> Result<[Effect; 2], ServiceError> {
    let mut clashes = Vec::new();
    for basin in basins {
        match directory.remove(&basin.0) {
            None => enrollment.basins.push(basin),
            Some(holder) if holder == *location => {}
            Some(holder) if enrollment.audit.as_ref() == Some(&basin.0) => {
                let name = basin.0;
                let example = BasinName::new(format!("{name}-{location}"))
                    .map_or("second-audit-log".into(), |it| it.to_string());
                return Err(ServiceError::invalid(format!(
                    "location {holder} has a basin named {name}, which is this cluster's audit log. Restart this \
                     cluster's nodes with another name, such as audit = \"{example}\" (in a cluster, then run \
                     `millrace cluster security apply`). Then save the old log if you need it, delete its basin here, \
                     and wait until it is no longer listed"
                )));
            }
            Some(holder) => clashes.push(format!("{} ({holder})", basin.0)),
        }
    }
    if !clashes.is_empty() {
        return Err(ServiceError::invalid(format!(
            "other locations have {} of this cluster's basin names; delete one basin of each pair, and wait until it is no longer listed: {}",
            clashes.len(),
            clashes[..clashes.len().min(10)].join(", ")
        )));
    }
    if enrollment.basins.len() > NEW_BASINS_MAX {
        return Err(ServiceError::invalid(format!(
            "a joining cluster can bring at most {NEW_BASINS_MAX} basins (got {})",
            enrollment.basins.len()
        )));
    }
    directory.retain(|_, holder| holder == location);
    let added = enrollment
        .basins
        .iter()
        .map(|(name, ..)| name)
        .filter(|_| is_rejoining);
    Ok([
        Effect::new(
            "names_freed",
            "basins of this location that this cluster lacks, whose names are freed",
        )
        .of(directory.keys()),
        Effect::new(
            "basins_added",
            "basins that are added to the account, and may have been deleted before",
        )
        .of(added),
    ])
}

pub(super) fn must_stay_off() -> Effect {
    Effect::new(
        "clusters_retired",
        "locations whose previous cluster must stay off until it joins again",
    )
}

pub(super) fn usage_lost() -> Effect {
    Effect::new(
        "usage_lost",
        "locations whose past usage leaves the account's totals; save the output of `millrace usage` first",
    )
}

pub(super) fn may_promote(account: &Account) -> Result<(), ServiceError> {
    let refusal = match account.standing {
        _ if account.is_home() => Some("this cluster is the home already"),
        Standing::Removed => Membership::Removed.problem(),
        _ if account.cursor.copy_after.is_some() => {
            Some("this cluster has only a part of the account; promote another")
        }
        _ => None,
    };
    refusal.map_or(Ok(()), |why| Err(ServiceError::invalid(why)))
}

pub(super) fn promotion_effects(account: &Account, statuses: Statuses) -> Result<[Effect; 4], ServiceError> {
    let home = &account.roster.home;
    let since = if account.is_connected() {
        Rfc3339(account.synced_at_ms).to_string()
    } else {
        "the restored state; prefer a member that still runs".into()
    };
    let lost = format!(
        "homes whose new tokens, revocations and basin names may be lost if they are later than {since}"
    );
    let mut ahead = Effect::new(
        "locations_ahead",
        "locations that have mirrored more, and should be promoted instead",
    );
    let mut rejoining = Effect::new(
        "locations_rejoin",
        "locations that must join again before any basin can be created",
    );
    for (cluster, status) in account.roster.clusters.iter().zip(statuses) {
        let name = &cluster.location;
        match status {
            Ok(_) if name == home && account.standing == Standing::Joined => {
                return Err(ServiceError::invalid(format!(
                    "the home, location {home}, is running; stop it first"
                )));
            }
            _ if name == home || *name == account.location => continue,
            Ok(status) if status.epoch != account.cursor.epoch => {
                return Err(ServiceError::invalid(format!(
                    "location {name} was promoted or follows another home; join that home instead"
                )));
            }
            Ok(status) if status.revision > account.cursor.revision => ahead.add(name),
            _ => {}
        }
        rejoining.add(name);
    }
    Ok([
        must_stay_off().of([home]),
        Effect::new("changes_lost", lost).of([home]),
        ahead,
        rejoining,
    ])
}

/// A connected cluster keeps its secret, so that the others can still forward to it.
pub(super) fn promoted(mut account: Account, epoch: u128, new_secret: ClusterSecret) -> Option<Account> {
    let roster = &mut account.roster;
    let former = std::mem::replace(&mut roster.home, account.location.clone());
    roster.retire(&former);
    roster.invitations.clear();
    if roster.default_location == former {
        roster.default_location = roster.home.clone();
    }
    if account.standing == Standing::Detached {
        account.secret = new_secret;
        roster.insert(Cluster {
            secret_hash: new_secret.hash(),
            ..roster.cluster(&account.location)?.clone()
        });
    }
    for cluster in &mut roster.clusters {
        cluster.must_rejoin =
            cluster.location != account.location && !roster.retired.contains(&cluster.secret_hash);
    }
    Some(Account {
        standing: Standing::Joined,
        cursor: MirrorCursor {
            epoch,
            ..MirrorCursor::default()
        },
        ..account
    })
}

#[cfg(test)]
mod tests;
