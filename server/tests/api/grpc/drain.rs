//! A node that stops while gRPC clients are connected.

use std::time::Duration;

use millrace_server_node::node::Ended;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::grpc::support::{Api, PATIENCE, TestNode, detail};

#[tokio::test]
async fn a_health_watch_reports_the_stop_and_ends() {
    let mut node = TestNode::start(|settings| settings.stop_timeout = Some(Duration::from_secs(300)));
    let api = Api::on(node.addr).await;
    let mut health = HealthClient::new(api.channel.clone());
    let mut watch = health
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    let state = watch.message().await.unwrap().unwrap();
    assert_eq!(state.status(), ServingStatus::Serving);

    node.begin_stop();
    let state = watch.message().await.unwrap().unwrap();
    assert_eq!(state.status(), ServingStatus::NotServing);
    assert_eq!(watch.message().await.unwrap(), None);
    let ended = tokio::time::timeout(PATIENCE, node.stop()).await;
    assert!(matches!(ended.expect("a stop in time"), Ended::Stopped));
}

#[tokio::test]
async fn a_session_that_was_not_opened_does_not_hold_up_the_stop() {
    let mut node = TestNode::start(|settings| settings.stop_timeout = Some(Duration::from_secs(300)));
    let mut api = Api::on(node.addr).await;
    let mut client = api.records.clone();
    let opening = tokio::spawn(async move {
        let requests = futures::stream::pending();
        client.append_session(requests).await.map(drop)
    });
    // Served by the same connection after the session has begun.
    api.stream().await;
    node.begin_stop();
    let refused = tokio::time::timeout(PATIENCE, opening)
        .await
        .expect("an answer in time");
    let status = refused.unwrap().unwrap_err();
    assert_eq!(detail(&status, Code::Unavailable).code, "server_draining");
    let ended = tokio::time::timeout(PATIENCE, node.stop()).await;
    assert!(matches!(ended.expect("a stop in time"), Ended::Stopped));
}
