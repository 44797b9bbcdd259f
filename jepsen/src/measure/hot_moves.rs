//! Measures how long a fast writer waits when its stream moves between busy channels.
//!
//! The window of a move lasts from the start of `millrace cluster move` until a batch that was submitted after its end is
//! acknowledged. Each is followed by an equally long window without a move.

use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::{Instant, sleep};

use super::heavy::Heavy;
use super::{Row, basin, start};
use crate::live::BASIN;
use crate::live::admin::{Operator, Said, sound};
use crate::live::cluster::Plan;

const HOT: &str = "hot";
const NEIGHBORS_PER_CHANNEL: usize = 2;
const WARM_UP: Duration = Duration::from_secs(3);
/// Between the window of a move and the one without.
const SETTLE: Duration = Duration::from_millis(100);
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
const SETS_UP_WITHIN: Duration = Duration::from_secs(60);
/// Only the measurement moves streams, and flushed chunks do not pile up on the disk.
const SETTINGS: [(&str, &str); 2] = [("--balance", "off"), ("--reader-grace", "10s")];

/// The load and the number of moves.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Moves to attempt
    #[arg(long, value_name = "N")]
    times: usize,
    /// MiB per second that the moving stream writes
    #[arg(long, value_name = "MIB")]
    rate: f64,
    /// MiB per second that the other streams of each channel write
    #[arg(long, value_name = "MIB")]
    neighbor_rate: f64,
}

/// Moves the stream round the channels of three nodes, with its writer at the first node. `told` hears of each attempt.
///
/// # Errors
/// The cluster could not be set up, a writer saw an error, or a record is wrong. Refused moves are only counted.
pub async fn hot_moves(plan: Plan, options: Options, mut told: impl FnMut(&str)) -> anyhow::Result<Vec<Row>> {
    ensure!(options.times > 0, "--times must be at least 1");
    for (flag, rate) in [
        ("--rate", options.rate),
        ("--neighbor-rate", options.neighbor_rate),
    ] {
        ensure!(
            (0.1..=10_000.0).contains(&rate),
            "{flag} must be from 0.1 to 10000 (got {rate})"
        );
    }
    let mut cluster = start(Plan { channels: 1, ..plan }.with_defaults(&SETTINGS)).await?;
    sound(&cluster, SETS_UP_WITHIN).await?;
    let operator = Operator::of(&cluster);
    let (mut channels, mut neighbors) = (Vec::new(), Vec::new());
    for listed in operator.list(&["channels"], ANSWERS_WITHIN).await? {
        let owner = listed["owner"].as_u64().context("a channel has no owner")?;
        let channel = listed["channel"].to_string();
        for number in 0..NEIGHBORS_PER_CHANNEL {
            let name = format!("neighbor-{channel}-{number}");
            let neighbor = Heavy::create(basin(&cluster, owner as usize - 1)?.stream(&name)?).await?;
            move_to(&operator, &name, &channel).await?;
            neighbors.push(neighbor);
        }
        channels.push(channel);
    }
    ensure!(channels.len() > 1, "there is no second channel");
    let mut hot = Heavy::create(basin(&cluster, 0)?.stream(HOT)?).await?;
    move_to(&operator, HOT, &channels[0]).await?;
    hot.start(options.rate);
    for neighbor in &mut neighbors {
        neighbor.start(options.neighbor_rate / NEIGHBORS_PER_CHANNEL as f64);
    }
    sleep(WARM_UP).await;

    let mut moved = 0;
    let (mut windows, mut moving, mut calm) = (Vec::new(), Vec::new(), Vec::new());
    let first = Instant::now();
    for attempt in 1..=options.times {
        let began = Instant::now();
        let outcome = match move_to(&operator, HOT, &channels[(moved + 1) % channels.len()]).await {
            Ok(()) => {
                moved += 1;
                "moved".to_owned()
            }
            Err(error) => format!("refused ({error:#})"),
        };
        ensure!(
            hot.acknowledges_next(ANSWERS_WITHIN).await,
            "no acknowledgement within {ANSWERS_WITHIN:?} of move {attempt}"
        );
        let window = began.elapsed();
        sleep(SETTLE).await;
        let calm_began = Instant::now();
        sleep(window).await;
        let [with, without] = [began, calm_began].map(|from| hot.longest_gap(from, from + window));
        told(&format!(
            "{attempt:>3} {outcome}: longest gap {} ms, then {} ms without a move",
            with.as_millis(),
            without.as_millis()
        ));
        windows.push(window);
        moving.push(with);
        calm.push(without);
    }
    let rate = hot.rate_since(first);
    let neighbor_rate = neighbors.iter().map(|it| it.rate_since(first)).sum::<f64>() / channels.len() as f64;

    told("checking every record");
    neighbors.push(hot);
    neighbors.iter().for_each(Heavy::stop);
    for writer in neighbors {
        writer.verify().await?;
    }
    cluster.kill_all().await;
    ensure!(moved > 0, "every move was refused");
    let load = [
        ("moves", moved as f64),
        ("refused", (options.times - moved) as f64),
        ("MiB/s", rate),
        ("neighbors' MiB/s per channel", neighbor_rate),
    ];
    Ok(vec![
        Row::new("load", &load),
        Row::quantiles("longest gap with a move", moving),
        Row::quantiles("longest gap without", calm),
        Row::quantiles("length of the windows", windows),
    ])
}

async fn move_to(operator: &Operator, stream: &str, channel: &str) -> anyhow::Result<()> {
    let said = operator
        .ask(&["move", BASIN, stream, channel], ANSWERS_WITHIN)
        .await?;
    ensure!(
        matches!(said, Said::Done(_)),
        "this program does not move streams"
    );
    Ok(())
}
