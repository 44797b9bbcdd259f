//! Tokens that expire within seconds. The last ones do so after everybody has stopped issuing, which would remove them too.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{SHORT_SECS, pick};
use crate::tenants::{Door, ROOT};
use crate::{ambient, trace};

pub async fn run(doors: &[Door], mut rng: SmallRng, stop: &watch::Receiver<bool>) {
    let mut number = 0;
    while !doors.is_empty() && !*stop.borrow() {
        number += 1;
        let life = Duration::from_secs(rng.random_range(2..=SHORT_SECS));
        let expires_at = ambient::rfc3339(trace::now() + life);
        let asked = format!(
            r#"{{"id": "brief-{number}", "expires_at": "{expires_at}", "scope": {{"basins": {{"prefix": ""}}, "ops": ["read"]}}}}"#
        );
        // It does not matter whether this one is issued.
        let _ = pick(doors, &mut rng)
            .ask(ROOT, "POST /v1/access-tokens", &asked)
            .await;
        sleep(Duration::from_millis(rng.random_range(100..1_000))).await;
    }
}
