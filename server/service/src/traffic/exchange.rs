//! One request or session, from its head to the end of its response.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::access::Operation;
use millrace_api::config::StorageClass;
use millrace_api::error::ErrorCode;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_server_base::top::{ByMeasure, Source};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Traffic;
use super::access_log::Line;
use super::labels::{Action, Code, Protocol};

/// Collects what becomes known of a request, and counts it when the last clone is dropped. The default counts nothing.
#[derive(Clone, Default)]
pub struct Exchange(Option<Arc<Record>>);

struct Record {
    traffic: Traffic,
    protocol: Protocol,
    began: Instant,
    state: Mutex<State>,
}

struct State {
    action: Action,
    source: Source,
    /// The first error, if there was one.
    error: Option<Code>,
    /// When the head of the response was ready.
    answered: Option<Instant>,
    /// It counts among the open sessions.
    is_open: bool,
    /// Its duration is up to the stream's writers.
    may_wait: bool,
    lacks_token: bool,
    /// Of a unary append: the class of its stream, and when its batch had been received.
    append: Option<(StorageClass, Instant)>,
    appended_bytes: u64,
    read_bytes: u64,
    /// The parts of those two that a session has reported already. A fork is a unary request with a read session.
    streamed: (u64, u64),
}

impl Exchange {
    pub fn begin(traffic: &Traffic, client: IpAddr, action: Action, protocol: Protocol) -> Self {
        let source = Source {
            client: client.to_canonical(),
            token: None,
            basin: None,
            stream: None,
        };
        Self(Some(Arc::new(Record {
            traffic: traffic.clone(),
            protocol,
            began: Instant::now(),
            state: Mutex::new(State {
                action,
                source,
                error: None,
                answered: None,
                is_open: false,
                may_wait: false,
                lacks_token: false,
                append: None,
                appended_bytes: 0,
                read_bytes: 0,
                streamed: (0, 0),
            }),
        })))
    }

    /// `None` if this counts nothing.
    pub fn protocol(&self) -> Option<Protocol> {
        self.0.as_ref().map(|record| record.protocol)
    }

    fn update(&self, update: impl FnOnce(&mut State)) {
        if let Some(record) = &self.0 {
            update(&mut record.state.lock());
        }
    }

    /// The head of the response is ready. Unless it is an error, a session is open from now on.
    pub fn answered(&self, code: Code) {
        let Some(record) = &self.0 else { return };
        let mut state = record.state.lock();
        state.answered = Some(Instant::now());
        if code != Code::Ok {
            state.error.get_or_insert(code);
        } else if state.action.is_session() && !state.is_open {
            state.is_open = true;
            let counts = &record.traffic.0.counts;
            counts.update(|counts| counts.route(state.action, record.protocol).sessions += 1);
        }
    }

    /// The response ends with an error although its head had none. Only the first counts.
    pub fn failed(&self, code: Code) {
        self.update(|state| state.error = state.error.or(Some(code)));
    }

    /// The operation of the route, for requests whose action the listener did not recognize.
    pub(crate) fn routed(&self, operation: Option<Operation>) {
        self.update(|state| {
            if let (Action::Other, Some(operation)) = (state.action, operation) {
                state.action = Action::Unary(operation);
            }
        });
    }

    pub(crate) fn sent_from(&self, client: IpAddr) {
        self.update(|state| state.source.client = client.to_canonical());
    }

    pub(crate) fn lacks_token(&self) {
        self.update(|state| state.lacks_token = true);
    }

    pub(crate) fn made_with(&self, token: &AccessTokenId) {
        self.update(|state| {
            state.source.token.get_or_insert_with(|| token.clone());
        });
    }

    /// What the request is about. The stream's name is whole.
    pub(crate) fn names(&self, basin: &BasinName, stream: Option<&StreamName>) {
        self.update(|State { source, .. }| {
            source.basin.get_or_insert_with(|| basin.clone());
            if source.stream.is_none() {
                source.stream = stream.cloned();
            }
        });
    }

    pub(crate) fn may_wait(&self) {
        self.update(|state| state.may_wait = true);
    }

    /// A unary append goes to a stream of this class.
    pub(crate) fn appending(&self, class: StorageClass, received: Instant) {
        self.update(|state| state.append = Some((class, received)));
    }

    /// The metered bytes of an acknowledged unary append.
    pub(crate) fn appended(&self, bytes: usize) {
        self.update(|state| state.appended_bytes += bytes as u64);
    }

    /// The metered bytes of a unary read.
    pub(crate) fn read(&self, bytes: usize) {
        self.update(|state| state.read_bytes += bytes as u64);
    }

    /// One batch of an append session has its outcome. One that failed ends the session, which counts the error.
    pub(super) fn batch_settled(&self, class: StorageClass, took: Duration, is_acknowledged: bool) {
        let Some(record) = &self.0 else { return };
        record.traffic.0.counts.update(|counts| {
            counts.appends(class).observe(took);
            let route = counts.route(Action::APPEND, record.protocol);
            route.latency.observe(took);
            route.requests[Code::Ok.index()] += u64::from(is_acknowledged);
        });
    }

    /// What a session has appended or read since the last call.
    pub(super) fn streamed(&self, now: Instant, amounts: ByMeasure<u64>) {
        let Some(record) = &self.0 else { return };
        let (traffic, [appended, read, _]) = (&record.traffic.0, amounts);
        let mut state = record.state.lock();
        state.appended_bytes += appended;
        state.read_bytes += read;
        state.streamed = (state.streamed.0 + appended, state.streamed.1 + read);
        traffic.top.add(now, &state.source, amounts);
        traffic.counts.update(|counts| {
            counts.appended_bytes += appended;
            counts.read_bytes += read;
        });
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let (traffic, protocol, state) = (&self.traffic.0, self.protocol, self.state.get_mut());
        let is_session = state.action.is_session();
        let code = match (state.error, state.answered) {
            (Some(error), _) => error,
            (None, Some(_)) => Code::Ok,
            (None, None) => Code::HANGUP,
        };
        let ended = state.answered.filter(|_| !is_session);
        let ended = ended.unwrap_or_else(Instant::now);
        let took = ended.saturating_duration_since(self.began);
        let (appended, read) = (
            state.appended_bytes - state.streamed.0,
            state.read_bytes - state.streamed.1,
        );
        traffic.counts.update(|counts| {
            let route = counts.route(state.action, protocol);
            route.requests[code.index()] += 1;
            route.sessions -= i64::from(state.is_open);
            if !is_session && !state.may_wait {
                route.latency.observe(took);
            }
            if let Some((class, received)) = state.append {
                let took = ended.saturating_duration_since(received);
                counts.appends(class).observe(took);
            }
            counts.appended_bytes += appended;
            counts.read_bytes += read;
            counts.without_token += u64::from(state.lacks_token && code == Code::Api(ErrorCode::Authn));
        });
        if let Some(log) = &traffic.log {
            log.push(Line {
                source: state.source.clone(),
                action: state.action,
                protocol,
                code,
                took,
                appended_bytes: state.appended_bytes,
                read_bytes: state.read_bytes,
            });
        }
        if !code.counts_for_stream() && appended + read == 0 {
            state.source.basin = None;
        }
        traffic.top.add(ended, &state.source, [appended, read, 1]);
    }
}
