//! Tasks that run one after the other on one thread while there is little to do.
//!
//! A small append passes through seven polls of four tasks. Tokio wakes another thread to help whenever two tasks are
//! ready, or four have followed each other. At a steady, low rate that costs more than the append does. So a task of
//! this crate runs those that it wakes right after itself, as a *chain*:
//!
//! ```text
//!  socket ─► connection ─► session ─► channel ─► write and sync ─► channel ─► session ─► connection ─► socket
//!            └──────────────────────────── one thread, woken once ───────────────────────────────┘
//! ```
//!
//! | a task is woken by | and runs |
//! |---|---|
//! | a socket, a timer, anything else outside this crate | at the head of a new chain |
//! | a task in a chain | at the end of that chain |
//! | a task at *home*, which is the ordinary tokio task that owns it | at its own home |
//!
//! A chain that grows too wide or too long sends its tasks home, where tokio spreads them over its threads. So a busy
//! node works as it would without this crate. So does a runtime with one thread, the simulator's for example.
//!
//! It saves 30 % of the server's CPU at 1,000 small appends a second, and nothing under full load. The simulator never
//! runs it, so it stays only while it saves at least 15 %. `dev/bench/README.md` has the method.
//!
//! Left out: tokio's task-locals and task ids. A task here may see those of another.

mod chain;
mod corked;
mod lookout;
mod rare;
mod task;

use std::pin::pin;
use std::task::Context;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;

pub use self::corked::Corked;
pub use self::lookout::{Blocked, try_block};
pub use self::rare::{Rare, rare};
use self::task::Home;

/// As [`tokio::spawn`], for a task that nobody waits for.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    let future = Box::pin(future);
    match runtime_with_threads() {
        Some(runtime) => chain::spawn(Home::new(future, runtime)),
        None => drop(tokio::spawn(future)),
    }
}

/// Runs the future with the calling task as its home. Its panic goes on in the caller, and it is dropped with this call.
pub async fn run<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    let Some(runtime) = runtime_with_threads() else {
        return future.await;
    };
    let (done, output) = oneshot::channel();
    Home::new(Box::pin(async move { drop(done.send(future.await)) }), runtime).await;
    output.await.expect("it has run to its end")
}

/// Has the task woken when all that are ready on this thread have had a turn. `false`, and no wake, if it is known that
/// there are none.
pub fn wake_after_others(cx: &mut Context<'_>) -> bool {
    match chain::waiting() {
        Some(0) => return false,
        Some(_) => cx.waker().wake_by_ref(),
        None => drop(pin!(tokio::task::yield_now()).poll(cx)),
    }
    true
}

/// Has hyper [`spawn`] its tasks.
#[derive(Debug, Clone, Copy)]
pub struct Executor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        spawn(future);
    }
}

fn runtime_with_threads() -> Option<Handle> {
    Some(Handle::current()).filter(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests;
