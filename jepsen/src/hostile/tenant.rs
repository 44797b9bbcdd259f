//! The well-behaved tenant. Each of its clients repeats one step, and ends at its first error.
//!
//! Every stream has one writer, and the body of a record follows from its sequence number. So a lost, doubled or reordered
//! record shows in the next acknowledgement or read. Only the gRPC sessions retry, as the client library always does.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures::StreamExt;
use millrace_client::{Basin, Batch, ClaimOptions, Client, StreamConfig, WatchUpdate};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::calls::{JSON, LARGE_LEN, records};
use super::request::Request;
use super::setup::issue;
use super::traffic::{Follower, Protocol, Target, Writer};
use crate::live::{BASIN, edge};
use crate::workload::{Findings, client_policy};

/// Time for one step: the default `append-timeout`. A node cannot pass by making the tenant wait until a deadline has cut
/// the other clients.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Tenant {
    clients: Vec<(Arc<AtomicU64>, JoinHandle<()>)>,
    stop: watch::Sender<bool>,
    findings: Findings,
}

/// Counts the steps of one client, and tells it when to stop.
struct Steps {
    done: Arc<AtomicU64>,
    stop: watch::Receiver<bool>,
}

impl Tenant {
    /// Starts writers in every protocol and probes at each node. Followers read through the next node.
    pub fn start(nodes: &[SocketAddr], token: &'static str, findings: Findings) -> Self {
        let mut tenant = Self {
            clients: Vec::new(),
            stop: watch::channel(false).0,
            findings,
        };
        for (index, &node) in nodes.iter().enumerate() {
            let (number, next) = (index + 1, nodes[(index + 1) % nodes.len()]);
            for protocol in Protocol::ALL {
                let stream = format!("{protocol:?}-{number}");
                let to = Target { node, token, stream };
                let from = Target {
                    node: next,
                    ..to.clone()
                };
                tenant.spawn(format!("{protocol:?} at node {number}"), move |steps| {
                    append_and_follow(steps, protocol, to, from)
                });
            }
            tenant.spawn(format!("new gRPC connections to node {number}"), move |steps| {
                reconnect(steps, node, token)
            });
            tenant.spawn(format!("large uploads to node {number}"), move |steps| {
                upload(steps, node, token, format!("uploads-{number}"))
            });
            tenant.spawn(format!("a watch at node {number}"), move |steps| {
                append_and_watch(steps, node, token, format!("watched-{number}"))
            });
            tenant.spawn(format!("a queue at node {number}"), move |steps| {
                append_and_work(steps, node, token, format!("queued-{number}"))
            });
            tenant.spawn(format!("revocations at node {number}"), move |steps| {
                issue_and_revoke(steps, node, next, token, number)
            });
            for path in ["/health", "/livez", "/metrics"] {
                tenant.spawn(format!("{path} of node {number}"), move |steps| {
                    probe(steps, node, path)
                });
            }
        }
        tenant
    }

    fn spawn<F>(&mut self, name: String, client: impl FnOnce(Steps) -> F)
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let done = Arc::new(AtomicU64::new(0));
        let running = client(Steps {
            done: done.clone(),
            stop: self.stop.subscribe(),
        });
        let findings = self.findings.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = running.await {
                findings.add(format!("the tenant saw an error: {name}: {error:#}"));
            }
        });
        self.clients.push((done, task));
    }

    /// The steps that each client has completed.
    pub fn steps(&self) -> Vec<u64> {
        let done = self.clients.iter().map(|(done, _)| done.load(Ordering::Relaxed));
        done.collect()
    }

    /// Whether every client has ended, or has appended, read or probed from start to finish since [`steps`](Self::steps)
    /// returned `before`.
    pub fn has_worked_since(&self, before: &[u64]) -> bool {
        // The first step may have begun earlier, and appends and reads alternate.
        let mut clients = self.clients.iter().zip(before);
        clients.all(|((done, task), before)| task.is_finished() || done.load(Ordering::Relaxed) >= before + 3)
    }

    /// Lets every writer read its whole stream again, and end.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        for (_, task) in self.clients {
            task.await.context("a client of the tenant panicked")?;
        }
        Ok(())
    }
}

impl Steps {
    async fn take<T>(&self, step: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let result = timeout(STEP_TIMEOUT, step).await;
        let value = result.map_err(|_| anyhow!("no response within {STEP_TIMEOUT:?}"))??;
        self.done.fetch_add(1, Ordering::Relaxed);
        Ok(value)
    }

    /// Pauses; false if it is time to stop.
    async fn go_on(&self) -> bool {
        sleep(PAUSE).await;
        !*self.stop.borrow()
    }
}

/// A client with connections of its own, which does not repeat calls.
pub(super) fn basin_at(node: SocketAddr, token: &str, basin: &str) -> anyhow::Result<Basin> {
    let client = Client::builder()
        .endpoints([format!("http://{node}")])
        .connector(move |_| edge::connect(node))
        .access_token(token)
        .retry(client_policy())
        .connect_timeout(STEP_TIMEOUT)
        .request_timeout(STEP_TIMEOUT)
        .build()?;
    Ok(client.basin(basin)?)
}

/// Some records are large, so that the tenant needs its share of the memory for bodies and responses.
fn body(seq_num: u64) -> String {
    let padding = if seq_num % 32 == 1 { 128 * 1024 } else { 0 };
    format!("{seq_num}{}", ".".repeat(padding))
}

fn check(expected: u64, seq_num: u64, found: &[u8]) -> anyhow::Result<()> {
    ensure!(seq_num == expected, "got record {seq_num} instead of {expected}");
    let start = String::from_utf8_lossy(&found[..found.len().min(20)]);
    ensure!(
        found == body(expected).as_bytes(),
        "record {expected} has a wrong body of {} bytes, which begins with {start:?}",
        found.len()
    );
    Ok(())
}

async fn append_and_follow(steps: Steps, protocol: Protocol, to: Target, from: Target) -> anyhow::Result<()> {
    let opening = async {
        to.client()?.ensure(StreamConfig::default()).await?;
        let writer = Writer::open(protocol, &to).await?;
        anyhow::Ok((writer, Follower::open(protocol, &from).await?))
    };
    let (mut writer, mut follower) = steps.take(opening).await.context("opening")?;
    let mut tail = 0;
    while steps.go_on().await {
        let appended = steps.take(writer.append(body(tail))).await;
        let end = appended.with_context(|| format!("appending record {tail}"))?;
        ensure!(
            end == tail + 1,
            "record {tail} was acknowledged with the end {end}"
        );
        let read = steps.take(follower.next()).await;
        let (seq_num, found) = read.with_context(|| format!("reading record {tail}"))?;
        check(tail, seq_num, &found)?;
        tail = end;
    }
    read_again(&steps, &from, tail)
        .await
        .context("reading the stream again")
}

async fn read_again(steps: &Steps, from: &Target, tail: u64) -> anyhow::Result<()> {
    let stream = from.client()?;
    let found = stream.check_tail().await?.seq_num;
    ensure!(found == tail, "the tail is {found} after {tail} appends");
    let mut follower = Follower::open(Protocol::GrpcUnary, from).await?;
    for expected in 0..tail {
        let (seq_num, found) = steps.take(follower.next()).await?;
        check(expected, seq_num, &found)?;
    }
    Ok(())
}

/// Sends bodies larger than those of the other clients, which do not fit into what these leave of a budget. Their
/// condition fails, so they fill no disk.
async fn upload(steps: Steps, node: SocketAddr, token: &'static str, stream: String) -> anyhow::Result<()> {
    let body = "x".repeat(LARGE_LEN + 32 * 1024);
    let input = format!(r#"{{"match_seq_num":1,"records":[{{"body":"{body}"}}]}}"#);
    let request = Request::post(records(&stream), JSON, input);
    let request = request.header("s2-basin", BASIN).token(token);
    let stream = basin_at(node, token, BASIN)?.stream(&stream)?;
    stream.ensure(StreamConfig::default()).await?;
    while steps.go_on().await {
        let (status, text) = steps.take(request.exchange(node)).await?;
        ensure!(status == "412", "expected 412, got {status} {text}");
    }
    Ok(())
}

/// Every append must be reported, without a new epoch.
async fn append_and_watch(
    steps: Steps,
    node: SocketAddr,
    token: &'static str,
    name: String,
) -> anyhow::Result<()> {
    let basin = basin_at(node, token, BASIN)?;
    let (stream, watch) = (basin.stream(&name)?, basin.stream(format!("watch-of-{name}"))?);
    stream.ensure(StreamConfig::default()).await?;
    watch.create_watch(&name, StreamConfig::default()).await?;
    let mut updates = watch.follow_watch();
    while updates.next().await.context("the watch has ended")?? != WatchUpdate::Listed {}
    while steps.go_on().await {
        let step = async {
            let tail = stream.append(Batch::new(["x"])?).await?.end.seq_num;
            loop {
                match updates.next().await.context("the watch has ended")?? {
                    WatchUpdate::Stream(it) if it.tail == tail => return Ok(()),
                    WatchUpdate::Stream(_) => {}
                    other => bail!("the watch has lost events: {other:?}"),
                }
            }
        };
        steps.take(step).await?;
    }
    Ok(())
}

/// Every append must be delivered once.
async fn append_and_work(
    steps: Steps,
    node: SocketAddr,
    token: &'static str,
    name: String,
) -> anyhow::Result<()> {
    let basin = basin_at(node, token, BASIN)?;
    let (stream, queue) = (basin.stream(&name)?, basin.queue(format!("queue-of-{name}"))?);
    stream.ensure(StreamConfig::default()).await?;
    queue.create(name.as_str()).await?;
    while steps.go_on().await {
        let step = async {
            let tail = stream.append(Batch::new(["x"])?).await?.end.seq_num;
            let job = queue
                .claim(ClaimOptions::default().wait(STEP_TIMEOUT))
                .await?
                .context("the queue has no job")?;
            ensure!(
                (job.records.len(), job.next) == (1, tail),
                "the queue has a wrong job: {job:?}"
            );
            Ok(queue.ack(&job.lease, job.next).await?)
        };
        steps.take(step).await?;
    }
    Ok(())
}

/// Issues and revokes tokens at `node`, and waits until each change has reached `next`.
async fn issue_and_revoke(
    steps: Steps,
    node: SocketAddr,
    next: SocketAddr,
    token: &'static str,
    number: usize,
) -> anyhow::Result<()> {
    let mut count = 0_u64;
    while steps.go_on().await {
        count += 1;
        let id = format!("tenant-{number}-{count}");
        let issuing = async {
            let secret = issue(node, token, &id, (BASIN, ""), &["read"]).await?;
            wait_for_status(next, &secret, "200").await?;
            anyhow::Ok(secret)
        };
        let secret = steps.take(issuing).await.context("issuing a token")?;
        let revoking = async {
            let request = Request {
                method: "DELETE",
                ..Request::get(format!("/v1/access-tokens/{id}")).token(token)
            };
            let (status, text) = request.exchange(node).await?;
            ensure!(status == "204", "expected 204, got {status} {text}");
            wait_for_status(next, &secret, "401").await
        };
        steps.take(revoking).await.context("revoking a token")?;
    }
    Ok(())
}

/// Asks a route that a forwarder answers itself, so that the owner cannot refuse the token in its place.
async fn wait_for_status(node: SocketAddr, secret: &str, status: &str) -> anyhow::Result<()> {
    let request = Request::get("/v1/import").token(secret);
    while request.exchange(node).await?.0 != status {
        sleep(PAUSE).await;
    }
    Ok(())
}

async fn reconnect(steps: Steps, node: SocketAddr, token: &'static str) -> anyhow::Result<()> {
    while steps.go_on().await {
        let basin = basin_at(node, token, BASIN)?;
        steps.take(async { anyhow::Ok(basin.config().await?) }).await?;
    }
    Ok(())
}

async fn probe(steps: Steps, node: SocketAddr, path: &'static str) -> anyhow::Result<()> {
    while steps.go_on().await {
        let asking = async { anyhow::Ok(edge::get(node, path, STEP_TIMEOUT).await?) };
        let text = steps.take(asking).await?;
        let has_lease = text.lines().any(|line| line == "millrace_raft_has_leader 1");
        ensure!(path != "/metrics" || has_lease, "the node has no lease");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_doubled_or_damaged_record_is_an_error() {
        assert!(check(1, 1, body(1).as_bytes()).is_ok());
        assert!(check(1, 2, body(2).as_bytes()).is_err(), "lost");
        assert!(check(1, 1, body(0).as_bytes()).is_err(), "doubled");
        assert!(check(1, 1, b"1...").is_err(), "damaged");
    }
}
