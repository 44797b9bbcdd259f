use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::FutureExt;
use tokio::io::AsyncWriteExt;
use tokio::runtime::{Builder, Runtime};
use tokio::task::id;
use tokio::time::{sleep, timeout};

use super::*;

const PATIENCE: Duration = Duration::from_secs(60);
const MOMENT: Duration = Duration::from_millis(2);

fn runtime(threads: usize) -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
        .unwrap()
}

fn on<T: Send + 'static>(threads: usize, test: impl Future<Output = T> + Send + 'static) -> T {
    let (done, output) = mpsc::channel();
    // A runtime whose thread hangs could not be dropped.
    let runtime = Box::leak(Box::new(runtime(threads)));
    runtime.spawn(async move { done.send(run(test).await).is_ok() });
    output.recv_timeout(PATIENCE).unwrap()
}

/// Goes on at the head of a chain.
async fn head_a_chain() {
    loop {
        sleep(MOMENT).await;
        if chain::waiting() == Some(0) {
            return;
        }
    }
}

/// Wakes so many tasks at once, and says how many of them ran in the same task of tokio's.
async fn chained_of(tasks: usize) -> usize {
    let (mut wakes, mut ids) = (Vec::new(), Vec::new());
    for _ in 0..tasks {
        let ((begin, begun), (wake, woken), (tell, told)) =
            (oneshot::channel(), oneshot::channel(), oneshot::channel());
        spawn(async move {
            begin.send(()).unwrap();
            woken.await.unwrap();
            tell.send(id()).unwrap();
        });
        begun.await.unwrap();
        wakes.push(wake);
        ids.push(told);
    }
    head_a_chain().await;
    let chain = id();
    wakes.into_iter().for_each(|wake| wake.send(()).unwrap());
    let ids = futures::future::try_join_all(ids).await.unwrap();
    ids.into_iter().filter(|id| *id == chain).count()
}

#[test]
fn a_few_tasks_follow_the_one_that_woke_them_and_many_are_left_to_tokio() {
    assert_eq!(on(1, chained_of(5)), 5);
    assert_eq!(on(1, chained_of(2 * chain::WAITING_MAX)), 0);
}

#[test]
fn a_task_that_is_always_ready_starves_nobody() {
    on(1, async {
        head_a_chain().await;
        let (stop, mut stopped) = oneshot::channel::<()>();
        spawn(poll_fn(move |cx| {
            cx.waker().wake_by_ref();
            tokio::task::unconstrained(&mut stopped).poll_unpin(cx).map(drop)
        }));
        sleep(MOMENT).await;
        drop(stop);
    });
}

#[test]
fn a_task_outlives_the_chain_that_spawned_it_and_a_panic_beside_it() {
    on(1, async {
        head_a_chain().await;
        let (tell, told) = oneshot::channel();
        spawn(async { panic!("on purpose") });
        spawn(async move {
            sleep(MOMENT).await;
            tell.send(()).unwrap();
        });
        told.await.unwrap();
    });
}

#[test]
fn a_panic_in_a_chain_goes_on_at_home() {
    let runtime = runtime(2);
    let task = runtime.spawn(run(head_a_chain().map(|()| -> u8 { panic!("on purpose") })));
    let panic = runtime.block_on(task).unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"on purpose"));
}

#[test]
fn a_future_is_dropped_with_its_home_though_its_waker_lives() {
    let (held, (tell, wakers)) = (Arc::new(()), mpsc::channel());
    let holding = || {
        let (held, tell) = (held.clone(), tell.clone());
        async move {
            tell.send(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await)
                .unwrap();
            pending::<()>().await;
            drop(held);
        }
    };
    let runtime = runtime(2);
    runtime.block_on(async {
        timeout(MOMENT, run(holding())).await.unwrap_err();
        assert_eq!(Arc::strong_count(&held), 1);
        spawn(holding());
    });
    let wakers: Vec<Waker> = wakers.iter().take(2).collect();
    drop(runtime);
    assert_eq!(Arc::strong_count(&held), 1);
    wakers.into_iter().for_each(Waker::wake);
}

#[test]
fn no_wake_is_lost_between_chains_homes_threads_and_runtimes() {
    const MESSAGES: usize = 20_000;
    let other = runtime(2);
    let elsewhere = other.handle().clone();
    on(4, async move {
        let (first, mut last) = tokio::sync::mpsc::channel(1);
        for stage in 0..12 {
            let (to, next) = tokio::sync::mpsc::channel(1);
            let mut from = std::mem::replace(&mut last, next);
            let pass_on = async move {
                let own = Handle::current().id();
                while let Some(message) = from.recv().await {
                    assert_eq!(Handle::current().id(), own);
                    to.send(message).await.unwrap();
                }
            };
            match stage {
                2 => drop(elsewhere.spawn(run(pass_on))),
                7 => drop(tokio::spawn(pass_on)),
                _ => spawn(pass_on),
            }
        }
        std::thread::spawn(move || (0..MESSAGES).try_for_each(|message| first.blocking_send(message)));
        for message in 0..MESSAGES {
            assert_eq!(last.recv().await, Some(message));
        }
    });
}

#[test]
fn timers_go_on_beside_a_task_that_blocks() {
    on(2, async {
        for _ in 0..5 {
            let (tell, told) = mpsc::channel();
            tokio::spawn(sleep(50 * MOMENT).map(move |()| tell.send(())));
            // Until the other thread sleeps.
            sleep(10 * MOMENT).await;
            head_a_chain().await;
            let _blocked = try_block().unwrap();
            assert!(try_block().is_none(), "one at a time");
            told.recv().unwrap();
        }
    });
}

#[test]
fn nobody_may_block_who_would_keep_others_waiting() {
    assert!(on(2, async { try_block() }).is_none(), "outside a chain");
    assert!(
        on(1, head_a_chain().map(|()| try_block())).is_none(),
        "the only thread"
    );
    let followed = head_a_chain().map(|()| spawn(async {}));
    assert!(on(2, followed.map(|()| try_block())).is_none());
}

#[test]
fn something_rare_is_polled_when_it_asks_for_it_or_changes_its_task() {
    let polls = Arc::new(AtomicUsize::new(0));
    let (counted, (tell, mut told)) = (polls.clone(), oneshot::channel());
    let mut rare = rare(poll_fn(move |cx| {
        counted.fetch_add(1, Ordering::Relaxed);
        told.poll_unpin(cx)
    }));
    assert!((&mut rare).now_or_never().is_none());
    on(1, async move {
        for _ in 0..10 {
            assert!(futures::poll!(&mut rare).is_pending());
        }
        spawn(async { tell.send(()).unwrap() });
        rare.await.unwrap();
    });
    assert_eq!(polls.load(Ordering::Relaxed), 3);
}

#[test]
fn a_corked_write_lets_its_chain_go_first_once_for_each_flush() {
    on(1, async {
        let mut corked = Corked::new(Vec::new());
        for _ in 0..2 {
            head_a_chain().await;
            assert!(corked.write(b"alone").now_or_never().is_some());
            let (tell, mut told) = oneshot::channel();
            spawn(async { tell.send(()).unwrap() });
            corked.write_all(b"after the other").await.unwrap();
            told.try_recv().unwrap();
            spawn(async {});
            assert!(corked.write(b"at once").now_or_never().is_some());
            corked.flush().await.unwrap();
        }
    });
}
