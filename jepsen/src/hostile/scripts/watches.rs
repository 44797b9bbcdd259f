//! A user of a shared basin takes all the watches that it can get, and keeps them busy with the largest events.
//!
//! The basin's backend must still get a watch, and the operator's watch must keep its epoch and report everything.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{Team, each};
use crate::hostile::calls::records;

const USER: &str = "users/x/";
/// Each has all the watches that may cover it.
const GROUPS: usize = 64;
const STREAMS: usize = 2048;
const DRAINS_WITHIN: Duration = Duration::from_secs(300);

pub async fn run(operator: Team) -> anyhow::Result<()> {
    let (backend, user) = (operator.scoped("users/").await?, operator.scoped(USER).await?);
    ensure!(
        operator.create("watch", "users-inbox", "users/").await?,
        "the operator got no watch"
    );
    let first = position(&operator).await?;

    // The prefixes have many lengths, and the refusals are part of the load.
    each(GROUPS * 10, async |number| {
        let prefix = group(number % GROUPS);
        user.create("watch", &format!("{USER}watch-{number}"), &prefix)
            .await
            .map(drop)
    })
    .await?;
    ensure!(
        backend.create("watch", "users/inbox", "users/").await?,
        "a user has taken the backend's watches"
    );

    each(STREAMS, async |number| {
        user.post("/v1/streams", json!({"stream": name(number)})).await?;
        let append = json!({"records": [{"body": "x"}]});
        user.post(&records(&in_path(&name(number))), append).await?;
        // A prefix that contains all the others.
        user.create("watch", &format!("{USER}refused"), USER)
            .await
            .map(drop)
    })
    .await?;
    // These flush all channels.
    for number in 0..64 {
        let export = format!("/v1/streams/{}/export?stream_seq=true", in_path(&name(number)));
        operator.get(&export).await?;
    }
    for number in 0..8 {
        let stream = format!("/v1/streams/{}", in_path(&name(number)));
        user.request("DELETE", &stream, &Value::Null)
            .exchange(user.node)
            .await?;
        import(&user, number).await?;
    }
    let drained = timeout(DRAINS_WITHIN, drain(&operator)).await;
    drained.context("the outboxes do not drain")??;
    let last = position(&operator).await?;
    ensure!(
        last.0 == first.0,
        "a user has changed the epoch of the operator's watch"
    );
    let (mut appended, mut next) = (BTreeSet::new(), 0);
    while next < last.1 {
        let batch = operator
            .get(&format!("{}?seq_num={next}", records("users-inbox")))
            .await?;
        for record in batch["records"].as_array().context("a batch has no records")? {
            let event: Value = serde_json::from_str(record["body"].as_str().unwrap_or_default())?;
            appended.extend((event["tail"] == 1).then(|| event["stream"].to_string()));
            next += 1;
        }
    }
    let reported = appended.len();
    ensure!(
        reported == STREAMS,
        "the operator's watch has the appends of {reported} of {STREAMS} streams"
    );
    Ok(())
}

fn group(number: usize) -> String {
    format!("{USER}{}/", "g".repeat(number + 1))
}

/// Each control character takes six bytes in an event.
fn name(number: usize) -> String {
    format!("{:\u{1}<512}", format!("{}{number}", group(number % GROUPS)))
}

fn in_path(name: &str) -> String {
    name.replace('/', "%2F").replace('\u{1}', "%01")
}

/// The epoch and the tail of the operator's watch.
async fn position(operator: &Team) -> anyhow::Result<(Value, u64)> {
    let page = operator.get("/v1/streams/users-inbox/watched?limit=1").await?;
    let tail = page["next_seq_num"].as_u64().context("a page has no position")?;
    Ok((page["epoch"].clone(), tail))
}

/// Imports an empty stream with a tag of the user's choice.
async fn import(user: &Team, number: usize) -> anyhow::Result<()> {
    let path = format!("/v1/streams/{}imported-{number}/import", in_path(USER));
    let zero = json!({"seq_num": 0, "timestamp": 0});
    let begin = user.request("PUT", &path, &json!({"origin": "anywhere", "start": zero}));
    let begun = begin.call(user.node).await?;
    let id = begun["import"]["id"].as_str().context("an import has no ID")?;
    let durable = json!({"content_type": "text/plain", "tags": {"own": 1, "inherited": []}});
    let end = json!({"tail": zero, "fencing_token": "", "durable": durable});
    let end = user.request("POST", &format!("{path}/end"), &end);
    end.header("millrace-import", id).call(user.node).await.map(drop)
}

async fn drain(team: &Team) -> anyhow::Result<()> {
    loop {
        let metrics = crate::live::edge::get(team.node, "/metrics", DRAINS_WITHIN).await?;
        if metrics
            .lines()
            .any(|line| line == "millrace_watch_outbox_bytes 0")
        {
            return Ok(());
        }
        sleep(Duration::from_millis(200)).await;
    }
}
