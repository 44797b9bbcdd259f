//! The threads of a member.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::thread::JoinHandle;

use millrace_metadata::error::StoreError;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::error::MetaError;
use crate::store::blocking::Blocking;

/// Two, so that one can keep the heartbeat while the other is busy with the disk.
const THREADS: usize = 2;

/// Runs consensus and the answers to other members, apart from requests, so that their load cannot starve heartbeats.
/// It may be made before the member, for tasks that run from the beginning. It ends with the member, whoever else has a
/// clone.
#[derive(Clone)]
pub struct GroupRuntime {
    shared: Arc<Shared>,
}

struct Shared {
    handle: Handle,
    stop: watch::Sender<bool>,
    /// `None` if the member runs on its caller's threads.
    own: Option<Own>,
}

struct Own {
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Ready when every task is gone, and everything that the tasks held is dropped.
    ended: tokio::sync::Mutex<Option<oneshot::Receiver<()>>>,
}

/// Ends the member's tasks when it is dropped, and blocks until they are gone, unless one of them drops it. A process
/// that ends while RocksDB still closes on another thread is aborted.
pub(super) struct StopOnDrop(pub(super) GroupRuntime);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        let shared = &self.0.shared;
        shared.stop.send_replace(true);
        let Some(own) = &shared.own else { return };
        let inside = Handle::try_current().is_ok_and(|current| current.id() == shared.handle.id());
        let thread = own.thread.lock().take();
        if let Some(thread) = thread.filter(|_| !inside) {
            // Only the runtime itself could panic there, and nobody is left to hear of it.
            let _ = thread.join();
        }
    }
}

/// A task that the member's threads poll, and that its caller still owns.
struct Lent<F> {
    task: Arc<Mutex<Option<Pin<Box<F>>>>>,
    running: AbortHandle,
}

impl<F> Drop for Lent<F> {
    fn drop(&mut self) {
        self.running.abort();
        // Dropped without the lock: dropping the member waits for its threads.
        let task = self.task.lock().take();
        drop(task);
    }
}

impl std::fmt::Debug for GroupRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupRuntime")
            .field("own", &self.shared.own.is_some())
            .finish()
    }
}

impl GroupRuntime {
    /// Starts threads, or with [`Blocking::Inline`] uses the caller's, who must be inside a runtime.
    pub fn start(blocking: Blocking) -> Result<Self, MetaError> {
        let (stop, _) = watch::channel(false);
        let (handle, own) = match blocking {
            Blocking::Inline => (Handle::current(), None),
            Blocking::Pool => {
                let (handle, own) = Own::start(stop.subscribe())?;
                (handle, Some(own))
            }
        };
        let shared = Shared { handle, stop, own };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Runs a task until it ends or the member does.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut stopped = self.shared.stop.subscribe();
        self.shared.handle.spawn(async move {
            tokio::select! {
                // An error means that the runtime is gone.
                _ = stopped.wait_for(|stopped| *stopped) => {}
                () = task => {}
            }
        });
    }

    /// Runs a task on the member's threads, where it goes on while the caller's are busy. `None` if they end first.
    ///
    /// Dropping the future drops the task at once and on the caller's thread, so the task may hold the member.
    pub async fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> Option<T> {
        if self.shared.own.is_none() {
            return Some(task.await);
        }
        let task = Arc::new(Mutex::new(Some(Box::pin(task))));
        let polled = task.clone();
        let running = self.shared.handle.spawn(poll_fn(move |cx| {
            let mut task = polled.lock();
            task.as_mut()
                .map_or(Poll::Ready(None), |task| task.as_mut().poll(cx).map(Some))
        }));
        let _lent = Lent {
            task,
            running: running.abort_handle(),
        };
        match running.await {
            Ok(output) => output,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => None,
        }
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.shared.handle
    }

    /// Ends every task and waits until they are gone.
    pub(super) async fn end(&self) {
        self.shared.stop.send_replace(true);
        if let Some(own) = &self.shared.own {
            let mut ended = own.ended.lock().await;
            if let Some(waiting) = &mut *ended {
                let _ = waiting.await;
            }
            *ended = None;
        }
    }
}

impl Own {
    /// The runtime lives on a thread of its own, so that stopping it never blocks a task of another runtime.
    fn start(mut stopped: watch::Receiver<bool>) -> Result<(Handle, Self), MetaError> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("raft")
            .enable_all()
            .build()
            .map_err(|error| StoreError::io("start runtime", error))?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new()
            .name("raft-runtime".into())
            .spawn(move || {
                // Ends, too, when the sender is dropped.
                let _ = runtime.block_on(async { stopped.wait_for(|stopped| *stopped).await.map(drop) });
                drop(runtime);
                let _ = end.send(());
            })
            .map_err(|error| StoreError::io("start runtime", error))?;
        let own = Self {
            thread: Mutex::new(Some(thread)),
            ended: tokio::sync::Mutex::new(Some(ended)),
        };
        Ok((handle, own))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_task_runs_while_its_caller_is_blocked_and_is_dropped_with_the_call() {
        let runtime = GroupRuntime::start(Blocking::Pool).unwrap();
        let (ran, has_run) = std::sync::mpsc::channel();
        let held = Arc::new(());
        let holding = held.clone();
        let mut call = Box::pin(runtime.run(async move {
            let _holding = holding;
            tokio::time::sleep(Duration::from_millis(1)).await;
            ran.send(()).unwrap();
            std::future::pending::<()>().await;
        }));
        assert_eq!(call.as_mut().now_or_never(), None);
        has_run.recv_timeout(Duration::from_secs(60)).unwrap();
        drop(call);
        assert_eq!(Arc::strong_count(&held), 1);

        assert_eq!(runtime.run(async { 7 }).await, Some(7));
        runtime.end().await;
        assert_eq!(runtime.run(async { 7 }).await, None);
    }
}
