//! Decides where a task runs that was woken, and runs the chain of this thread.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime;
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

use crate::task::{Home, Task};

/// With so many tasks that wait, another thread is worth waking.
pub(crate) const WAITING_MAX: usize = 32;
/// The same after so much work. Tests must not depend on the speed of their machine.
const WORK_MAX: Duration = if cfg!(test) {
    Duration::from_secs(60)
} else {
    Duration::from_micros(500)
};
/// Tasks that keep waking each other leave the thread to others after so many polls.
const POLLS_MAX: usize = 128;

thread_local! {
    /// Never borrowed while a task is polled, woken or dropped.
    static CHAIN: RefCell<Option<Chain>> = const { RefCell::new(None) };
    /// This thread polls a task at its home.
    static AT_HOME: Cell<bool> = const { Cell::new(false) };
}

struct Chain {
    runtime: runtime::Id,
    waiting: VecDeque<Arc<Task>>,
    /// Of tasks that were spawned in the chain. Those that end within it never need a task of tokio's.
    homes: Vec<Home>,
    until: Instant,
}

impl Chain {
    fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    /// `None` if the chain ends.
    fn next(&mut self) -> Option<Arc<Task>> {
        let goes_on = self.has_room() && has_budget_remaining();
        self.waiting
            .pop_front_if(|_| goes_on && Instant::now() < self.until)
    }
}

/// `None` if this thread runs no chain.
fn with<T>(with: impl FnOnce(&mut Chain) -> T) -> Option<T> {
    // A thread that ends may still wake tasks.
    CHAIN
        .try_with(|chain| chain.borrow_mut().as_mut().map(with))
        .ok()?
}

/// Tasks that wait behind the one that runs.
pub(crate) fn waiting() -> Option<usize> {
    with(|chain| chain.waiting.len())
}

/// The thread has slept for so long, which is no work.
pub(crate) fn slept(time: Duration) {
    with(|chain| chain.until += time);
}

/// The runtime was busy when the task was sent home, so those that it wakes stay at theirs.
pub(crate) fn poll_at_home(task: &Arc<Task>) {
    let before = AT_HOME.replace(true);
    task.poll();
    AT_HOME.set(before);
}

pub(crate) fn schedule(task: &Arc<Task>) {
    if join(task) {
        return;
    }
    if AT_HOME.get() || waiting().is_some() {
        return task.send_home();
    }
    // Not at its home, which would be of no use to the task for as long as the chain takes.
    let head = task.clone();
    task.runtime.spawn(async move { run(head) });
}

pub(crate) fn spawn(home: Home) {
    if join(&home.0) {
        with(|chain| chain.homes.push(home));
    } else {
        tokio::spawn(home);
    }
}

/// Adds the task to the chain of this thread, if there is one with room for it.
fn join(task: &Arc<Task>) -> bool {
    let joined = with(|chain| {
        let joins = chain.runtime == task.runtime.id() && chain.has_room();
        chain.waiting.extend(joins.then(|| task.clone()));
        joins
    });
    joined == Some(true)
}

fn run(head: Arc<Task>) {
    CHAIN.set(Some(Chain {
        runtime: head.runtime.id(),
        waiting: VecDeque::new(),
        homes: Vec::new(),
        until: Instant::now() + WORK_MAX,
    }));
    head.poll();
    for task in std::iter::from_fn(|| with(Chain::next)?).take(POLLS_MAX) {
        task.poll();
    }
    end();
}

/// Leaves all that is still to do to tokio.
fn end() {
    let Some(chain) = CHAIN.take() else { return };
    for task in chain.waiting {
        task.send_home();
    }
    for home in chain.homes.into_iter().filter(|home| !home.0.has_ended()) {
        tokio::spawn(home);
    }
}
