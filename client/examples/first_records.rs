//! Creates a basin and a stream, appends two records and reads them back.

use millrace_client::{BasinConfig, Batch, Client, Error, ReadOptions, StreamConfig};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let basin = Client::from_env()?.basin("rust-basin")?;
    basin.create_if_missing(BasinConfig::default()).await?;
    let stream = basin.stream("orders")?;
    stream.create_if_missing(StreamConfig::default()).await?;

    let ack = stream.append(Batch::new(["first", "second"])?).await?;
    for record in stream.read(ReadOptions::from_seq_num(ack.start.seq_num)).await? {
        println!("{} {}", record.seq_num, String::from_utf8_lossy(&record.body));
    }
    Ok(())
}
