//! The HTTP/2 connections to the client port of one other cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use h2::SendStream;
use h2::client::ResponseFuture;
use http::{Request, Uri, Version};
use millrace_server_base::memory::{Budget, Lease};
use millrace_server_base::metrics::Counter;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::connection::{Connection, Dialer, Phase, Usage, timed_out};
use super::lanes::{Lane, choose};
use super::probe::Probe;

/// A connection for clients that has had no request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Pool {
    pub(super) dialer: Arc<Dialer>,
    lanes: Mutex<BTreeMap<Lane, Vec<Pooled>>>,
    /// Counts the connections for clients to all clusters.
    connections: Budget,
    pub(super) probe: Probe,
    /// Memory for the request bodies that wait to be sent to this cluster.
    pub budget: Budget,
    pub forwarded: Counter,
    pub failures: Counter,
}

struct Pooled {
    connection: Arc<Connection>,
    used_at: Instant,
    /// The connection's place in the budget. Its requests keep it after it has left the pool.
    place: Option<Arc<Lease>>,
}

/// Why nothing of a request was sent.
#[derive(Debug, thiserror::Error)]
pub enum Unsent {
    #[error("{0}")]
    Unreachable(String),
    #[error("this client's share of the connections to other locations is in use")]
    NoConnection,
}

/// A request whose head has been queued. Dropping it cancels the request.
pub struct OpenRequest {
    pub body: SendStream<Bytes>,
    pub response: ResponseFuture,
    pub stream: Stream,
}

/// A request's use of its connection.
pub struct Stream {
    connection: Arc<Connection>,
    _place: Option<Arc<Lease>>,
    /// Set for an upload, until the other cluster has answered it in full.
    is_uploading: bool,
    is_session: bool,
}

impl Stream {
    pub(super) fn usage(&self) -> &Usage {
        &self.connection.usage
    }

    /// A part of the response has arrived.
    pub fn heard(&self) {
        *self.usage().heard_at.lock() = Instant::now();
    }

    /// The whole response has arrived.
    pub fn finish(&mut self) {
        self.is_uploading = false;
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.usage().may_be_blocked.fetch_or(self.is_uploading, Relaxed);
        self.usage()
            .append_sessions
            .fetch_sub(self.is_session.into(), Relaxed);
    }
}

impl Pool {
    pub(super) fn new(dialer: Dialer, connections: Budget, budget: Budget) -> Self {
        Self {
            dialer: Arc::new(dialer),
            lanes: Mutex::default(),
            connections,
            probe: Probe::new(),
            budget,
            forwarded: Counter::default(),
            failures: Counter::default(),
        }
    }

    /// Sends a request's head to this cluster's URL.
    pub async fn open(
        &self,
        lane: Lane,
        mut head: Request<()>,
        is_complete: bool,
    ) -> Result<OpenRequest, Unsent> {
        self.address(&mut head)?;
        // Each connection of a stopping node can fail once.
        let mut new_ones = 0;
        while new_ones < 2 {
            let mut stream = self.pick(lane)?;
            let mut phase = stream.connection.phase.clone();
            new_ones += usize::from(matches!(*phase.borrow(), Phase::Connecting));
            let phase = phase
                .wait_for(|it| !matches!(it, Phase::Connecting))
                .await
                .map(|it| it.clone());
            match phase {
                Ok(Phase::Closed(why)) => return Err(Unsent::Unreachable(why)),
                Ok(Phase::Ready(mut sender)) => {
                    if let Ok((response, body)) = sender.send_request(head.clone(), is_complete) {
                        stream.is_uploading = matches!(lane, Lane::Upload(..));
                        stream.is_session = matches!(lane, Lane::Upload(.., Some(_)));
                        stream
                            .usage()
                            .append_sessions
                            .fetch_add(stream.is_session.into(), Relaxed);
                        return Ok(OpenRequest {
                            body,
                            response,
                            stream,
                        });
                    }
                }
                _ => {}
            }
            self.retire(&stream);
        }
        Err(Unsent::Unreachable("its connections keep closing".into()))
    }

    /// Sends a request without a body on another request's connection. `None` if that takes no more.
    pub(super) fn send_beside(&self, stream: &Stream, mut head: Request<()>) -> Option<ResponseFuture> {
        self.address(&mut head).ok()?;
        let Phase::Ready(mut sender) = stream.connection.phase.borrow().clone() else {
            return None;
        };
        Some(sender.send_request(head, true).ok()?.0)
    }

    fn address(&self, head: &mut Request<()>) -> Result<(), Unsent> {
        let path = head.uri().path_and_query().map_or("/", |it| it.as_str());
        let uri = Uri::try_from(format!("{}{path}", self.dialer.url));
        *head.uri_mut() = uri.map_err(|error| Unsent::Unreachable(error.to_string()))?;
        *head.version_mut() = Version::HTTP_2;
        Ok(())
    }

    fn pick(&self, lane: Lane) -> Result<Stream, Unsent> {
        let (lanes, is_silent) = (&mut *self.lanes.lock(), self.dialer.is_silent.load(Relaxed));
        let load = |it: &Pooled| it.connection.load(!is_silent);
        // The rest is for those that have nothing to share.
        let scarce = self.connections.used() >= self.connections.size() / 4;
        let idle = match choose(lanes, lane, scarce, load) {
            Some((other, at)) => {
                let of_other = lanes.get_mut(&other).expect("it was chosen");
                let connection = &of_other[at].connection;
                if other == lane || connection.streams() > 0 || connection.usage.may_be_blocked.load(Relaxed)
                {
                    return Ok(of_other[at].stream());
                }
                let idle = of_other.remove(at).connection;
                if of_other.is_empty() {
                    lanes.remove(&other);
                }
                Some(idle)
            }
            None => {
                retain(lanes, |_, it| !it.is_closed());
                // After a timeout, only one request at a time waits for another.
                let is_connecting = |it: &Pooled| matches!(*it.connection.phase.borrow(), Phase::Connecting);
                if is_silent && lanes.values().flatten().any(is_connecting) {
                    return Err(Unsent::Unreachable(timed_out()));
                }
                None
            }
        };
        let place = match lane {
            Lane::Probe | Lane::Control => None,
            Lane::Download(client) | Lane::Upload(_, client, _) => {
                let place = self.connections.of(client).lease_now(1);
                Some(Arc::new(place.map_err(|_| Unsent::NoConnection)?))
            }
        };
        let mut pooled = Pooled {
            connection: idle.unwrap_or_else(|| Connection::open(self.dialer.clone())),
            used_at: Instant::now(),
            place,
        };
        let stream = pooled.stream();
        lanes.entry(lane).or_default().push(pooled);
        Ok(stream)
    }

    /// Sends no further request on this one's connection. A new connection resolves the name again.
    pub fn retire(&self, stream: &Stream) {
        retain(&mut self.lanes.lock(), |_, it| {
            !Arc::ptr_eq(&it.connection, &stream.connection)
        });
    }

    pub(super) fn retire_all(&self) {
        self.lanes.lock().clear();
    }

    pub(super) fn close_idle(&self) {
        retain(&mut self.lanes.lock(), |lane, it| {
            if it.connection.streams() > 0 || lane == Lane::Control {
                it.used_at = Instant::now();
            }
            !it.is_closed() && it.used_at.elapsed() < IDLE_TIMEOUT
        });
    }
}

impl Pooled {
    fn stream(&mut self) -> Stream {
        self.used_at = Instant::now();
        Stream {
            connection: self.connection.clone(),
            _place: self.place.clone(),
            is_uploading: false,
            is_session: false,
        }
    }

    fn is_closed(&self) -> bool {
        matches!(*self.connection.phase.borrow(), Phase::Closed(_))
    }
}

fn retain(lanes: &mut BTreeMap<Lane, Vec<Pooled>>, mut keeps: impl FnMut(Lane, &mut Pooled) -> bool) {
    lanes.retain(|lane, connections| {
        connections.retain_mut(|it| keeps(*lane, it));
        !connections.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use futures::FutureExt;
    use millrace_server_base::env::Env;
    use millrace_server_base::memory::Client;

    use super::*;

    /// Its connections never get to run, because the tests do not wait.
    fn pool() -> Pool {
        let dialer = Dialer {
            url: "http://127.0.0.1:1".into(),
            env: Env::system(),
            ca: None,
            window: 0,
            append_timeout: Duration::ZERO,
            is_silent: AtomicBool::new(false),
        };
        let budget = |size| Budget::new("test", size, Duration::ZERO);
        Pool::new(dialer, budget(128), budget(0))
    }

    #[tokio::test]
    async fn readers_and_one_tokens_sessions_leave_connections_for_all_others() {
        let (pool, token) = (pool(), Client::Token(0));
        let sessions = (0..500).map(|port| Lane::upload(token, Some(([192, 0, 2, 1], port).into())));
        let readers = (0..500).map(|tenant| Lane::Download(Client::Token(tenant)));
        let writers = (1..50).map(|tenant| Lane::upload(Client::Token(tenant), None));
        let open = Vec::from_iter(
            sessions
                .chain(readers)
                .chain(writers)
                .map(|lane| pool.pick(lane).unwrap()),
        );
        assert_eq!(pool.connections.used(), 32 + 5 + 49);
        drop(open);
        pool.retire_all();
        assert_eq!(pool.connections.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_probes_end_only_the_requests_on_silent_connections() {
        let pool = pool();
        let [silent, heard] = [0, 1].map(|it| pool.pick(Lane::upload(Client::Token(it), None)).unwrap());
        let is_given_up = |stream| pool.unresponsive(stream).now_or_never().is_some();
        *silent.usage().heard_at.lock() -= IDLE_TIMEOUT;
        assert!(!is_given_up(&silent));
        pool.probe.misses.send_replace(u8::MAX);
        assert!(is_given_up(&silent) && !is_given_up(&heard));
    }

    #[tokio::test]
    async fn a_full_budget_refuses_further_tenants_but_not_the_clusters_own_calls() {
        let (pool, tenant) = (pool(), |number| Lane::upload(Client::Token(number), None));
        let mut open = Vec::from_iter((0..128).map(|number| pool.pick(tenant(number)).unwrap()));
        assert!(matches!(pool.pick(tenant(128)), Err(Unsent::NoConnection)));
        assert!(pool.pick(Lane::Control).is_ok() && pool.pick(tenant(5)).is_ok());
        open.pop();
        assert!(pool.pick(tenant(128)).is_ok());
    }
}
