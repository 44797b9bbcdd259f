//! Finds the locations of an account in which a revocation may not hold yet.

use std::time::Duration;

use millrace_server_service::account::AccountStatus;
use tokio::time::{Instant, sleep};

use crate::admin::api::Api;
use crate::admin::location::status;

/// A connected member mirrors a revocation within about two seconds.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(200);

/// Call it after a revocation. `None` if that holds everywhere.
pub(super) async fn warning(api: &Api) -> Option<String> {
    let (deadline, mut revision) = (Instant::now() + PATIENCE, None);
    loop {
        let account = match status(api).await {
            Ok(account) => account,
            Err(error) => {
                return Some(format!(
                    "revoked, but cannot check whether the other locations know that yet: {error}"
                ));
            }
        };
        // The home's revision at the first look includes the revocation, and later ones need not be waited for.
        let home = account.locations.iter().find(|it| it.role == "home")?;
        revision = revision.or(home.revision);
        let pending = pending(&account, revision);
        if pending.is_empty() {
            return None;
        }
        if Instant::now() >= deadline {
            return Some(format!(
                "the token may still work in {}; run this command there too, or check `millrace location list` later",
                pending.join(", ")
            ));
        }
        sleep(PAUSE).await;
    }
}

fn pending(account: &AccountStatus, revision: Option<u64>) -> Vec<String> {
    if account.problem.is_some() {
        return vec!["the other locations (this cluster does not follow its account)".into()];
    }
    let members = account.locations.iter().filter(|it| it.role == "member");
    let pending = members.filter_map(|member| {
        let why = match (&member.problem, member.revision) {
            (_, None) => "no answer",
            (Some(problem), _) => problem,
            (None, has) if revision.is_none() || has < revision => "behind the home",
            (None, _) => return None,
        };
        Some(format!("{} ({why})", member.name))
    });
    pending.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_that_are_silent_behind_or_in_trouble_are_named() {
        let location = |name, role, revision: Option<u64>, problem: Option<&str>| json!({"name": name, "url": "", "role": role, "is_default": false, "revision": revision, "problem": problem, "basins": []});
        let locations = [
            location("us", "home", Some(9), None),
            location("current", "member", Some(7), None),
            location("late", "member", Some(6), None),
            location("off", "member", None, Some("connection refused")),
            location("stale", "member", Some(8), Some("it must join again")),
            location("new", "invited", None, None),
        ];
        let account = serde_json::from_value(json!({"location": "us", "locations": locations})).unwrap();
        assert_eq!(
            pending(&account, Some(7)),
            [
                "late (behind the home)",
                "off (no answer)",
                "stale (it must join again)"
            ]
        );
    }
}
