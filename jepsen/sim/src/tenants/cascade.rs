//! A token is revoked with cascade while a token that it issued keeps issuing through every node. None may be left.

use std::time::Duration;

use futures::future::join_all;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Door, ROOT};
use crate::findings::Findings;

/// Tokens that are issued through one node, one after the other, unless the revocation ends that.
const ISSUED_MAX: usize = 5;

pub async fn run(doors: &[Door], mut rng: SmallRng, findings: &Findings, stop: watch::Receiver<bool>) {
    for round in 0u64.. {
        sleep(Duration::from_millis(rng.random_range(500..1500))).await;
        if *stop.borrow() {
            return;
        }
        let door = &doors[rng.random_range(0..doors.len())];
        if let Some(left) = left_behind(doors, door, &format!("c{round}-")).await {
            findings.add(format!(
                "A5: tokens are left after a revocation with cascade: {left}"
            ));
        }
    }
}

/// The tokens of one round that outlive the revocation. `None` also if the round did not get that far.
async fn left_behind(doors: &[Door], door: &Door, prefix: &str) -> Option<String> {
    let top = issue(door, ROOT, prefix, "top").await?;
    let link = issue(door, &top, prefix, "link").await?;
    let link = link.as_str();
    let issuing = doors.iter().enumerate().map(|(node, door)| async move {
        for number in 0..ISSUED_MAX {
            if issue(door, link, prefix, &format!("{node}-{number}"))
                .await
                .is_none()
            {
                break;
            }
        }
    });
    let revoke = format!("DELETE /v1/access-tokens/{prefix}top?cascade=true");
    let (_, revoked) = tokio::join!(join_all(issuing), door.ask(ROOT, &revoke, ""));
    if revoked.ok()?.status != 200 {
        return None;
    }
    let list = format!("GET /v1/access-tokens?prefix={prefix}");
    let listed = door.ask(ROOT, &list, "").await.ok()?;
    (listed.status == 200 && listed.body.contains(prefix)).then_some(listed.body)
}

async fn issue(door: &Door, by: &str, prefix: &str, name: &str) -> Option<String> {
    let scope = format!(r#"{{"access_tokens": {{"prefix": "{prefix}"}}, "ops": ["issue-access-token"]}}"#);
    let asked = format!(r#"{{"id": "{prefix}{name}", "scope": {scope}}}"#);
    let answer = door.ask(by, "POST /v1/access-tokens", &asked).await.ok()?;
    // {"access_token":"…"}
    let secret = answer.body.split('"').nth(3)?;
    (answer.status == 201).then(|| secret.to_owned())
}
