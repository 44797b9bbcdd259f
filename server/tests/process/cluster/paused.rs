//! A process that stands still for longer than its lease.

use std::time::Duration;

use millrace_jepsen::live::process::Signal;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::Value;
use tokio::time::sleep;

use crate::support::{Cluster, FOUNDERS};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stood_still_tells_nothing_stale_and_nobody_takes_its_place_meanwhile() {
    let mut cluster = Cluster::new().start().await;
    for victim in FOUNDERS {
        let (still, other) = (cluster.api(victim), cluster.api(victim % 3 + 1));
        let append = async || eventually("an ack", async || other.try_append("s", "x").await).await;
        append().await;
        cluster.process(victim).signal(Signal::STOP).unwrap();
        // Another process on its directory, which the one that stands still has locked.
        let said = cluster[victim].refusal().await.unwrap();
        assert!(said.contains("another process"), "{said}");
        cluster.until_taken_over(victim).await;
        let tail = append().await + 1;

        // Asked while it stands still: it answers when it wakes up, believing that no time has passed.
        let ask = |_| {
            let request = still.request(Method::GET, "streams/s/records/tail");
            tokio::spawn(async move { request.send().await?.json::<Value>().await })
        };
        let asked: Vec<_> = (0..20).map(ask).collect();
        // Nothing shows when the requests have reached its sockets.
        sleep(Duration::from_millis(100)).await;
        cluster.process(victim).signal(Signal::CONT).unwrap();
        for asked in asked {
            match asked.await.unwrap() {
                Ok(answer) => {
                    let told = answer["tail"]["seq_num"].as_u64();
                    assert!(told.is_none_or(|told| told >= tail), "{answer} of {tail}");
                }
                // A connection may not have been accepted in time.
                Err(error) => assert!(!error.is_timeout(), "{error}"),
            }
        }
        cluster.until_healthy().await;
    }
    for id in FOUNDERS {
        assert_eq!(cluster.process(id).status(), None, "node {id} goes on");
    }
}
