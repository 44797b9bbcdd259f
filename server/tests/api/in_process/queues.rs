//! Queues over streams whose records or lives end with time.

use std::time::Duration;

use millrace_api::config::{RetentionPolicy, StreamConfig};
use millrace_api::durable::Expiry;
use millrace_api::json::{AckRequest, Claimed};
use millrace_metadata::record::watch::Watch;
use millrace_server_base::error::ServiceError;
use millrace_server_service::operations::Rendering;
use millrace_server_service::operations::durable::Put;
use millrace_server_service::queues::ClaimOptions;
use millrace_server_service::watches::Watches;
use tokio::time::sleep;

use super::durable::{self, access};
use super::segments::hasty;
use crate::cell::{Running, env, eventually, internal, stream};

/// A queue of all streams in the basin.
pub async fn create(node: &Running, name: &str) -> Result<(), ServiceError> {
    let queue = Watch {
        creator: Some(Default::default()),
        max_attempts: Some(1),
        ..Watch::default()
    };
    let created =
        Watches::of(&node.frontend).create(internal(), &node.basin, stream(name), Default::default(), queue);
    created.await.map(drop)
}

/// From the queue `q`.
pub async fn claim(node: &Running) -> Claimed {
    let options = ClaimOptions {
        wait: None,
        lease_secs: Some(3600),
        count: None,
        rendering: Rendering::Json,
    };
    let job = access(node).await.claim(&node.basin, &stream("q"), options).await;
    job.unwrap().expect("a job").claimed
}

pub async fn ack(node: &Running, Claimed { lease, next, .. }: Claimed) {
    let request = AckRequest { lease, next };
    access(node)
        .await
        .ack(&node.basin, &stream("q"), request)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_reports_expired_records_even_if_none_is_left() {
    let (node, name) = (Running::in_memory(env(), hasty).await, stream("s"));
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Age(1)),
        ..StreamConfig::default()
    };
    node.create_with(&name, config).await;
    create(&node, "q").await.unwrap();
    node.append(&name, &[b"a", b"b", b"c"]).await.unwrap();
    eventually("they expire", async || node.read_all(&name).await.is_empty()).await;
    let job = claim(&node).await;
    assert_eq!((job.skipped, job.next), (3, 3));
    ack(&node, job).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_renews_a_ttl_but_its_lease_does_not() {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("s"));
    create(&node, "q").await.unwrap();
    let put = Put {
        expiry: Some(Expiry::TtlSecs(10)),
        ..durable::put("a")
    };
    durable::create(&node, "s", put).await.unwrap();
    sleep(Duration::from_secs(8)).await;
    let before = node.record(&name).deadline_ms;
    claim(&node).await;
    assert!(node.record(&name).deadline_ms > before);
    sleep(Duration::from_secs(10)).await;
    eventually("it expires", async || {
        node.frontend
            .check_tail(internal(), &node.basin, &name)
            .await
            .is_err()
    })
    .await;
    node.stop().await;
}
