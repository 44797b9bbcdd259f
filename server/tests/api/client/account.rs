//! Tokens and their rotation, read links, usage and locations.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use futures::{StreamExt, TryStreamExt};
use millrace_client::tokens::{Names, NewToken, Operation, Scope};
use millrace_client::usage::{BasinUsage, Interval, Period, Series, Unit};
use millrace_client::*;
use millrace_server_base::env::Env;
use millrace_testkit::http_client;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{PATIENCE, stream_of};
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_issued_listed_and_revoked() {
    let node = node(|_| {});
    let root = client(&node, ROOT);
    let parent = client(&node, &issue(&root, "a").await);
    let scope = Scope {
        streams: Some(Names::Prefix("t/".into())),
        ops: vec![Operation::Read],
        ..Scope::default()
    };
    let token = NewToken::new("b", scope.clone()).auto_prefix_streams();
    let token = token.expires_at(UNIX_EPOCH + Duration::from_millis(9_000_000_000_123));
    let child = client(&node, &parent.issue_token(token).await.unwrap());
    assert_eq!(
        child.locations().await.unwrap_err().code(),
        Some("permission_denied")
    );

    let one = ListOptions::default().page_size(1);
    let page = root.tokens_page(one.clone().start_after("a")).await.unwrap();
    let [listed] = &page.items[..] else {
        panic!("{page:?}")
    };
    assert!(page.has_more && listed.auto_prefix_streams);
    assert_eq!(
        (&listed.scope, listed.expires_at_ms),
        (&scope, Some(9_000_000_000_123))
    );
    assert_eq!(listed.issuers, ["a", "root"]);
    let ids: Vec<_> = root.tokens(one).map_ok(|it| it.id).try_collect().await.unwrap();
    assert_eq!(ids, ["a", "b", "root"]);

    assert_eq!(root.revoke_token_cascade("a").await.unwrap(), 2);
    let error = child.locations().await.unwrap_err();
    assert!(error.code() == Some("authn") && !error.retryable());
    assert_eq!(
        root.revoke_token("a").await.unwrap_err().code(),
        Some("access_token_not_found")
    );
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
    let node = node(|settings| settings.housekeeping_interval = Some(Duration::from_secs(1)));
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
    let reported = async {
        while sum(basin.usage(BasinUsage::AppendThroughput, period()).await.unwrap()) != 13
            || sum(root.usage(period()).await.unwrap()) == 0
        {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, reported).await.unwrap();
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
