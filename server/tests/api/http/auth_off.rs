//! A standalone node goes by its own settings.

use millrace_server_node::config::AuthMode;
use millrace_testkit::http_client;

use crate::node::TestNode;

#[tokio::test]
async fn a_standalone_node_that_had_tokens_starts_without_them() {
    let dir = tempfile::tempdir().unwrap();
    for (auth, status) in [(Some(AuthMode::Tokens), 401), (None, 200)] {
        let node = TestNode::start_in(dir.path(), |settings| settings.auth = auth);
        let answer = http_client::get(format!("http://{}/v1/basins", node.addr)).await;
        assert_eq!(answer.unwrap().status(), status);
    }
}
