//! Appends two records with S2's SDK and reads them back.

use futures::StreamExt;
use s2_sdk::S2;
use s2_sdk::types::{
    AppendInput, AppendRecord, AppendRecordBatch, BasinConfig, BasinName, CreateStreamInput,
    EnsureBasinInput, ReadFrom, ReadInput, ReadLimits, ReadSessionConfig, ReadStart, ReadStop,
    RetentionPolicy, S2Config, S2Endpoints, StreamConfig, StreamName,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let token = std::env::var("S2_ACCESS_TOKEN")?;
    let s2 = S2::new(S2Config::new(token).with_endpoints(S2Endpoints::from_env()?))?;

    let name: BasinName = "rust-basin".parse()?;
    // In S2's API, records otherwise expire after seven days.
    let forever = StreamConfig::new().with_retention_policy(RetentionPolicy::Infinite);
    let config = BasinConfig::new().with_default_stream_config(forever);
    let input = EnsureBasinInput::new(name.clone()).with_config(config);
    s2.ensure_basin(input).await?;
    let basin = s2.basin(name);
    let name: StreamName = "orders".parse()?;
    if let Err(error) = basin.create_stream(CreateStreamInput::new(name.clone())).await {
        match error.server_error() {
            Some(refusal) if refusal.code == "resource_already_exists" => {}
            _ => return Err(error.into()),
        }
    }
    let stream = basin.stream(name);

    let records = [AppendRecord::new("first")?, AppendRecord::new("second")?];
    let batch = AppendRecordBatch::try_from_iter(records)?;
    let ack = stream.append(AppendInput::new(batch)).await?;

    // Without `with_stop`, the session keeps following the stream.
    let input = ReadInput::new()
        .with_start(ReadStart::new().with_from(ReadFrom::SeqNum(ack.start.seq_num)))
        .with_stop(ReadStop::new().with_limits(ReadLimits::new().with_count(2)));
    let mut session = stream.read_session(input, ReadSessionConfig::default()).await?;
    while let Some(batch) = session.next().await {
        for record in batch?.records {
            println!("{} {}", record.seq_num, String::from_utf8_lossy(&record.body));
        }
    }
    Ok(())
}
