//! Tells a cluster's responses from a proxy's, and notices a cluster that is dead or frozen behind a proxy, which accepts
//! connections and answers pings itself.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use h2::Reason;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, header};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::connection::CONNECT_TIMEOUT;
use super::{Lane, PEER_PATH, Pool, Stream};

/// The listener adds this header to every response, since a cache can hand any of them to another cluster.
pub const ANSWER: (HeaderName, HeaderValue) = (
    HeaderName::from_static("millrace-answer"),
    HeaderValue::from_static("1"),
);

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
const MISSES_MAX: u8 = 5;
/// A connection that has delivered a response within this time leads to a node that works, wherever the probe goes.
const SILENCE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Probe {
    start: Once,
    /// Failed probes since the cluster last answered anything.
    pub(super) misses: watch::Sender<u8>,
    /// All nodes of the cluster send [`ANSWER`].
    pub expects_mark: AtomicBool,
}

impl Probe {
    pub(super) fn new() -> Self {
        Self {
            start: Once::new(),
            misses: watch::Sender::new(0),
            expects_mark: AtomicBool::new(false),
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

    /// Resolves when an open request should be given up.
    pub async fn unresponsive(&self, stream: &Stream) {
        let mut misses = self.probe.misses.subscribe();
        while misses.wait_for(|it| *it >= MISSES_MAX).await.is_ok() && stream.usage().silence() < SILENCE_MAX
        {
            sleep(INTERVAL).await;
        }
    }

    /// Returns whether the cluster has answered, and not a proxy in its place.
    pub fn note_response<B>(&self, response: &Response<B>) -> bool {
        let is_own = is_from_cluster(response, self.probe.expects_mark.load(Relaxed));
        if is_own {
            self.probe.reset();
        }
        is_own
    }

    /// Call it after a proxy has answered. The connection may lead to the wrong place, or the client may have provoked the
    /// answer. Other clients share the connection, so a request of this node's own decides.
    pub async fn retire_if_misrouted(&self, stream: &Stream) {
        let head = Request::head(PEER_PATH).body(()).expect("it is a path");
        let response = async { self.send_beside(stream, head)?.await.ok() };
        if !matches!(timeout(TIMEOUT, response).await, Ok(Some(it)) if self.note_response(&it)) {
            self.retire(stream);
        }
    }

    /// Whether the probe has failed. `None` if it shows nothing.
    async fn is_missing(&self) -> Option<bool> {
        let head = Request::head("/livez").body(()).expect("it is a path");
        let Ok(mut request) = self.open(Lane::Probe, head, true).await else {
            // Where connections are refused, requests fail at once by themselves.
            let timed_out = self.dialer.is_silent.load(Relaxed);
            if !timed_out {
                self.probe.reset();
            }
            return Some(timed_out);
        };
        match timeout(TIMEOUT, &mut request.response).await {
            // A proxy may answer or deny this path itself.
            Ok(Ok(response)) if is_from_cluster(&response, false) => {
                self.probe.reset();
                Some(false)
            }
            Ok(Err(error)) if error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM) => None,
            _ => Some(true),
        }
    }
}

fn is_from_cluster<B>(response: &Response<B>, expects_mark: bool) -> bool {
    let (status, headers) = (response.status(), response.headers());
    // The HTTP/2 library sends this status by itself.
    if headers.contains_key(ANSWER.0) || status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE {
        return true;
    }
    let is_json = headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|it| it == "application/json");
    !expects_mark && (is_json || !status.is_server_error())
}

async fn run(pool: Weak<Pool>) {
    // Other connections may work meanwhile, while older ones still lead where the probe's does.
    let mut in_a_row = 0_u8;
    let mut began = Instant::now();
    loop {
        // A connection that has timed out was pause enough.
        if began.elapsed() < CONNECT_TIMEOUT {
            sleep(INTERVAL).await;
        }
        began = Instant::now();
        let Some(pool) = pool.upgrade() else { return };
        pool.close_idle();
        match pool.is_missing().await {
            None => {}
            Some(false) => in_a_row = 0,
            Some(true) => {
                pool.probe.misses.send_modify(|it| *it = it.saturating_add(1));
                in_a_row = in_a_row.saturating_add(1);
                if in_a_row >= MISSES_MAX {
                    pool.retire_all();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unmarked_response_is_a_proxys_once_the_cluster_marks_its_own() {
        for (status, content_type, of_older_cluster) in [
            (200, "text/html", true),
            (404, "text/plain", true),
            (503, "application/json", true),
            (503, "text/html", false),
        ] {
            let head = || {
                Response::builder()
                    .status(status)
                    .header(header::CONTENT_TYPE, content_type)
            };
            let (plain, marked) = (
                head().body(()).unwrap(),
                head().header(ANSWER.0, ANSWER.1).body(()).unwrap(),
            );
            assert_eq!(is_from_cluster(&plain, false), of_older_cluster, "{status}");
            assert!(!is_from_cluster(&plain, true), "{status}");
            assert!(is_from_cluster(&marked, false) && is_from_cluster(&marked, true));
        }
    }
}
