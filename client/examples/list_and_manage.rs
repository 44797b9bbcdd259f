//! Create, configure, list and delete: `cargo run --example list_and_manage`

use futures::TryStreamExt;
use millrace_client::{Client, ListOptions, Patch, RetentionPolicy, StreamConfig, StreamReconfiguration};

mod common;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Client::builder().endpoints(common::endpoints()).build()?;
    common::stream(&client, "managed/one").await?;
    let basin = client.basin("examples")?;
    println!("{:?}", basin.config().await?);

    // `create` fails if the stream exists, so this example deletes only its own.
    let stream = basin.stream("managed/two")?;
    stream.create(StreamConfig::default()).await?;
    let change = StreamReconfiguration {
        retention: Patch::Set(RetentionPolicy::Age(3600)),
        ..StreamReconfiguration::default()
    };
    println!("{:?}", stream.reconfigure(change).await?);

    let mut streams = std::pin::pin!(basin.streams(ListOptions::default().prefix("managed/")));
    while let Some(stream) = streams.try_next().await? {
        println!("stream {} since {} ms", stream.name, stream.created_at_ms);
    }
    stream.delete().await?;
    Ok(())
}
