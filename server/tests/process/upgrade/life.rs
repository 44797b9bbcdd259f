//! What clients do to a cell: basins and streams of every configuration, and whatever can be done to them.

use std::time::Duration;

use futures::future::try_join_all;
use millrace_client::{
    AppendSessionOptions, Basin, BasinConfig, BasinReconfiguration, Batch, Client, Error, FencingToken,
    Patch, Record, RetentionPolicy, StorageClass, Stream, StreamConfig, StreamReconfiguration,
    TimestampingMode,
};
use tokio::time::sleep;

const BASINS: usize = 3;
const STREAMS: usize = 12;
/// Names of streams begin so.
const NAMES: [&str; 5] = ["a b%20/", "größe ", "日本/", "log/", "🦀"];
/// In seconds: longer than any test.
const WEEK: u64 = 7 * 24 * 3600;
const DECADE: u64 = 10 * 365 * 24 * 3600;
/// A busy machine may take longer than clients wait by default, for another owner of a channel above all.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// An hour of 2023, in milliseconds.
const EARLIER: u64 = 1_700_000_000_000;

pub struct Life {
    /// For each node a client that knows no other: requests go through all of them in turn.
    nodes: Vec<Client>,
    /// Names of basins begin so.
    name: String,
}

impl Life {
    pub fn new<'a>(urls: impl IntoIterator<Item = &'a str>, name: &str) -> Self {
        let client = |url: &str| {
            let builder = Client::builder().endpoints([url]).request_timeout(PATIENCE);
            builder.build().expect("a client")
        };
        Self {
            nodes: urls.into_iter().map(client).collect(),
            name: name.to_owned(),
        }
    }

    /// Creates basins and streams, and changes and deletes some of them. The last basin is deleted with what is in it.
    pub async fn begin(&self) -> Result<(), Error> {
        for b in 0..=BASINS {
            let on_append = BasinConfig {
                default_stream_config: StreamConfig {
                    retention: Some(RetentionPolicy::Infinite),
                    ..StreamConfig::default()
                },
                create_stream_on_append: true,
                ..BasinConfig::default()
            };
            let config = if b == 0 { BasinConfig::default() } else { on_append };
            self.basin(b, b)?.create(config).await?;
            let streams = (0..STREAMS).map(async |n| {
                let stream = self.stream(b, n)?;
                let mut config = stream_config(n + b);
                // Fences and trims have no timestamps.
                if (5..=8).contains(&n) && config.timestamping_mode == Some(TimestampingMode::ClientRequire) {
                    config.timestamping_mode = None;
                }
                stream.create(config).await?;
                fill(&stream, n).await
            });
            try_join_all(streams).await?;
        }
        let change = BasinReconfiguration {
            create_stream_on_read: Some(true),
            ..BasinReconfiguration::default()
        };
        self.basin(1, 2)?.reconfigure(change).await?;
        let change = StreamReconfiguration {
            retention: Patch::Set(RetentionPolicy::Age(WEEK)),
            delete_on_empty_min_age_secs: Patch::Set(DECADE),
            ..StreamReconfiguration::default()
        };
        self.stream(2, 5)?.reconfigure(change).await?;
        for b in 0..BASINS {
            self.stream(b, STREAMS - 1)?.delete().await?;
        }
        self.basin(BASINS, 0)?.delete().await
    }

    /// So many times a few records more, with a pause behind them in which they may be flushed; and trims of streams
    /// that are long by then.
    pub async fn go_on(&self, times: u64, pause: Duration) -> Result<(), Error> {
        for time in 0..times {
            let basins = (0..BASINS).map(async |b| {
                for n in [4, 7, 8] {
                    let stream = self.stream(b, n + (time as usize + b) % 2)?;
                    let record = Record::new(format!("{time}")).timestamp(EARLIER + time);
                    stream.append(Batch::new([record])?).await?;
                }
                Ok::<_, Error>(())
            });
            try_join_all(basins).await?;
            sleep(pause).await;
        }
        for b in 0..BASINS {
            let stream = self.stream(b, 8)?;
            let tail = stream.check_tail().await?;
            stream.trim(tail.seq_num / 2).await?;
        }
        Ok(())
    }

    /// Appends to the basins that kept data has.
    pub async fn append_to_kept<'a>(urls: impl IntoIterator<Item = &'a str>) {
        let urls = Vec::from_iter(urls);
        for name in ["flushed", "in-chunks"] {
            let life = Life::new(urls.iter().copied(), name);
            life.go_on(3, Duration::ZERO).await.expect("appends go on");
        }
    }

    /// Trims all records of one stream, so that whole segments are dropped.
    pub async fn trim_all(&self) -> Result<(), Error> {
        let stream = self.stream(0, 7)?;
        stream.trim(stream.check_tail().await?.seq_num).await.map(drop)
    }

    fn basin(&self, b: usize, through: usize) -> Result<Basin, Error> {
        self.nodes[through % self.nodes.len()].basin(format!("{}-{b}", self.name))
    }

    fn stream(&self, b: usize, n: usize) -> Result<Stream, Error> {
        self.basin(b, b + n)?
            .stream(format!("{}{n}", NAMES[n % NAMES.len()]))
    }
}

/// All values of every setting, in many combinations.
fn stream_config(n: usize) -> StreamConfig {
    use TimestampingMode::{Arrival, ClientPrefer, ClientRequire};
    StreamConfig {
        storage_class: [None, Some(StorageClass::Standard), Some(StorageClass::Express)][n % 3],
        retention: [
            None,
            Some(RetentionPolicy::Infinite),
            Some(RetentionPolicy::Age(WEEK)),
            Some(RetentionPolicy::Age(DECADE)),
        ][n % 4],
        timestamping_mode: [None, Some(ClientPrefer), Some(ClientRequire), Some(Arrival)][n / 2 % 4],
        timestamping_uncapped: [None, Some(true), Some(false)][n / 4 % 3],
        delete_on_empty_min_age_secs: [None, Some(DECADE)][n / 3 % 2],
    }
}

/// Appends of every kind, none to the first stream.
async fn fill(stream: &Stream, n: usize) -> Result<(), Error> {
    let batch = |from: u64, count: usize| {
        let record = |i: u64| {
            let record =
                Record::new(format!("record {i} of {}", stream.name())).timestamp(EARLIER + 1000 * i);
            if i % 3 == 1 {
                record.header("n", i.to_string()).header("n", "")
            } else {
                record
            }
        };
        Batch::new((from..).take(count).map(record))
    };
    match n {
        0 => {}
        1..=3 => drop(stream.append(batch(0, [1, 20, 200][n - 1])?).await?),
        // Several pages of segments.
        4 => {
            let record = Record::new("x".repeat(30_000)).timestamp(EARLIER);
            stream.append(Batch::new(vec![record; 5])?).await?;
        }
        5 | 6 => {
            let token = FencingToken::new(format!("owner-{n}")).expect("a token");
            stream.append(batch(0, 5)?).await?;
            stream.fence(&token).await?;
            stream
                .append(batch(6, 5)?.fencing_token(&token).match_seq_num(6))
                .await?;
        }
        7 | 8 => {
            stream.append(batch(0, 30)?).await?;
            stream.trim(7).await?;
        }
        _ => {
            let session = stream.append_session(AppendSessionOptions::default())?;
            for from in 0..9 {
                drop(session.submit(batch(from * 5, 5)?).await?);
            }
            session.close().await?;
        }
    }
    Ok(())
}
