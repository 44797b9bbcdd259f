//! A tenant whose alarms all fall due in the same millisecond.
//!
//! Each must fire once and not early, and a new record in the same queue must not wait for them.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Team, each};
use crate::hostile::calls::records;

const STREAMS: usize = 16_384;
const SEEK_STREAMS: usize = 256;
const QUEUE: &str = "/v1/streams/t%2Fjobs";
/// Enough to set all alarms before the first is due.
const AHEAD: Duration = Duration::from_secs(10);

pub async fn run(operator: Team) -> anyhow::Result<()> {
    let tenant = operator.scoped("t/").await?;
    ensure!(
        tenant.create("queue", "t/jobs", "t/").await?,
        "the tenant got no queue"
    );
    each(STREAMS + 1, async |number| {
        tenant
            .post("/v1/streams", json!({"stream": name(number)}))
            .await
            .map(drop)
    })
    .await?;
    #[allow(
        clippy::disallowed_methods,
        reason = "the nodes run on this machine, with its clock"
    )]
    let alarm_at = (SystemTime::UNIX_EPOCH.elapsed()? + AHEAD).as_millis() as u64;
    // One at a time, because each takes much of a client's share of memory.
    for page in 0..STREAMS / SEEK_STREAMS {
        let streams = (0..SEEK_STREAMS)
            .map(|it| json!({"stream": name(page * SEEK_STREAMS + it), "alarm_at": alarm_at}));
        let body = json!({"streams": Vec::from_iter(streams)});
        tenant.post(&format!("{QUEUE}/seek"), body).await?;
    }
    sleep(AHEAD).await;

    let (order, active) = (Mutex::new(Vec::new()), name(STREAMS));
    tenant
        .post(
            &records(&active.replace('/', "%2F")),
            json!({"records": [{"body": "x"}]}),
        )
        .await?;
    each(STREAMS + 1, async |_| {
        let job = tenant
            .post(&format!("{QUEUE}/claim"), json!({"lease_secs": 600}))
            .await;
        let job = job.context("an alarm has not fired")?;
        let stream = job["stream"].as_str().context("a job has no stream")?.to_owned();
        ensure!(
            stream == active || job["now"].as_u64() >= Some(alarm_at),
            "an alarm has fired early: {job}"
        );
        order.lock().push(stream);
        ack(&tenant, &job).await
    })
    .await?;
    let order = order.into_inner();
    ensure!(
        BTreeSet::from_iter(&order).len() == order.len(),
        "an alarm has fired twice"
    );
    let place = order.iter().position(|it| *it == active);
    ensure!(
        place < Some(STREAMS / 2),
        "a record has waited for {place:?} alarms"
    );
    Ok(())
}

async fn ack(tenant: &Team, job: &Value) -> anyhow::Result<()> {
    let ack = json!({"lease": job["lease"], "next": job["next"]});
    let (status, text) = tenant
        .request("POST", &format!("{QUEUE}/ack"), &ack)
        .exchange(tenant.node)
        .await?;
    ensure!(status == "204", "an acknowledgement failed: {status} {text}");
    Ok(())
}

fn name(number: usize) -> String {
    format!("t/{number}")
}
