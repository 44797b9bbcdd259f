//! A future that any thread of its runtime may poll, one at a time, and the home that owns it.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::task::{ArcWake, AtomicWaker, waker_ref};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::chain;

/// It has to be polled again. Whoever makes this the only bit that is set schedules the task.
const WOKEN: u8 = 1;
/// It is being polled.
const RUNNING: u8 = 2;
/// It is never polled again.
const ENDED: u8 = 4;

pub(crate) struct Task {
    state: AtomicU8,
    stage: Mutex<Stage>,
    home: AtomicWaker,
    pub runtime: Handle,
}

enum Stage {
    Pending(BoxFuture<'static, ()>),
    Panicked(Box<dyn Any + Send>),
    Ended,
}

impl Task {
    /// Polls the future, if it was woken and nobody else has seen to that.
    pub fn poll(self: &Arc<Self>) {
        if self
            .state
            .compare_exchange(WOKEN, RUNNING, AcqRel, Acquire)
            .is_err()
        {
            return;
        }
        let polled = self.stage.lock().poll(&mut Context::from_waker(&waker_ref(self)));
        if polled.is_ready() {
            self.state.fetch_or(ENDED, AcqRel);
            self.send_home();
        } else if self.state.fetch_and(!RUNNING, AcqRel) == RUNNING | WOKEN {
            chain::schedule(self);
        }
    }

    /// A home that was not polled yet needs no wake.
    pub fn send_home(&self) {
        self.home.wake();
    }

    pub fn has_ended(&self) -> bool {
        self.state.load(Acquire) & ENDED != 0
    }
}

impl Stage {
    /// A panic is kept for the home: it is none of the chain's business.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Self::Pending(mut future) = std::mem::replace(self, Self::Ended) else {
            return Poll::Ready(());
        };
        let poll = move || future.as_mut().poll(cx).is_pending().then_some(future);
        match catch_unwind(AssertUnwindSafe(poll)) {
            Ok(Some(future)) => {
                *self = Self::Pending(future);
                return Poll::Pending;
            }
            Ok(None) => {}
            Err(panic) => *self = Self::Panicked(panic),
        }
        Poll::Ready(())
    }
}

impl ArcWake for Task {
    fn wake_by_ref(task: &Arc<Self>) {
        if task.state.fetch_or(WOKEN, AcqRel) == 0 {
            chain::schedule(task);
        }
    }
}

/// Ready when its task has ended. Dropping it drops the task's future, after a poll that is under way.
pub(crate) struct Home(pub Arc<Task>);

impl Home {
    pub fn new(future: BoxFuture<'static, ()>, runtime: Handle) -> Self {
        Self(Arc::new(Task {
            state: AtomicU8::new(WOKEN),
            stage: Mutex::new(Stage::Pending(future)),
            home: AtomicWaker::new(),
            runtime,
        }))
    }

    /// What is returned is dropped without the lock.
    fn end(&self) -> Stage {
        self.0.state.fetch_or(ENDED, AcqRel);
        std::mem::replace(&mut self.0.stage.lock(), Stage::Ended)
    }
}

impl Future for Home {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.home.register(cx.waker());
        chain::poll_at_home(&self.0);
        if !self.0.has_ended() {
            return Poll::Pending;
        }
        match self.end() {
            Stage::Panicked(panic) => resume_unwind(panic),
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.end();
    }
}
