//! Notices a cluster that is dead or frozen behind a proxy, which accepts connections and answers pings itself.

use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use http::{Request, Response, header};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Lane, Pool};

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
const MISSES_MAX: u8 = 5;

pub(super) struct Probe {
    start: Once,
    /// Failed probes since the cluster last answered anything.
    misses: watch::Sender<u8>,
}

impl Probe {
    pub(super) fn new() -> Self {
        Self {
            start: Once::new(),
            misses: watch::Sender::new(0),
        }
    }

    fn reset(&self) {
        self.misses.send_if_modified(|misses| std::mem::take(misses) > 0);
    }
}

impl Pool {
    /// The first call starts the probing.
    pub fn is_unresponsive(self: &Arc<Self>) -> bool {
        self.probe
            .start
            .call_once(|| drop(tokio::spawn(run(Arc::downgrade(self)))));
        *self.probe.misses.borrow() >= MISSES_MAX
    }

    pub async fn unresponsive(&self) {
        let _ = self
            .probe
            .misses
            .subscribe()
            .wait_for(|it| *it >= MISSES_MAX)
            .await;
    }

    /// Returns whether the cluster has answered, and not a proxy in its place.
    pub fn note_response<B>(&self, response: &Response<B>) -> bool {
        let is_own = !response.status().is_server_error()
            || response
                .headers()
                .get(header::CONTENT_TYPE)
                .is_some_and(|it| it == "application/json");
        if is_own {
            self.probe.reset();
        }
        is_own
    }
}

async fn run(pool: Weak<Pool>) {
    loop {
        sleep(INTERVAL).await;
        let Some(pool) = pool.upgrade() else { return };
        let head = Request::head("/livez").body(()).expect("it is a path");
        // Without a connection, requests fail by themselves.
        let Ok(mut request) = pool.open(Lane::Control, head, true).await else {
            pool.probe.reset();
            continue;
        };
        let answer = timeout(TIMEOUT, &mut request.response).await;
        if answer.map_or(true, |it| it.is_ok_and(|response| !pool.note_response(&response))) {
            pool.probe.misses.send_modify(|it| *it = it.saturating_add(1));
        }
    }
}
