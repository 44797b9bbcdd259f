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
    /// Memory for the requests that are forwarded to this cluster.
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
        if std::mem::take(&mut self.is_uploading) {
            self.usage().uploads.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if self.is_uploading {
            self.usage().may_be_blocked.store(true, Relaxed);
            self.finish();
        }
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
        let path = head.uri().path_and_query().map_or("/", |it| it.as_str());
        let uri = Uri::try_from(format!("{}{path}", self.dialer.url));
        *head.uri_mut() = uri.map_err(|error| Unsent::Unreachable(error.to_string()))?;
        *head.version_mut() = Version::HTTP_2;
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
                        stream
                            .usage()
                            .uploads
                            .fetch_add(stream.is_uploading.into(), Relaxed);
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

    fn pick(&self, lane: Lane) -> Result<Stream, Unsent> {
        let (lanes, is_silent) = (&mut *self.lanes.lock(), self.dialer.is_silent.load(Relaxed));
        let load = |it: &Pooled| it.connection.load(!is_silent);
        let idle = match choose(lanes, lane, false, load) {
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
                let Ok(place) = self.connections.of(client).lease_now(1) else {
                    let (other, at) = choose(lanes, lane, true, load).ok_or(Unsent::NoConnection)?;
                    return Ok(lanes.get_mut(&other).expect("it was chosen")[at].stream());
                };
                Some(Arc::new(place))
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
