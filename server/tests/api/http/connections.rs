//! Connections between requests, as proxies and clients keep them.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::http::support::{Api, PATIENCE, TestNode, shared_addr};

/// For so long proxies keep idle connections, and wait for an answer.
const PROXY_PATIENCE: Duration = Duration::from_secs(60);

/// Takes as long as a proxy's patience.
#[tokio::test]
#[ignore = "slow"]
async fn a_proxy_has_its_answer_and_its_connection_after_a_minute() {
    let api = Api::new().await;
    let path = api.stream().await;
    let polled = async {
        // The node shortens any wait to its limit, which is less than a proxy's.
        assert!(millrace_api::limits::UNARY_WAIT_MAX < PROXY_PATIENCE);
        let poll = format!("{path}?seq_num=0&wait=3600");
        let answer = tokio::time::timeout(PROXY_PATIENCE + PATIENCE, api.get(&poll)).await;
        let batch = answer.expect("an answer in time").expect(200).json();
        assert_eq!(batch["records"], serde_json::json!([]));
    };
    let rested = async {
        let mut stream = connect(shared_addr()).await;
        ask(&mut stream).await;
        tokio::time::sleep(PROXY_PATIENCE).await;
        ask(&mut stream).await;
    };
    tokio::join!(polled, rested);
}

#[allow(clippy::disallowed_methods)] // The test is the client.
async fn connect(addr: SocketAddr) -> TcpStream {
    TcpStream::connect(addr).await.unwrap()
}

async fn ask(stream: &mut TcpStream) {
    let request = b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"OK") {
        assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "closed");
    }
}

#[tokio::test]
async fn a_connection_rests_for_as_long_as_the_setting_says() {
    let node = TestNode::start(|settings| settings.http_idle_timeout = Some(Duration::from_secs(1)));
    let mut stream = connect(node.addr).await;
    // The second request says that the connection was kept after the first.
    ask(&mut stream).await;
    ask(&mut stream).await;
    let closed = tokio::time::timeout(PATIENCE, stream.read(&mut [0])).await;
    assert_eq!(closed.expect("closed in time").unwrap(), 0);
}
