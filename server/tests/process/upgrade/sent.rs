//! What nodes say to each other, held against the messages that earlier releases know.
//!
//! A [`Tap`] stands between a node and another that it has connected to, passes all requests and answers on, and looks into
//! each message of gRPC that comes by.

use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use millrace_server_base::env::BoxedIo;
use millrace_testkit::known::{Known, Seen};
use millrace_testkit::releases;
use parking_lot::Mutex;
use prost_reflect::DynamicMessage;
use tokio::io::DuplexStream;

/// What a call of the metadata group carries, by its number, and what its answer does: messages of `millrace.raft.v1`. See
/// `Call` in raft/src/network/mod.rs.
const CALLS: [(u32, &str, &str); 8] = [
    (1, "AppendRequest", "AppendResponse"),
    (2, "VoteRequest", "VoteResponse"),
    (3, "VoteRequest", "VoteResponse"),
    (4, "TransferRequest", "TransferResponse"),
    (5, "ProposeRequest", "ProposeResponse"),
    (6, "ReadIndexRequest", "ReadIndexResponse"),
    (7, "ChangeRequest", "ChangeResponse"),
    // Asked with nothing.
    (8, "Introduction", "Introduction"),
];
const CALL: &str = "/millrace.node.v1.Group/Call";
const SNAPSHOT: &str = "/millrace.node.v1.Group/InstallSnapshot";

/// Clones note down together what they have heard.
#[derive(Clone, Default)]
pub struct Tap(Arc<Vec<Ear>>);

/// That of one release.
struct Ear {
    release: String,
    known: Known,
    seen: Mutex<Seen>,
}

impl Tap {
    /// For a cluster that this release has left, at its version.
    pub fn of(release: &releases::Release) -> Self {
        Self(Arc::new(vec![Ear {
            known: Known::read(&[release.path("proto")]),
            release: release.name.clone(),
            seen: Mutex::default(),
        }]))
    }

    /// Whether something was heard that has this field; for each release.
    pub fn has_heard(&self, field: &str) -> bool {
        self.0.iter().all(|ear| ear.seen.lock().known.contains(field))
    }

    /// Every release knows all that was said.
    pub fn assert_known(&self) {
        for Ear { release, seen, .. } in &*self.0 {
            let unknown = &seen.lock().unknown;
            assert!(unknown.is_empty(), "{release} does not know {unknown:#?}");
        }
    }

    /// A connection to the same server.
    pub fn between(&self, server: BoxedIo) -> BoxedIo {
        if self.0.is_empty() {
            return server;
        }
        let (near, far) = tokio::io::duplex(1 << 20);
        // What became of it, both sides hear for themselves.
        let passed_on = self.clone().pass_on(far, server);
        tokio::spawn(async move { drop(passed_on.await) });
        Box::new(near)
    }

    /// Until either side hangs up.
    async fn pass_on(self, client: DuplexStream, server: BoxedIo) -> Result<(), hyper::Error> {
        let connected = client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(server));
        let (sender, connection) = connected.await?;
        let answer = service_fn(move |request: Request<Incoming>| {
            let talk = Talk {
                tap: self.clone(),
                method: request.uri().path().to_owned(),
                call: Arc::default(),
            };
            let mut sender = sender.clone();
            async move {
                let request = request.map(|body| talk.clone().hear(body, false));
                let response = sender.send_request(request).await?;
                Ok::<_, hyper::Error>(response.map(|body| talk.hear(body, true)))
            }
        });
        let served = server::conn::http2::Builder::new(TokioExecutor::new());
        let served = served.serve_connection(TokioIo::new(client), answer);
        tokio::select! {
            ended = connection => ended,
            ended = served => ended,
        }
    }
}

/// One request and its answer.
#[derive(Clone)]
struct Talk {
    tap: Tap,
    method: String,
    /// Of the metadata group.
    call: Arc<OnceLock<u32>>,
}

impl Talk {
    fn hear(self, body: Incoming, answer: bool) -> UnsyncBoxBody<Bytes, hyper::Error> {
        let mut rest = BytesMut::new();
        let heard = body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                rest.extend_from_slice(data);
            }
            while let Some(message) = next(&mut rest) {
                self.look(&message, answer);
            }
            frame
        });
        heard.boxed_unsync()
    }

    fn look(&self, message: &[u8], answer: bool) {
        for Ear { known, seen, .. } in &*self.tap.0 {
            let seen = &mut *seen.lock();
            let Some(method) = known.method(&self.method) else {
                seen.note_unknown(self.method.clone());
                continue;
            };
            let descriptor = if answer { method.output() } else { method.input() };
            known.look(descriptor.clone(), message, seen);
            let carried = DynamicMessage::decode(descriptor, message).ok();
            if let Some(carried) = carried.filter(|_| [CALL, SNAPSHOT].contains(&&*self.method)) {
                self.look_into(&carried, answer, known, seen);
            }
        }
    }

    /// A message that another carries.
    fn look_into(&self, carrier: &DynamicMessage, answer: bool, known: &Known, seen: &mut Seen) {
        let field = |name: &str| carrier.get_field_by_name(name).map(|value| value.into_owned());
        if let Some(call) = field("call").and_then(|call| call.as_u32()) {
            self.call.get_or_init(|| call);
        }
        let called = CALLS.iter().find(|(call, ..)| Some(call) == self.call.get());
        let name = match called {
            Some((_, request, response)) => {
                if answer {
                    response
                } else {
                    request
                }
            }
            None if self.method == SNAPSHOT => "SnapshotResponse",
            None => return seen.note_unknown(format!("{} {:?}", self.method, self.call)),
        };
        if let Some(body) = field("body").as_ref().and_then(|body| body.as_bytes()) {
            known.look(known.message(&format!("millrace.raft.v1.{name}")), body, seen);
        }
    }
}

/// A message of gRPC: a byte that is 0 if it is not compressed, its length, and the message.
fn next(rest: &mut BytesMut) -> Option<Bytes> {
    let len = u32::from_be_bytes(rest.get(1..5)?.try_into().ok()?) as usize;
    if rest.len() < 5 + len {
        return None;
    }
    assert_eq!(rest.get_u8(), 0, "nodes do not compress");
    rest.advance(4);
    Some(rest.split_to(len).freeze())
}
