//! The test fixture that Rust applications use.

use anyhow::Result;
use futures::StreamExt;
use millrace_client::{Batch, Client, ReadOptions};
use millrace_server::testing::TestServer;

#[tokio::test]
async fn servers_share_no_data_and_stop_under_an_open_reader() -> Result<()> {
    for (server, body) in [(TestServer::start()?, "tea"), (TestServer::start()?, "coffee")] {
        let stream = server.client()?.basin(server.basin())?.stream("orders")?;
        stream.append(Batch::new([body])?).await?;
        let mut reader = stream.read_session(ReadOptions::from_seq_num(0));
        let batch = reader.next().await.unwrap()?;
        assert_eq!(batch.into_iter().map(|it| it.body).collect::<Vec<_>>(), [body]);
        drop(server);
        stream.check_tail().await.unwrap_err();
    }
    Ok(())
}

#[tokio::test]
async fn with_tokens_only_the_root_token_is_accepted() -> Result<()> {
    let server = TestServer::start_with("auth = 'tokens'")?;
    server.client()?.basin(server.basin())?.config().await?;
    let stranger = Client::builder().endpoints([server.url()]).build()?;
    let error = stranger.basin(server.basin())?.config().await.unwrap_err();
    assert!(error.to_string().contains("authentication required"), "{error}");
    Ok(())
}

#[test]
fn a_failed_start_names_its_cause() {
    for (settings, cause) in [
        ("colour = 1", "colour"),
        ("tls-self = true", "TLS"),
        ("cluster-addr = '127.0.0.1:0'", "standalone"),
        ("init-file = '/missing.toml'", "/missing.toml"),
    ] {
        let error = TestServer::start_with(settings).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}
