//! One way to call the API through every transport, so that a test states a rule once.
//!
//! Records are protobuf messages. Everything else has the shape of the HTTP API's JSON, without its nulls. Each adapter
//! also checks what every response of its transport must satisfy, such as the status that belongs to an error code.

mod call;
mod client;
pub mod grpc;
mod http;
mod outcome;
mod s2;
mod session;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, OnceLock};

use futures::FutureExt;
use futures::channel::mpsc;
use futures::future::join_all;
use millrace_api::grpc::Writer;
use millrace_api::json::AppendAck;
use millrace_api::position::StreamPosition;
use millrace_api::proto::{AppendInput, ReadBatch};
use millrace_testkit::http_client;
use millrace_testkit::wait::PATIENCE;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use self::Transport::*;
pub use self::call::{Call, List};
pub use self::http::{Durable, durable};
pub use self::outcome::{Refusal, Refused, Result};
pub use self::session::{Appender, Follower};
use crate::http::support::{input, shared_addr, texts, unique};

/// How records travel. Other calls go through the same protocol or SDK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Over HTTP/1.1.
    Json,
    /// Over HTTP/2.
    Protobuf,
    /// Appends as `Json` does.
    Sse,
    S2sHttp1,
    S2sHttp2,
    Grpc,
    GrpcSession,
    S2Sdk,
    S2SdkSession,
    Client,
    ClientSession,
}

#[rustfmt::skip]
pub const ALL: &[Transport] = &[
    Json, Protobuf, Sse, S2sHttp1, S2sHttp2, Grpc, GrpcSession, S2Sdk, S2SdkSession, Client, ClientSession,
];
/// The transports that differ in calls without records.
pub const CONTROL: &[Transport] = &[Json, Grpc, S2Sdk, Client];
pub const UNARY: &[Transport] = &[Json, Protobuf, Grpc, S2Sdk, Client];
pub const APPEND_SESSIONS: &[Transport] = &[S2sHttp1, S2sHttp2, GrpcSession, S2SdkSession, ClientSession];
pub const READ_SESSIONS: &[Transport] = &[Sse, S2sHttp1, S2sHttp2, GrpcSession, S2SdkSession, ClientSession];

/// Leaves out the SDKs, which refuse malformed requests themselves and hide heartbeats.
pub fn without_sdks(transports: &[Transport]) -> Vec<Transport> {
    transports.iter().copied().filter(|it| !it.is_sdk()).collect()
}

impl Transport {
    pub fn is_sdk(self) -> bool {
        matches!(self, S2Sdk | S2SdkSession | Client | ClientSession)
    }

    pub fn is_grpc(self) -> bool {
        matches!(self, Grpc | GrpcSession)
    }
}

/// Calls the function of this name in the caller's adapter.
macro_rules! dispatch {
    ($function:ident($caller:ident, $argument:expr)) => {
        match $caller.transport {
            Json | Protobuf | Sse | S2sHttp1 | S2sHttp2 => http::$function($caller, $argument).boxed_local(),
            Grpc | GrpcSession => grpc::$function($caller, $argument).boxed_local(),
            S2Sdk | S2SdkSession => s2::$function($caller, $argument).boxed_local(),
            Client | ClientSession => client::$function($caller, $argument).boxed_local(),
        }
    };
}

/// Runs `rule` through each transport concurrently, on the shared node. Each gets a new basin with an empty stream.
pub async fn through(transports: &[Transport], rule: impl AsyncFn(Caller)) {
    Caller::at(shared_addr()).through(transports, rule).await;
}

/// Runs `work`, and returns the message that it panics with.
pub async fn panic_message(work: impl Future<Output = ()>) -> Option<String> {
    let panic = AssertUnwindSafe(work.boxed_local()).catch_unwind().await.err()?;
    let message = panic.downcast_ref::<String>().map(String::as_str);
    Some(
        message
            .or(panic.downcast_ref::<&str>().copied())
            .unwrap_or_default()
            .into(),
    )
}

/// A client of one stream. A transport that cannot send one of the options returns [`Refusal::Unsupported`].
#[derive(Clone)]
pub struct Caller {
    pub transport: Transport,
    pub basin: String,
    pub stream: String,
    pub options: Options,
    /// Repeats a [call](Self::call) that a member has refused because its home was slow.
    pub waits_for_home: bool,
    token: Option<String>,
    connections: Arc<Connections>,
    /// The SDKs are built for one token.
    sdks: Arc<(OnceLock<s2_sdk::S2>, OnceLock<millrace_client::Client>)>,
}

#[derive(Clone, Default)]
pub struct Options {
    /// For the requests of a queue's worker.
    pub lease: String,
    pub key: Option<[u8; 32]>,
    pub request_token: Option<String>,
    /// For a stream that the request creates automatically.
    pub stream_config: Option<Value>,
    /// The ID of the import that the request belongs to.
    pub import: Option<String>,
    /// The credential of a read link.
    pub link: Option<String>,
    /// The writer that a gRPC append session resumes.
    pub writer: Option<Writer>,
    pub gate: Option<Gate>,
    pub headers: Vec<(&'static str, String)>,
}

/// Holds back the body of a request.
#[derive(Clone, Default)]
pub struct Gate {
    /// Fires when the request's head has been handed to the connection.
    pub reached: CancellationToken,
    pub opened: CancellationToken,
    /// A gRPC call sends its messages first, and waits before its end.
    pub follows_messages: bool,
}

impl Gate {
    async fn pass(self) {
        self.reached.cancel();
        self.opened.cancelled().await;
    }
}

struct Connections {
    url: String,
    http1: reqwest::Client,
    http2: reqwest::Client,
    grpc: Channel,
    requested: Mutex<BTreeSet<String>>,
}

impl Caller {
    /// Without a token, for a basin that does not exist yet.
    pub fn at(addr: SocketAddr) -> Self {
        let url = format!("http://{addr}");
        let connections = Connections {
            http1: http_client::builder().http1_only().build().unwrap(),
            http2: http_client::builder().http2_prior_knowledge().build().unwrap(),
            grpc: Endpoint::from_shared(url.clone()).unwrap().connect_lazy(),
            requested: Mutex::default(),
            url,
        };
        Self {
            transport: Json,
            basin: unique("basin"),
            stream: "s".into(),
            options: Options::default(),
            waits_for_home: false,
            token: None,
            connections: Arc::new(connections),
            sdks: Arc::default(),
        }
    }

    /// Like [`through`], on this caller's node and with its token.
    pub async fn through(&self, transports: &[Transport], rule: impl AsyncFn(Caller)) {
        let rule = &rule;
        let run = |transport: Transport| async move {
            let run = async {
                let api = self.over(transport).new_basin(json!({})).await;
                api.ok(Call::CreateStream(json!({}))).await;
                rule(api).await;
            };
            Some(format!("through {transport:?}: {}", panic_message(run).await?))
        };
        let failures = join_all(transports.iter().copied().map(run)).await;
        let failures: Vec<_> = failures.into_iter().flatten().collect();
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    pub fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut changed = self.clone();
        change(&mut changed);
        changed
    }

    pub fn over(&self, transport: Transport) -> Self {
        self.with(|it| it.transport = transport)
    }

    pub fn in_basin(&self, basin: &str) -> Self {
        self.with(|it| it.basin = basin.into())
    }

    pub fn on(&self, stream: &str) -> Self {
        self.with(|it| it.stream = stream.into())
    }

    pub fn with_token(&self, token: &str) -> Self {
        self.with(|it| (it.token, it.sdks) = (Some(token.into()), Arc::default()))
    }

    /// For the same stream after a restart, which changes the node's address.
    pub fn moved_to(&self, addr: SocketAddr) -> Self {
        self.with(|it| (it.connections, it.sdks) = (Self::at(addr).connections, Arc::default()))
    }

    /// `METHOD /path` of the HTTP and gRPC requests of this caller and of those derived from it.
    pub fn requested(&self) -> BTreeSet<String> {
        self.connections.requested.lock().unwrap().clone()
    }

    fn note_request(&self, method: &str, path: &str) {
        let mut requested = self.connections.requested.lock().unwrap();
        requested.insert(format!("{method} {path}"));
    }

    /// Fails for the options that the adapters of the SDKs cannot send.
    fn check_sdk_options(&self) -> Result<()> {
        let it = &self.options;
        let texts = [&it.request_token, &it.import, &it.link];
        if texts.iter().any(|it| it.is_some())
            || it.writer.is_some()
            || it.gate.is_some()
            || !it.headers.is_empty()
        {
            return Err(Refusal::Unsupported);
        }
        Ok(())
    }

    /// The code for a malformed name or query. Only HTTP says which part of the request it is in.
    pub fn malformed(&self, http_code: &'static str) -> &'static str {
        if self.transport.is_grpc() {
            "invalid"
        } else {
            http_code
        }
    }

    pub async fn call(&self, call: Call) -> Result<Value> {
        // Only gRPC takes a configuration with a check of the tail.
        let is_grpc = self.transport.is_grpc() || matches!(self.transport, Client | ClientSession);
        if matches!(call, Call::CheckTail) && self.options.stream_config.is_some() && !is_grpc {
            return Err(Refusal::Unsupported);
        }
        let deadline = Instant::now() + PATIENCE;
        loop {
            match dispatch!(call(self, call.clone())).await {
                Err(it) if self.waits_for_home && it.is_from_slow_home() && Instant::now() < deadline => {}
                outcome => return outcome.map(call::without_nulls),
            }
        }
    }

    pub async fn ok(&self, call: Call) -> Value {
        let result = self.call(call.clone()).await;
        result.unwrap_or_else(|refusal| panic!("{call:?}: {refusal:?}"))
    }

    /// Returns the error's message.
    pub async fn refuses(&self, call: Call, code: &str) -> String {
        match self.call(call.clone()).await {
            Err(Refusal::Code(actual, message)) if actual == code => message,
            other => panic!("{call:?}: expected {code}, got {other:?}"),
        }
    }

    /// Creates another basin.
    pub async fn new_basin(&self, config: Value) -> Self {
        let api = self.in_basin(&unique("basin"));
        api.ok(Call::CreateBasin(config)).await;
        api
    }

    /// Creates another stream.
    pub async fn new_stream(&self, config: Value) -> Self {
        let api = self.on(&unique("stream"));
        api.ok(Call::CreateStream(config)).await;
        api
    }

    /// Issues a token, and returns a caller that uses it.
    pub async fn issue(&self, token: Value) -> Self {
        let issued = self.ok(Call::IssueToken(token)).await;
        self.with_token(issued["access_token"].as_str().expect("a secret"))
    }

    pub async fn tail(&self) -> StreamPosition {
        call::parse(&self.ok(Call::CheckTail).await["tail"])
    }

    /// A session transport opens a session for this one input.
    pub async fn append(&self, input: AppendInput) -> Result<AppendAck> {
        if !APPEND_SESSIONS.contains(&self.transport) {
            return dispatch!(append(self, input)).await;
        }
        let mut session = self.append_session().await?;
        session.submit(input);
        let ack = session.next().await.expect("a reply")?;
        session.close().await;
        Ok(ack)
    }

    /// Appends one record per body.
    pub async fn write(&self, bodies: &[&str]) -> AppendAck {
        self.append(input(bodies)).await.unwrap()
    }

    pub async fn append_session(&self) -> Result<Appender> {
        let (sender, inputs) = mpsc::unbounded();
        Ok(Appender::new(
            sender,
            dispatch!(append_session(self, inputs)).await?,
        ))
    }

    /// `query` is that of HTTP. A session transport merges all batches of a session, which it limits to the 1000
    /// records of a unary read unless the query has a count.
    pub async fn read(&self, query: &str) -> Result<ReadBatch> {
        if !READ_SESSIONS.contains(&self.transport) {
            return dispatch!(read(self, query)).await;
        }
        let limit = if query.contains("count=") {
            ""
        } else {
            "count=1000&"
        };
        self.follow(&format!("{limit}{query}")).await?.rest().await
    }

    /// The bodies that a read returns.
    pub async fn bodies(&self, query: &str) -> Vec<String> {
        let batch = self.read(query).await;
        texts(&batch.unwrap_or_else(|it| panic!("{query}: {it:?}")).records)
    }

    pub async fn follow(&self, query: &str) -> Result<Follower> {
        dispatch!(read_session(self, query)).await.map(Follower::new)
    }

    /// Why a read is refused. A session must be refused before it opens.
    pub async fn refused_read(&self, query: &str) -> Refusal {
        let refusal = if READ_SESSIONS.contains(&self.transport) {
            self.follow(query).await.err()
        } else {
            self.read(query).await.err()
        };
        refusal.unwrap_or_else(|| panic!("the read {query:?} was not refused"))
    }

    /// Asserts that appends and reads are refused, sessions before they open, and returns both messages.
    pub async fn refuses_records(&self, code: &str) -> [String; 2] {
        // The SDKs open an append session in the background.
        let append = if APPEND_SESSIONS.contains(&self.transport) && !self.transport.is_sdk() {
            self.append_session().await.map(drop)
        } else {
            self.append(input(&["x"])).await.map(drop)
        };
        [append, Err(self.refused_read("seq_num=0").await)].map(|it| it.refused(code))
    }
}
