//! The worker's loop.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use millrace_client::*;
use millrace_testkit::wait::eventually;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::sync::CancellationToken;

use super::{client, stream_of};
use crate::cell::{Running, env};
use crate::node::TestNode;
use crate::sdk::fixture::soon;

/// Each name gets a stream with one record.
async fn queue_of(node: &TestNode, names: &[&str]) -> (Basin, Queue) {
    queue_through(&client(node), names).await
}

async fn queue_through(client: &Client, names: &[&str]) -> (Basin, Queue) {
    let basin = client.basin(stream_of(client).await.basin()).unwrap();
    let (queue, config) = (
        basin.queue("jobs").unwrap(),
        QueueConfig::new("x").max_attempts(1),
    );
    assert!(queue.create_if_missing(config.clone()).await.unwrap());
    assert!(!queue.create_if_missing(config).await.unwrap());
    queue.create_if_missing("y").await.unwrap_err();
    for name in names {
        let stream = basin.stream(name).unwrap();
        stream.create(StreamConfig::default()).await.unwrap();
        stream.append(Batch::new(["a"]).unwrap()).await.unwrap();
    }
    (basin, queue)
}

#[tokio::test]
async fn errors_panics_and_timeouts_fail_a_job_and_a_stop_waits_for_handlers() {
    let summaries = [
        "the handler failed",
        "the handler timed out",
        "the handler panicked",
    ];
    let texts = ["no", "the handler timed out after 2s", "the handler panicked: oh"];
    tokio::join!(
        failures_are_stored_as(WorkOptions::default(), summaries),
        failures_are_stored_as(WorkOptions::default().store_errors(true), texts)
    );
}

async fn failures_are_stored_as(options: WorkOptions, [error, timeout, panic]: [&str; 3]) {
    let node = TestNode::start(|_| {});
    let (_, queue) = queue_of(&node, &["x-error", "x-hang", "x-ok", "x-panic"]).await;
    let started = Cell::new(0);
    let stop = eventually("all have started", async || started.get() == 4);
    let options = options.concurrency(4).timeout(Duration::from_secs(2));
    let working = queue.work_until(stop, options, async |job| {
        started.set(started.get() + 1);
        match &*job.stream {
            "x-error" => Err("no"),
            "x-hang" => pending().await,
            "x-panic" => panic!("oh"),
            _ => Ok(()),
        }
    });
    soon(working).await.unwrap();
    let streams = queue.list(None, "").await.unwrap().streams;
    let errors: Vec<_> = streams.iter().map(|it| (it.next, it.error.as_deref())).collect();
    let expected = [(0, Some(error)), (0, Some(timeout)), (1, None), (0, Some(panic))];
    assert_eq!(errors, expected);
}

#[tokio::test]
async fn a_lease_is_extended_until_it_is_lost_and_a_deleted_queue_ends_the_loop() {
    let node = TestNode::start(|_| {});
    let (basin, queue) = queue_of(&node, &["x"]).await;
    let (running, guards) = (Notify::new(), RefCell::new(Vec::new()));
    let working = queue.work(WorkOptions::default().lease(Duration::from_secs(6)), async |_| {
        let (_guard, canceled) = tokio::sync::oneshot::channel::<()>();
        guards.borrow_mut().push(canceled);
        running.notify_one();
        pending::<Result<(), Error>>().await
    });
    let steering = async {
        running.notified().await;
        sleep(Duration::from_secs(7)).await;
        let other = queue.claim(ClaimOptions::default().wait(Duration::ZERO)).await;
        assert_eq!(other.unwrap(), None);
        assert_eq!(queue.list(None, "").await.unwrap().leased, 1);
        basin.stream("x").unwrap().delete().await.unwrap();
        let canceled = guards.borrow_mut().remove(0);
        soon(canceled).await.unwrap_err();
        basin.stream("jobs").unwrap().delete().await.unwrap();
    };
    let (ended, ()) = tokio::join!(working, steering);
    assert_eq!(ended.unwrap_err().code(), Some("stream_not_found"));
}

/// A client with two endpoints for the node.
fn delaying_responses(node: &Running, delay: fn() -> Duration) -> ClientBuilder {
    let (network, addr) = (env().network, node.http);
    let connect = move |_| {
        let network = Arc::clone(&network);
        async move {
            let (read, write) = tokio::io::split(network.connect(&addr.to_string()).await?);
            let answers = ReaderStream::new(read).map(move |bytes| sleep(delay()).map(|()| bytes));
            let answers = answers.buffered(100);
            Ok(tokio::io::join(StreamReader::new(Box::pin(answers)), write))
        }
    };
    let builder = Client::builder().endpoints(["http://127.0.0.1:1", "http://127.0.0.1:2"]);
    builder.connector(connect).seed(1)
}

#[tokio::test(start_paused = true)]
async fn a_worker_without_retries_or_a_request_timeout_keeps_its_lease_on_a_slow_server() {
    const LEASE: Duration = Duration::from_secs(18);
    static DELAY_MS: AtomicU64 = AtomicU64::new(0);
    let node = Running::in_memory(env(), |_| {}).await;
    let delay = || Duration::from_millis(DELAY_MS.load(SeqCst));
    let builder = delaying_responses(&node, delay).request_timeout(Duration::MAX);
    let builder = builder.retry(RetryPolicy {
        attempts_max: 1,
        ..RetryPolicy::default()
    });
    let (_, queue) = queue_through(&builder.build().unwrap(), &["x"]).await;
    let stop = CancellationToken::new();
    let options = WorkOptions::default().lease(LEASE);
    let working = queue.work_until(stop.cancelled(), options, async |_| {
        stop.cancel();
        // Just over the first limit of an attempt.
        DELAY_MS.store(3700, SeqCst);
        sleep(3 * LEASE).await;
        Ok::<_, Error>(())
    });
    working.await.unwrap();
    assert_eq!(queue.list(None, "").await.unwrap().streams[0].next, 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_extension_or_ack_that_hangs_is_sent_to_another_endpoint_within_the_lease() {
    for is_ack in [false, true] {
        work_with_one_hung_response(is_ack).await;
    }
}

async fn work_with_one_hung_response(is_ack: bool) {
    const LEASE: Duration = Duration::from_secs(9);
    static HANGS_NEXT: AtomicBool = AtomicBool::new(false);
    let node = Running::in_memory(env(), |_| {}).await;
    let builder = delaying_responses(&node, || {
        if HANGS_NEXT.swap(false, SeqCst) {
            Duration::MAX
        } else {
            Duration::ZERO
        }
    });
    let (_, queue) = queue_through(&builder.build().unwrap(), &["x"]).await;
    let (stop, finished_at) = (CancellationToken::new(), Cell::new(None));
    let working = queue.work_until(
        stop.cancelled(),
        WorkOptions::default().lease(LEASE),
        async |_| {
            stop.cancel();
            // Just before the first extension.
            sleep(LEASE / 4).await;
            HANGS_NEXT.store(true, SeqCst);
            if !is_ack {
                sleep(LEASE).await;
            }
            finished_at.set(Some(Instant::now()));
            Ok::<_, Error>(())
        },
    );
    working.await.unwrap();
    assert!(finished_at.get().unwrap().elapsed() < LEASE / 2 && !HANGS_NEXT.load(SeqCst));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_takes_one_round_trip_per_job_and_loses_no_job_to_a_slow_response() {
    static DELAY_MS: AtomicU64 = AtomicU64::new(0);
    // The second is longer than an attempt of an acknowledgement, or another request, may take.
    for delay_ms in [100, 7000] {
        DELAY_MS.store(0, SeqCst);
        let node = Running::in_memory(env(), |_| {}).await;
        let builder = delaying_responses(&node, || Duration::from_millis(DELAY_MS.load(SeqCst)));
        let builder = builder.request_timeout(Duration::from_secs(5));
        let (_, queue) = queue_through(&builder.build().unwrap(), &["x1", "x2", "x3"]).await;
        let (stop, starts) = (CancellationToken::new(), RefCell::new(Vec::new()));
        let working = queue.work_until(stop.cancelled(), WorkOptions::default(), async |job| {
            starts.borrow_mut().push(Instant::now());
            DELAY_MS.store(delay_ms, SeqCst);
            if job.stream == "x3" {
                DELAY_MS.store(0, SeqCst);
                stop.cancel();
            }
            Ok::<_, Error>(())
        });
        working.await.unwrap();
        let starts = starts.take();
        assert_eq!(starts.len(), 3);
        assert!(
            starts[2] - starts[0] < Duration::from_millis(3 * delay_ms),
            "{starts:?}"
        );
        assert!(
            queue
                .list(None, "")
                .await
                .unwrap()
                .streams
                .iter()
                .all(|it| it.next == 1)
        );
        node.stop().await;
    }
}

#[tokio::test]
async fn a_stop_still_handles_a_job_that_is_on_its_way() {
    // A slow machine may exceed the grace period.
    eventually("the job is handled", async || {
        let node = TestNode::start(|_| {});
        let ((_, queue), handled) = (queue_of(&node, &["x"]).await, Cell::new(false));
        let working = queue.work_until(tokio::task::yield_now(), WorkOptions::default(), async |_| {
            handled.set(true);
            Ok::<_, Error>(())
        });
        working.await.unwrap();
        handled.get()
    })
    .await;
}

#[tokio::test]
async fn an_outage_cancels_a_handler_when_its_lease_ends_but_a_result_is_retried_for_longer() {
    const LEASE: Duration = Duration::from_secs(60);
    let node = TestNode::start(|_| {});
    let (_, queue) = queue_of(&node, &["x-done", "x-hang"]).await;
    let [is_down, stop] = [(); 2].map(|()| CancellationToken::new());
    let (options, guards) = (
        WorkOptions::default().concurrency(2).lease(LEASE),
        RefCell::new(Vec::new()),
    );
    let working = queue.work_until(stop.cancelled(), options, async |job| {
        let (_guard, ended) = tokio::sync::oneshot::channel::<()>();
        guards.borrow_mut().push(ended);
        is_down.cancelled().await;
        if job.stream == "x-hang" {
            pending::<()>().await;
        }
        Ok::<_, Error>(())
    });
    let outage = async {
        eventually("both run", async || guards.borrow().len() == 2).await;
        drop(node);
        tokio::time::pause();
        is_down.cancel();
        let began = Instant::now();
        futures::future::join_all(guards.take()).await;
        assert!(began.elapsed() <= LEASE + Duration::from_secs(1));
        sleep(LEASE).await;
        stop.cancel();
        Instant::now()
    };
    let (ended, stopped_at) = tokio::join!(working, outage);
    ended.unwrap();
    assert_eq!(stopped_at.elapsed().as_secs(), LEASE.as_secs());
}

#[tokio::test]
async fn a_handler_waits_for_a_deadline_and_chooses_its_delay() {
    let node = TestNode::start(|_| {});
    let (_, queue) = queue_of(&node, &["x-later", "x-never", "x-seconds", "x-wait"]).await;
    queue.set_max_attempts(2).await.unwrap();
    let (queue, deadline, stop) = (
        queue.with_worker_label("pod"),
        Cell::new(None),
        CancellationToken::new(),
    );
    let working = queue.work_until(stop.cancelled(), WorkOptions::default(), async |job| {
        job.retry_after(Duration::from_secs(600));
        match &*job.stream {
            "x-later" => return Err("busy"),
            "x-never" => {
                job.retry_after(Duration::MAX);
                return Err("busy");
            }
            "x-seconds" => job.set_alarm(60),
            _ => {
                deadline.set(deadline.get().or(job.now.map(|now| now + 1500)));
                if job.reached(deadline.get().unwrap()) {
                    assert!(job.records.is_empty());
                    // After a stop, the acknowledgement is sent without a claim.
                    job.set_alarm(deadline.get().unwrap() + 900_000);
                    stop.cancel();
                }
            }
        }
        Ok(())
    });
    soon(working).await.unwrap();
    let [later, never, seconds, waited] = &queue.list(None, "").await.unwrap().streams[..] else {
        panic!("four streams")
    };
    assert_eq!(
        (later.until, later.worker.as_deref()),
        (later.since.map(|it| it + 600_000), Some("pod"))
    );
    assert_eq!(seconds.error.as_deref(), Some("the handler set an invalid alarm"));
    assert_eq!(never.until, never.since.map(|it| it + 3_600_000));
    assert_eq!(never.state, StreamState::Delayed);
    let alarm_at = deadline.get().map(|it| it + 900_000);
    assert_eq!((waited.state, waited.alarm_at), (StreamState::Idle, alarm_at));
}
