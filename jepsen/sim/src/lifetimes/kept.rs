//! Streams that were about to expire and to be deleted when their lives were lengthened. What is appended after that stays.

use std::time::Duration;

use anyhow::{bail, ensure};
use millrace_client::{
    Basin, Batch, Error, Patch, ReadOptions, RetentionPolicy, Stream, StreamConfig, StreamReconfiguration,
};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{LONG_SECS, pick};

const KEPT_MAX: usize = 8;
/// From the first attempt at the last read.
const READ_WITHIN: Duration = Duration::from_secs(40);

/// A record that has to stay.
pub struct Kept {
    stream: Stream,
    seq_num: u64,
}

pub async fn run(
    nodes: &[Basin],
    mut rng: SmallRng,
    stop: &watch::Receiver<bool>,
) -> Result<Vec<Kept>, Error> {
    let (mut kept, mut number) = (Vec::new(), 0);
    while !*stop.borrow() && kept.len() < KEPT_MAX {
        number += 1;
        let stream = pick(nodes, &mut rng).stream(format!("kept-{number}"))?;
        // After a failure nobody knows which configuration the stream will end with.
        match lengthen(&stream, &mut rng).await {
            Ok(seq_num) => kept.push(Kept { stream, seq_num }),
            Err(_) => sleep(Duration::from_millis(500)).await,
        }
    }
    Ok(kept)
}

/// Returns the number of the record that has to stay.
async fn lengthen(stream: &Stream, rng: &mut SmallRng) -> Result<u64, Error> {
    let short = StreamConfig {
        retention: Some(RetentionPolicy::Age(1)),
        delete_on_empty_min_age_secs: Some(1),
        ..StreamConfig::default()
    };
    stream.create(short).await?;
    if rng.random() {
        stream.append(Batch::new(["may expire"])?).await?;
    }
    sleep(Duration::from_millis(rng.random_range(0..2_500))).await;
    let retention = *pick(&[RetentionPolicy::Age(LONG_SECS), RetentionPolicy::Infinite], rng);
    let change = |min_age| StreamReconfiguration {
        retention: Patch::Set(retention),
        delete_on_empty_min_age_secs: Patch::Set(min_age),
        ..StreamReconfiguration::default()
    };
    stream.reconfigure(change(0)).await?;
    let appended = stream.append(Batch::new(["stays"])?).await?;
    if rng.random() {
        // It is not empty, so this deletes nothing.
        stream.reconfigure(change(1)).await?;
    }
    Ok(appended.start.seq_num)
}

impl Kept {
    pub async fn must_be_there(&self) -> anyhow::Result<()> {
        let (name, seq_num) = (self.stream.name(), self.seq_num);
        let deadline = Instant::now() + READ_WITHIN;
        let records = loop {
            match self.stream.read(ReadOptions::from_seq_num(seq_num)).await {
                Ok(batch) => break batch.into_records(),
                Err(error) if error.retryable() && Instant::now() < deadline => {
                    sleep(Duration::from_millis(100)).await;
                }
                Err(error) => bail!("lost: record {seq_num} of {name} cannot be read: {error}"),
            }
        };
        ensure!(
            records.first().is_some_and(|it| it.seq_num == seq_num),
            "lost: record {seq_num} of {name} is gone, although its retention was lengthened before"
        );
        Ok(())
    }
}
