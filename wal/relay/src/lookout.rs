//! Lets a task block its thread for a moment, when handing the work to another thread would cost more than the work.
//!
//! The other threads of an idle runtime sleep, and none of them watches sockets and timers meanwhile. So a thread of this
//! module looks out for a moment that lasts, and wakes one of them.

use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::chain;

/// The longest that a blocked thread keeps the others asleep.
const LOOK_EVERY: Duration = Duration::from_millis(20);

static WATCHED: Mutex<Watched> = Mutex::new(Watched {
    blocked: None,
    used: false,
});
static USED: Condvar = Condvar::new();
static HAS_LOOKOUT: LazyLock<bool> = LazyLock::new(|| {
    let thread = std::thread::Builder::new().name("lookout".into());
    thread.spawn(look_out).is_ok()
});

struct Watched {
    /// The runtime of which a thread is blocked.
    blocked: Option<Handle>,
    /// One was since the last look. Otherwise the lookout sleeps.
    used: bool,
}

/// The permission to block this thread. To be dropped before the task waits for anything.
#[derive(Debug)]
pub struct Blocked {
    since: Instant,
}

/// Gives the permission to the last task of a chain, if its runtime has another thread, and to one at a time.
///
/// However long it blocks, the runtime goes on. Only tasks that this chain has spawned may have to wait for it, and those
/// that tokio keeps for this thread: the one that was woken last, and any that have yielded.
pub fn try_block() -> Option<Blocked> {
    if chain::waiting() != Some(0) {
        return None;
    }
    let runtime = Handle::current();
    if runtime.metrics().num_workers() < 2 || !*HAS_LOOKOUT {
        return None;
    }
    let mut watched = WATCHED.lock();
    if watched.blocked.is_some() {
        return None;
    }
    *watched = Watched {
        blocked: Some(runtime),
        used: true,
    };
    USED.notify_one();
    Some(Blocked {
        since: Instant::now(),
    })
}

impl Drop for Blocked {
    fn drop(&mut self) {
        WATCHED.lock().blocked = None;
        chain::slept(self.since.elapsed());
    }
}

fn look_out() {
    let mut watched = WATCHED.lock();
    loop {
        USED.wait_while(&mut watched, |watched| !watched.used);
        watched.used = false;
        MutexGuard::unlocked(&mut watched, || std::thread::sleep(LOOK_EVERY));
        if let Some(runtime) = watched.blocked.clone() {
            // The thread that runs this watches sockets and timers when it goes back to sleep.
            MutexGuard::unlocked(&mut watched, || drop(runtime.spawn(async {})));
        }
    }
}
