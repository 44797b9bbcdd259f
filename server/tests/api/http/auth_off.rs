//! Turning authentication off on a standalone node.

use millrace_server_node::config::AuthMode;
use millrace_testkit::http_client;

use crate::node::TestNode;

#[tokio::test]
async fn a_standalone_node_that_had_tokens_goes_without_them_only_while_auth_is_none() {
    let dir = tempfile::tempdir().unwrap();
    for (auth, status) in [
        (None, 200),
        (Some(AuthMode::Tokens), 401),
        (None, 401),
        (Some(AuthMode::None), 200),
        (None, 401),
    ] {
        let node = TestNode::start_in(dir.path(), |settings| settings.auth = auth);
        let answer = http_client::get(format!("http://{}/v1/basins", node.addr)).await;
        assert_eq!(answer.unwrap().status(), status);
    }
}
