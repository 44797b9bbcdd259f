//! HTTP/1.1 followers of separate streams stop reading. When their sockets are just full, each stream gets a large append.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::Team;
use crate::hostile::calls::{LARGE_LEN, records};
use crate::hostile::request::{Request, http1_status};
use crate::hostile::tenant::STEP_TIMEOUT;
use crate::live::edge;

const FOLLOWERS: usize = 200;
const APPENDS_AT_ONCE: usize = 3;
/// For a batch to reach its follower. A node that is slower than this only gets an easier test.
const SETTLE: Duration = Duration::from_millis(500);
const HELD_METRIC: &str = "millrace_client_memory_bytes{budget=\"responses\"} ";
/// More than the tenant's small replies, which are only held for a moment anyway.
const HELD_MIN: u64 = 4096;

pub async fn run(root: Team) -> anyhow::Result<()> {
    let team = &root.scoped("followed/").await?;
    // A first follower shows how much a socket takes before the node has to keep the rest.
    let (_probe, mut sizes) = (follow(team, FOLLOWERS).await?, Vec::new());
    while held(team).await? < HELD_MIN {
        ensure!(sizes.len() < 100, "a follower's socket does not fill");
        let size = if sizes.len() < 3 { 80_000 } else { 20_000 };
        append(team, FOLLOWERS, size).await?;
        sizes.push(size);
        sleep(SETTLE).await;
    }
    let followers = stream::iter(0..FOLLOWERS).map(|number| follow(team, number));
    let _followers: Vec<_> = followers.buffered(APPENDS_AT_ONCE).try_collect().await?;
    for size in sizes.into_iter().chain([LARGE_LEN]) {
        let appends = stream::iter(0..FOLLOWERS).map(|number| append(team, number, size));
        appends
            .buffer_unordered(APPENDS_AT_ONCE)
            .try_collect::<()>()
            .await?;
    }
    sleep(4 * SETTLE).await;
    Ok(())
}

fn path(number: usize) -> String {
    records(&format!("followed%2F{number}"))
}

async fn append(team: &Team, number: usize, size: usize) -> anyhow::Result<()> {
    let input = json!({"records": [{"body": "x".repeat(size)}]});
    team.post(&path(number), input).await.map(drop)
}

async fn follow(team: &Team, number: usize) -> anyhow::Result<TcpStream> {
    team.post("/v1/streams", json!({"stream": format!("followed/{number}")}))
        .await?;
    append(team, number, 1).await?;
    let request = team.sign(Request::get(path(number)).header("accept", "text/event-stream"));
    let mut socket = edge::connect_narrowly(team.node).await?;
    socket.write_all(&request.http1()).await?;
    let mut start = [0_u8; 12];
    socket.read_exact(&mut start).await?;
    let status = http1_status(&start);
    ensure!(status == Some("200"), "a follower got {status:?}");
    Ok(socket)
}

/// The least of a few samples of the memory for unsent responses.
async fn held(team: &Team) -> anyhow::Result<u64> {
    let mut least = u64::MAX;
    for _ in 0..3 {
        let metrics = edge::get(team.node, "/metrics", STEP_TIMEOUT).await?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(HELD_METRIC));
        least = least.min(
            value
                .context("the node reports no memory for responses")?
                .parse()?,
        );
    }
    Ok(least)
}
