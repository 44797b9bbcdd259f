//! Tokens and their rotation, read links, usage and locations.

use millrace_testkit::wait::{PATIENCE, eventually};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use futures::{StreamExt, TryStreamExt};
use millrace_client::tokens::{NewToken, Scope};
use millrace_client::usage::{BasinUsage, Interval, Period, Series, Unit};
use millrace_client::*;
use millrace_server_base::env::Env;
use millrace_testkit::http_client;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::stream_of;
use crate::http::access_tokens::{ROOT, node};
use crate::node::TestNode;

fn client(node: &TestNode, token: &str) -> Client {
    Client::builder()
        .endpoints([node.url()])
        .access_token(token)
        .build()
        .unwrap()
}

/// A client without a retry budget whose provider returns the current secret, and the number of its fetches.
fn rotating(node: &TestNode, secret: watch::Receiver<String>) -> (Client, Arc<AtomicUsize>) {
    let fetches = Arc::new(AtomicUsize::new(0));
    let counted = fetches.clone();
    let builder = Client::builder().endpoints([node.url()]).token_provider(move || {
        let secret = secret.borrow().clone();
        counted.fetch_add(1, Ordering::Relaxed);
        std::future::ready(Ok::<_, Error>(secret))
    });
    let retry = RetryPolicy {
        budget: 0,
        // A retry that draws on the budget would fail, or wait longer than a test does.
        delay_max: PATIENCE * 10,
        ..RetryPolicy::default()
    };
    (builder.retry(retry).build().unwrap(), fetches)
}

async fn issue(client: &Client, id: &str) -> String {
    client.issue_token(NewToken::new(id, Scope::all())).await.unwrap()
}

#[tokio::test]
async fn the_list_of_tokens_goes_on_by_itself() {
    let node = node(|_| {});
    let root = client(&node, ROOT);
    tokio::join!(issue(&root, "a"), issue(&root, "b"));
    let ids = root
        .tokens(ListOptions::default().page_size(1))
        .map_ok(|it| it.id);
    assert_eq!(ids.try_collect::<Vec<_>>().await.unwrap(), ["a", "b", "root"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_and_a_reader_lose_and_repeat_nothing_while_tokens_rotate() {
    let node = node(|_| {});
    let root = client(&node, ROOT);
    let (current, secret) = watch::channel(issue(&root, "0").await);
    // A session outlives its token for a moment, so only a provider of its own shows that it has changed tokens.
    let (writing, by_writer) = rotating(&node, secret.clone());
    let (reading, by_reader) = rotating(&node, secret);
    let fetches = || [&by_writer, &by_reader].map(|count| count.load(Ordering::Relaxed));
    let stream = stream_of(&writing).await;
    let followed = reading
        .basin(stream.basin())
        .unwrap()
        .stream(stream.name())
        .unwrap();
    followed.check_tail().await.unwrap();
    let batches = followed.read_session(ReadOptions::from_seq_num(0));
    let (count, mut read) = watch::channel(0);
    let bodies = batches
        .flat_map(|batch| futures::stream::iter(batch.unwrap()))
        .inspect(move |_| count.send_modify(|count| *count += 1))
        .map(|record| record.body);
    let reader = tokio::spawn(
        bodies
            .take_while(|body| std::future::ready(body != "end"))
            .collect::<Vec<_>>(),
    );
    let producer = stream
        .producer(ProducerOptions {
            batch_records_max: 2,
            ..ProducerOptions::default()
        })
        .unwrap();
    let mut sent = Vec::new();
    let rotations = async {
        for next in 1..=4 {
            current.send_replace(issue(&root, &next.to_string()).await);
            root.revoke_token(&(next - 1).to_string()).await.unwrap();
            while fetches().iter().any(|count| *count <= next) {
                for _ in 0..20 {
                    sent.push(sent.len().to_string());
                    drop(producer.produce(sent[sent.len() - 1].clone()).await.unwrap());
                }
                sleep(Duration::from_millis(2)).await;
            }
            // Both sessions must use the new token before it is revoked: a second rejection in a row needs the budget.
            sent.push(sent.len().to_string());
            drop(producer.produce(sent[sent.len() - 1].clone()).await.unwrap());
            producer.flush().await.unwrap();
            read.wait_for(|count| *count >= sent.len()).await.unwrap();
        }
    };
    timeout(PATIENCE, rotations).await.unwrap();
    assert_eq!(fetches(), [5, 5], "once per token");
    current.send_replace(ROOT.into());
    root.revoke_token("4").await.unwrap();
    stream.append(Batch::new(["end"]).unwrap()).await.unwrap();
    assert_eq!(timeout(PATIENCE, reader).await.unwrap().unwrap(), sent);
    assert_eq!(
        by_writer.load(Ordering::Relaxed),
        6,
        "a single call replaces its token too"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_link_works_without_a_token_and_is_not_printed() {
    let node = node(|_| {});
    let stream = stream_of(&client(&node, ROOT)).await;
    stream.append(Batch::new(["linked"]).unwrap()).await.unwrap();
    let before_ms = Env::system().now_ms();
    let link = stream.read_link(Duration::from_secs(600)).await.unwrap();
    assert!((before_ms - 1000..Env::system().now_ms() + 1000).contains(&(link.expires_at_ms() - 600_000)));
    let read = http_client::get(link.url(&node.url()) + "&seq_num=0")
        .await
        .unwrap();
    assert!(read.text().await.unwrap().contains("linked"));
    assert!(!format!("{link:?}").contains("link="));
    assert_eq!(
        stream.read_link_until(UNIX_EPOCH).await.unwrap_err().code(),
        Some("invalid")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_and_locations_are_reported() {
    let node = node(|settings| settings.housekeeping_interval = Some(Duration::from_millis(100)));
    let root = client(&node, ROOT);
    let location = root.default_location().await.unwrap();
    assert_eq!(location.storage_classes, ["standard", "express"]);
    assert_eq!(root.set_default_location(&location.name).await.unwrap(), location);
    assert!(root.set_default_location("elsewhere").await.is_err());
    assert_eq!(root.locations().await.unwrap(), [location]);

    let stream = stream_of(&root).await;
    stream.append(Batch::new(["12345"]).unwrap()).await.unwrap();
    let basin = root.basin(stream.basin()).unwrap();
    let period = || {
        let now = UNIX_EPOCH + Env::system().now();
        Period::new(now - Duration::from_secs(7200)..now + Duration::from_secs(1))
    };
    let sum = |all: Vec<Series>| all.iter().flat_map(|it| &it.points).map(|it| it.1).sum::<u64>();
    eventually("the usage is reported", async || {
        let appended = basin.usage(BasinUsage::AppendThroughput, period()).await;
        sum(appended.unwrap()) == 13 && sum(root.usage(period()).await.unwrap()) > 0
    })
    .await;
    let appends = basin
        .usage(BasinUsage::AppendOps, period().interval(Interval::Minute))
        .await
        .unwrap();
    assert_eq!(
        (appends[0].unit, appends[0].interval),
        (Unit::Operations, Some(Interval::Minute))
    );
    assert_eq!(sum(appends), 1);
    assert_eq!(root.active_basins(period()).await.unwrap(), [basin.name()]);
    let stored = stream.usage(period()).await.unwrap();
    assert_eq!((stored[0].unit, stored[0].interval), (Unit::Bytes, None));
}
