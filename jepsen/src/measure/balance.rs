//! Measures how a cluster evens out its load: all streams are on one node, and one of them has a quarter of all appends.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use millrace_client::{AppendSessionOptions, Batch, Stream, Ticket};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::{Distribution, basin, start};
use crate::live::BASIN;
use crate::live::admin::{Operator, leader, sound};
use crate::live::cluster::{Cluster, Plan};

/// Of appends to the heavy stream and each of the light ones.
const HEAVY_EVERY: Duration = Duration::from_millis(4);
const LIGHT: usize = 100;
const LIGHT_EVERY: Duration = Duration::from_millis(133);
const RECORD_BYTES: usize = 1024;

const SETS_UP_WITHIN: Duration = Duration::from_secs(120);
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);
/// A node may carry so much more than the mean.
const EVEN: f64 = 1.3;

/// What each node took, over time.
#[derive(Debug, Serialize)]
pub struct Balanced {
    samples: Vec<Sample>,
    /// How many streams changed their channel.
    moved: usize,
    /// Orders that came to nothing.
    not_moved: usize,
    /// For how long nobody could append to a stream that moved.
    pauses: Distribution,
    /// The longest time that a writer waited between two acknowledgements, for each stream.
    waits: Distribution,
}

#[derive(Debug, Serialize)]
struct Sample {
    second: f64,
    /// By node, in order.
    bytes_per_second: Vec<u64>,
}

impl Sample {
    /// What the busiest node takes, in parts of the mean.
    fn skew(&self) -> f64 {
        let sum = self.bytes_per_second.iter().sum::<u64>() as f64;
        let most = self.bytes_per_second.iter().copied().max().unwrap_or(0) as f64;
        if sum > 0.0 {
            most * self.bytes_per_second.len() as f64 / sum
        } else {
            1.0
        }
    }
}

/// Watches a fresh cluster for so long. It is told to balance, and a new leader waits for a while before it does.
pub async fn balance(mut plan: Plan, lasts: Duration) -> anyhow::Result<Balanced> {
    plan.further.extend(["--balance".into(), "on".into()]);
    let mut cluster = start(plan).await?;
    sound(&cluster, SETS_UP_WITHIN).await?;
    let operator = Operator::of(&cluster);
    let streams = born_on_one_node(&cluster, &operator).await?;
    // A leader leaves streams for minutes where an operator has brought them.
    let leader = leader(&cluster).await.context("nobody leads")?;
    let next = (leader + 1) % cluster.len() + 1;
    operator
        .ask(&["transfer-leader", &next.to_string()], ANSWERS_WITHIN)
        .await?;
    let began = Instant::now();
    let until = began + lasts;
    let writers = streams.into_iter().enumerate().map(|(number, stream)| {
        let every = if number == 0 { HEAVY_EVERY } else { LIGHT_EVERY };
        write(stream, every, until)
    });
    let (waits, samples) = tokio::try_join!(try_join_all(writers), watch(&operator, began, until))?;
    let moves = operator.list(&["moves"], ANSWERS_WITHIN).await?;
    cluster.kill_all().await;
    let pauses = moves.iter().filter_map(|moved| moved["stood_still_ms"].as_f64());
    let pauses = Distribution::of(pauses.map(|ms| Duration::from_secs_f64(ms / 1000.0)));
    Ok(Balanced {
        samples,
        moved: pauses.seconds.len(),
        not_moved: moves
            .iter()
            .filter(|moved| moved["outcome"] == "not moved")
            .count(),
        pauses,
        waits: Distribution::of(waits),
    })
}

/// The heavy stream first.
async fn born_on_one_node(cluster: &Cluster, operator: &Operator) -> anyhow::Result<Vec<Stream>> {
    let channels = operator.list(&["channels"], ANSWERS_WITHIN).await?;
    let home = channels.first().context("there are no channels")?["channel"].clone();
    let mut streams = Vec::new();
    for number in 0..=LIGHT {
        let name = format!("s{number}");
        let stream = basin(cluster, number % cluster.len())?.stream(&name)?;
        stream.append(batch()?).await?;
        let deadline = Instant::now() + SETS_UP_WITHIN;
        let to = home.to_string();
        while let Err(error) = operator.ask(&["move", BASIN, &name, &to], ANSWERS_WITHIN).await {
            ensure!(
                Instant::now() < deadline,
                "{name} does not go to channel {to}: {error:#}"
            );
            sleep(Duration::from_millis(100)).await;
        }
        streams.push(stream);
    }
    Ok(streams)
}

/// Appends at a steady pace, whatever the answers do. Returns the longest time between two of them.
async fn write(stream: Stream, every: Duration, until: Instant) -> anyhow::Result<Duration> {
    let session = stream.append_session(AppendSessionOptions::default())?;
    let (submitted, mut acks) = mpsc::unbounded_channel::<Ticket>();
    let answers = async {
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        while let Some(ticket) = acks.recv().await {
            ticket.await?;
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        Ok::<_, anyhow::Error>(longest)
    };
    let sends = async {
        let mut due = interval(every);
        due.set_missed_tick_behavior(MissedTickBehavior::Burst);
        while Instant::now() < until {
            due.tick().await;
            // An error: an answer was one, which ends all.
            let _ = submitted.send(session.submit(batch()?).await?);
        }
        drop(submitted);
        Ok(())
    };
    let (longest, ()) = tokio::try_join!(answers, sends)?;
    session.close().await?;
    Ok(longest)
}

async fn watch(operator: &Operator, began: Instant, until: Instant) -> anyhow::Result<Vec<Sample>> {
    let mut samples = Vec::new();
    let mut next = began;
    while next < until {
        next += Duration::from_secs(2);
        sleep_until(next).await;
        let Ok(nodes) = operator.list(&["nodes"], ANSWERS_WITHIN).await else {
            continue;
        };
        let loads: BTreeMap<u64, u64> = nodes
            .iter()
            .filter_map(|node| Some((node["node"].as_u64()?, node["bytes_per_second"].as_u64()?)))
            .collect();
        samples.push(Sample {
            second: began.elapsed().as_secs_f64(),
            bytes_per_second: loads.into_values().collect(),
        });
    }
    Ok(samples)
}

fn batch() -> anyhow::Result<Batch> {
    Ok(Batch::new(vec![vec![b'x'; RECORD_BYTES]])?)
}

impl Balanced {
    /// From when on no node carried much more than the mean. `None` if that never came, or did not last.
    fn even_from(&self) -> Option<f64> {
        let uneven = self.samples.iter().rposition(|sample| sample.skew() > EVEN);
        let first = uneven.map_or(0, |at| at + 1);
        self.samples.get(first).map(|sample| sample.second)
    }

    /// Draws what each node took over time.
    ///
    /// # Errors
    /// It cannot be drawn or written.
    pub fn plot(&self, file: &Path) -> anyhow::Result<()> {
        let nodes = self.samples.iter().map(|it| it.bytes_per_second.len()).max();
        let line = |node: usize| {
            let points = self.samples.iter().filter_map(|sample| {
                let taken = *sample.bytes_per_second.get(node)? as f64;
                Some((sample.second, taken / f64::from(1 << 20)))
            });
            (format!("node {}", node + 1), points.collect())
        };
        let lines = (0..nodes.unwrap_or(0)).map(line).collect();
        let svg = millrace_bench::plot::over_time("MiB/s that each node takes", lines)?;
        std::fs::write(file, svg).with_context(|| format!("cannot write {}", file.display()))
    }
}

impl fmt::Display for Balanced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let skew = |sample: Option<&Sample>| sample.map_or(0.0, Sample::skew);
        writeln!(
            f,
            "the busiest node took {:.2} times the mean at first, {:.2} times at the end",
            skew(self.samples.first()),
            skew(self.samples.last())
        )?;
        match self.even_from() {
            Some(second) => writeln!(f, "at most {EVEN} times from second {second:.0} on")?,
            None => writeln!(f, "more than {EVEN} times until the end")?,
        }
        writeln!(f, "{} streams moved, {} did not", self.moved, self.not_moved)?;
        writeln!(
            f,
            "nobody could append to a stream that moved for: {}",
            self.pauses
        )?;
        write!(f, "longest wait of each writer: {}", self.waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_even_when_it_stays_so() {
        let sample = |second, bytes: [u64; 3]| Sample {
            second,
            bytes_per_second: bytes.to_vec(),
        };
        let mut of = Balanced {
            samples: vec![
                sample(2.0, [30, 0, 0]),
                sample(4.0, [10, 10, 10]),
                sample(6.0, [16, 7, 7]),
                sample(8.0, [12, 9, 9]),
            ],
            moved: 0,
            not_moved: 0,
            pauses: Distribution::default(),
            waits: Distribution::default(),
        };
        assert_eq!(of.even_from(), Some(8.0));
        assert!(
            of.to_string()
                .starts_with("the busiest node took 3.00 times the mean at first, 1.20")
        );
        of.samples.pop();
        assert_eq!(of.even_from(), None);
    }
}
