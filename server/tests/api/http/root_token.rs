//! A root token file that changes between starts.

use millrace_server_base::env::Env;
use millrace_server_node::config::{AuthMode, NodeConfig, Settings};
use millrace_server_node::node::Node;

use crate::http::support::TestNode;
use crate::node::settings;

#[tokio::test]
async fn a_root_token_file_that_is_rolled_back_ends_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("token"));
    let with = |letter: &str, settings: &mut Settings| {
        std::fs::write(&file, letter.repeat(40)).unwrap();
        settings.store = None;
        settings.auth = Some(AuthMode::Tokens);
        settings.root_token_file = Some(file.clone());
    };
    for letter in ["a", "b"] {
        TestNode::start_in(&data, |it| with(letter, it)).stop().await;
    }
    let config = NodeConfig::resolve(settings(&data, |it| with("a", it))).unwrap();
    let refused = Node::start(config, Env::system()).await.err().expect("no start");
    assert!(refused.to_string().contains("rolled back"), "{refused}");
}
