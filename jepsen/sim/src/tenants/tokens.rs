//! Tokens that come and go. One that was issued is known to every node that can ask the leader. One that was revoked is
//! worth nothing once the grace of a cut-off node is over.

use std::collections::VecDeque;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Door, GRACE, ROOT};
use crate::findings::Findings;

/// A node's clock may lose a hundredth of it.
pub const WORTHLESS_AFTER: Duration = Duration::from_millis(GRACE.as_millis() as u64 * 102 / 100);
/// Nobody needs to be asked to refuse this: whoever knows the token answers 403.
pub const REFUSED: &str = "DELETE /v1/basins/sim-nowhere";

/// Tokens that are left valid for a while.
const VALID: usize = 3;

struct Revoked {
    secret: String,
    at: Instant,
}

pub async fn run(doors: &[Door], mut rng: SmallRng, findings: &Findings, stop: watch::Receiver<bool>) {
    let (mut valid, mut revoked) = (VecDeque::new(), Vec::<Revoked>::new());
    for number in 0.. {
        if *stop.borrow() {
            return;
        }
        sleep(Duration::from_millis(rng.random_range(50..300))).await;
        let node = rng.random_range(0..doors.len());
        let answer = doors[node].ask("never-issued", "GET /v1/basins", "").await;
        if answer.is_ok_and(|answer| answer.status == 200) {
            findings.add(format!(
                "A3: node {} serves a client without a valid token",
                node + 1
            ));
        }
        if let Some(secret) = issue(pick(doors, &mut rng), number).await {
            let node = rng.random_range(0..doors.len());
            if let Some(401) = status(&doors[node], &secret).await {
                findings.add(format!("A1: node {} refuses a token that was issued", node + 1));
            }
            valid.push_back((number, secret));
        }
        // Every node knows it by then, unless it is cut off for long.
        if valid.len() > VALID
            && let Some((number, secret)) = valid.pop_front()
            && let Some(at) = revoke(pick(doors, &mut rng), number).await
        {
            revoked.push(Revoked { secret, at });
        }
        let worthless = revoked
            .iter()
            .filter(|token| token.at.elapsed() > WORTHLESS_AFTER);
        // A node that is cut off may not have known the last one.
        for token in worthless.rev().take(VALID) {
            for (node, door) in doors.iter().enumerate() {
                if let Some(403) = status(door, &token.secret).await {
                    let since = token.at.elapsed();
                    findings.add(format!(
                        "A2: node {} takes a token {since:?} after it was revoked",
                        node + 1
                    ));
                }
            }
        }
    }
}

pub(super) fn pick<'a>(doors: &'a [Door], rng: &mut SmallRng) -> &'a Door {
    &doors[rng.random_range(0..doors.len())]
}

async fn issue(door: &Door, number: u64) -> Option<String> {
    let asked = format!(r#"{{"id": "t{number}", "scope": {{"basins": {{"prefix": ""}}, "ops": ["read"]}}}}"#);
    let answer = door.ask(ROOT, "POST /v1/access-tokens", &asked).await.ok()?;
    // {"access_token":"…"}
    let secret = answer.body.split('"').nth(3)?;
    (answer.status == 201).then(|| secret.to_owned())
}

/// When it was known to be revoked.
async fn revoke(door: &Door, number: u64) -> Option<Instant> {
    let answer = door
        .ask(ROOT, &format!("DELETE /v1/access-tokens/t{number}"), "")
        .await;
    (answer.ok()?.status == 204).then(Instant::now)
}

/// What the node says to somebody with this token.
async fn status(door: &Door, secret: &str) -> Option<u16> {
    Some(door.ask(secret, REFUSED, "").await.ok()?.status)
}
