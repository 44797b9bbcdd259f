//! Where the examples find a server, and a stream on it.

use millrace_client::{BasinConfig, Client, Error, Stream, StreamConfig};

/// The arguments, or a node on this machine.
pub fn endpoints() -> Vec<String> {
    let given: Vec<_> = std::env::args().skip(1).collect();
    if given.is_empty() {
        vec!["http://localhost:8080".to_owned()]
    } else {
        given
    }
}

/// A stream that exists, in the basin `examples`.
pub async fn stream(client: &Client, name: &str) -> Result<Stream, Error> {
    let basin = client.basin("examples")?;
    basin.create_if_missing(BasinConfig::default()).await?;
    let stream = basin.stream(name)?;
    stream.create_if_missing(StreamConfig::default()).await?;
    Ok(stream)
}
