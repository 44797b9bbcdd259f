//! Streams that change their channels all the time, beside whatever else happens to the cluster.

use std::time::Duration;

use anyhow::bail;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::BASIN;
use super::admin::{Operator, Said};

/// A command that takes longer is given up; the stream may move all the same.
const WITHIN: Duration = Duration::from_secs(10);

/// Moves one stream after the other, drawn from those in use, for as long as it is polled. Counts those that have moved.
pub async fn keep_moving(operator: &Operator, rng: &mut SmallRng, moved: &mut u64) {
    loop {
        sleep(Duration::from_millis(rng.random_range(20..200))).await;
        // Nobody may lead, or the stream may be about to rest: the next one will do.
        if let Ok(true) = move_one(operator, rng).await {
            *moved += 1;
        }
    }
}

/// Whether a stream has moved.
///
/// # Errors
/// A command has failed.
pub async fn move_one(operator: &Operator, rng: &mut SmallRng) -> anyhow::Result<bool> {
    let streams = operator.list(&["streams", BASIN], WITHIN).await?;
    let streams = streams.iter().filter(|stream| !stream["channel"].is_null());
    let Some(stream) = streams.collect::<Vec<_>>().choose(rng).copied() else {
        return Ok(false);
    };
    let channels = operator.list(&["channels"], WITHIN).await?;
    let class = channels.iter().find(|it| it["channel"] == stream["channel"]);
    let class = class.map(|channel| &channel["class"]);
    let others = channels
        .iter()
        .filter(|it| Some(&it["class"]) == class && it["channel"] != stream["channel"]);
    let Some(to) = others.collect::<Vec<_>>().choose(rng).copied() else {
        bail!("there is no other channel of the class");
    };
    let (name, to) = (
        stream["name"].as_str().unwrap_or_default(),
        to["channel"].to_string(),
    );
    match operator.ask(&["move", BASIN, name, &to], WITHIN).await? {
        Said::Done(moved) => Ok(moved["from"] != moved["to"]),
        Said::NotKnown => bail!("this release does not move streams"),
    }
}
