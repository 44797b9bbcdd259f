//! A user of a shared basin takes all the queues that it can get, and keeps them busy with seeks and failures.
//!
//! The basin's backend must still get a queue, and that must deliver every record.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::{Team, each};
use crate::hostile::calls::records;

const USER: &str = "users/x/";
const STREAMS: usize = 2048;
const SEEK_STREAMS: usize = 256;
const REQUESTS: usize = 8000;

pub async fn run(operator: Team) -> anyhow::Result<()> {
    let (backend, user) = (operator.scoped("users/").await?, operator.scoped(USER).await?);
    let mut queues = 0;
    while user
        .create("queue", &format!("{USER}jobs-{queues}"), USER)
        .await?
    {
        queues += 1;
        ensure!(queues < 100, "a user's queues have no limit");
    }
    ensure!(
        backend.create("queue", "users/jobs", "users/").await?,
        "a user has taken the backend's queues"
    );

    each(STREAMS, async |number| {
        user.post("/v1/streams", json!({"stream": name(number)})).await?;
        let append = json!({"records": [{"body": "x"}]});
        user.post(&records(&name(number).replace('/', "%2F")), append)
            .await
            .map(drop)
    })
    .await?;
    let disturb = each(REQUESTS, async |number| {
        let queue = format!("/v1/streams/users%2Fx%2Fjobs-{}", number % queues);
        // The node may refuse any of these.
        let post = async |action: &str, body: Value| {
            let request = user.request("POST", &format!("{queue}/{action}"), &body);
            let (_, text) = request.exchange(user.node).await?;
            anyhow::Ok(serde_json::from_str::<Value>(&text).unwrap_or_default())
        };
        if number % 25 == 0 {
            let names =
                (number..number + SEEK_STREAMS).map(|it| json!({"stream": name(it % STREAMS), "next": 0}));
            return post("seek", json!({"streams": Vec::from_iter(names)}))
                .await
                .map(drop);
        }
        let job = post("claim", json!({"wait": 0, "lease_secs": 1})).await?;
        if number % 3 > 0 {
            post(
                "fail",
                json!({"lease": job["lease"], "error": "e".repeat(10_000)}),
            )
            .await?;
        }
        Ok(())
    });
    let work = async {
        let handled = parking_lot::Mutex::new(BTreeSet::new());
        each(STREAMS, async |_| {
            let job = backend
                .post("/v1/streams/users%2Fjobs/claim", json!({"lease_secs": 600}))
                .await;
            let job = job.context("the backend got no job")?;
            ensure!(
                handled.lock().insert(job["stream"].to_string()),
                "{} was delivered twice",
                job["stream"]
            );
            let ack = json!({"lease": job["lease"], "next": job["next"]});
            let ack = backend.request("POST", "/v1/streams/users%2Fjobs/ack", &ack);
            let (status, text) = ack.exchange(backend.node).await?;
            ensure!(
                status == "204",
                "the backend's acknowledgement failed: {status} {text}"
            );
            Ok(())
        })
        .await
    };
    tokio::try_join!(disturb, work).map(drop)
}

fn name(number: usize) -> String {
    format!("{:x<512}", format!("{USER}{number}"))
}
