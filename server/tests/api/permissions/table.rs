//! What each request needs and what it costs. A new operation, RPC or route fails the test until it has a row here.

use millrace_api::access::{Operation, Operation as Op};
use millrace_api::proto::AppendRecord;
use millrace_server_base::env::Env;
use reqwest::Method;
use serde_json::{Value, json};

use crate::rules::{fence, timed, trim};
use crate::transport::{Call, Caller, Durable, List};

/// How a scope's names of one kind must relate to the request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// They do not matter.
    Any,
    /// They must contain the name in the request.
    Named,
    All,
    /// Totals are for tokens with all names or with none.
    AllOrNone,
}

/// What is there before the request. A token that the request names has the basin's name as its ID.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    Stream,
    NoStream,
    NoBasin,
    /// A token, and no stream.
    Token,
    /// No stream, in a basin that creates streams on appends and reads.
    AutoCreate,
    /// A stream that is being imported from [`IMPORT_START`]. The request names the import.
    Import,
    /// A stream with a writer, which the request resumes.
    Writer,
    /// No stream, but a source with one record, whose name is the stream's with `-source`.
    Source,
    /// The stream is a watch that has announced its epoch.
    Watch,
    /// The stream is a queue in which the source is ready.
    Queue,
    /// The same, but the source is leased.
    Leased,
}

/// What an allowed request does. The tests also check that it does nothing that its row leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// So many metered bytes.
    Appends(u64),
    /// It appends even if storage is full.
    ExceedsStorage,
    /// So many metered bytes. A [`Setup::Stream`] then has one record.
    Reads(u64),
    /// Counts against `read-bytes`, but is billed as a list.
    ListsWatched,
    /// Counts as a session in every transport.
    Session,
    /// Waits for its rate in every transport, instead of being refused.
    Waits,
    NewStream,
    NewBasin,
    NewToken,
    /// Makes the channel flush early.
    Flushes,
    /// Deletes the stream or records of it, now or later.
    Deletes,
}

pub const FORK: &[(&str, &str)] = &[("stream-forked-from", "/v1/stream/{stream}-source")];
pub const IMPORT_START: u64 = 3;

#[derive(Clone)]
pub enum Request {
    Call(Call),
    /// A call that is made from the caller's names.
    Named(fn(&Caller) -> Call),
    Append(Vec<AppendRecord>),
    Read,
    Durable(Durable),
}

#[derive(Clone)]
pub struct Row {
    pub name: &'static str,
    pub setup: Setup,
    pub request: Request,
    /// Checked before the body is read. gRPC has no names by then, and checks only the first.
    pub needs: &'static [Operation],
    /// Checked once the body is known.
    pub also_needs: &'static [Operation],
    /// For basins, streams and tokens.
    pub reach: [Reach; 3],
    /// Whether the request carries a configuration for a stream that it creates automatically.
    pub has_stream_config: bool,
    /// Whether the request changes anything when it is allowed.
    pub changes: bool,
    pub effects: &'static [Effect],
}

impl Row {
    pub fn has(&self, effect: Effect) -> bool {
        self.effects.contains(&effect)
    }

    pub fn appended(&self) -> Option<u64> {
        self.effects.iter().find_map(|it| match it {
            Effect::Appends(bytes) => Some(*bytes),
            _ => None,
        })
    }

    pub fn read(&self) -> Option<u64> {
        self.effects.iter().find_map(|it| match it {
            Effect::Reads(bytes) => Some(*bytes),
            _ => None,
        })
    }

    fn also(self, also_needs: &'static [Operation]) -> Self {
        Self { also_needs, ..self }
    }

    fn with_stream_config(mut self) -> Self {
        self.has_stream_config = true;
        self
    }

    pub fn operations(&self) -> Vec<Operation> {
        [self.needs, self.also_needs].concat()
    }
}

fn issue_reader(api: &Caller) -> Call {
    let scope = json!({"basins": {"exact": api.basin}, "streams": {"exact": api.stream}, "ops": ["read"]});
    Call::IssueToken(json!({"id": api.basin, "scope": scope}))
}

/// The routes that need no token.
pub const PUBLIC: [&str; 4] = ["/health", "/ping", "/readyz", "/livez"];

#[rustfmt::skip]
pub fn rows() -> Vec<Row> {
    use self::Effect::*;
    use self::Reach::*;
    use self::Setup::*;

    let (account, basin, stream) = ([Any, Any, Any], [Named, Any, Any], [Named, Named, Any]);
    let reads = |name, setup, request, needs, reach, effects| Row {
        name, setup, request, needs, reach, effects, also_needs: &[], has_stream_config: false, changes: false,
    };
    let changes = |name, setup, request, needs, reach, effects| Row {
        changes: true, ..reads(name, setup, request, needs, reach, effects)
    };

    let call = Request::Call;
    let http = |method, path, body| call(Call::Http(method, path, body));
    let get = |path| http(Method::GET, path, Value::Null);
    let append = |records: &[AppendRecord]| Request::Append(records.into());
    let data = || timed(9, "x");
    let list = List::default;
    let basin_config = || json!({"create_stream_on_append": true});
    let stream_config = || json!({"retention_policy": {"age": 60}});
    let now = u32::try_from(Env::system().now().as_secs()).unwrap();
    let period = || now - 3600..now;
    let start = || json!({"seq_num": IMPORT_START, "timestamp": 5});
    let end = |token| http(Method::POST, "/v1/streams/{stream}/import/end", json!({"tail": start(), "fencing_token": token}));
    let end_with = |key: &str, value: Value| {
        http(Method::POST, "/v1/streams/{stream}/import/end", json!({"tail": start(), "fencing_token": "", key: value}))
    };
    let expiring = |expiry| json!({"content_type": "text/plain", "expiry": expiry, "tags": {"inherited": [], "own": 1}});
    let put = |headers, body| Request::Durable(Durable(Method::PUT, "", headers, body));
    let post = |headers, body| Request::Durable(Durable(Method::POST, "", headers, body));
    let durable = |method, query| Request::Durable(Durable(method, query, &[], ""));
    let close = &[("stream-closed", "true")];
    let producer = &[("producer-id", "p"), ("producer-epoch", "0"), ("producer-seq", "0")];
    let revoke = Request::Named(|api| Call::RevokeToken(api.basin.clone()));
    let cascade = Request::Named(|api| Call::RevokeTokenTree(api.basin.clone()));
    let ensure_basin = &[Op::CreateBasin, Op::ReconfigureBasin];
    let ensure_stream = &[Op::CreateStream, Op::ReconfigureStream];

    vec![
        reads("list basins", Stream, call(Call::ListBasins(list())), &[Op::ListBasins], account, &[]),
        changes("create a basin", NoBasin, call(Call::CreateBasin(json!({}))), &[Op::CreateBasin], basin, &[NewBasin]),
        // Without a retention, the Rust client first tries to create it.
        changes("ensure a missing basin", NoBasin, call(Call::EnsureBasin(json!({"default_stream_config": {"retention_policy": {"age": 999}}}))), ensure_basin, basin, &[NewBasin]),
        changes("ensure an existing basin", Stream, call(Call::EnsureBasin(basin_config())), ensure_basin, basin, &[]),
        reads("get a basin", Stream, call(Call::GetBasin), &[Op::GetBasinConfig], basin, &[]),
        changes("reconfigure a basin", Stream, call(Call::ReconfigureBasin(basin_config())), &[Op::ReconfigureBasin], basin, &[]),
        changes("delete a basin", Stream, call(Call::DeleteBasin), &[Op::DeleteBasin], basin, &[Deletes]),

        reads("list streams", Stream, call(Call::ListStreams(list())), &[Op::ListStreams], basin, &[]),
        reads("list with summaries", Stream, get("/v1/streams?summary=true"), &[Op::ListStreams], basin, &[]),
        changes("create a stream", NoStream, call(Call::CreateStream(json!({}))), &[Op::CreateStream], stream, &[NewStream]),
        changes("ensure a missing stream", NoStream, call(Call::EnsureStream(json!({}))), ensure_stream, stream, &[NewStream]),
        changes("ensure an existing stream", Stream, call(Call::EnsureStream(stream_config())), ensure_stream, stream, &[Deletes]),
        reads("get a stream", Stream, call(Call::GetStream), &[Op::GetStreamConfig], stream, &[]),
        changes("reconfigure a stream", Stream, call(Call::ReconfigureStream(stream_config())), &[Op::ReconfigureStream], stream,
            &[Deletes]),
        changes("delete a stream", Stream, call(Call::DeleteStream), &[Op::DeleteStream], stream, &[Deletes]),
        changes("create a watch", Source, Request::Named(|api| Call::CreateWatch(api.stream.clone())), &[Op::CreateStream], stream,
            &[NewStream]).also(&[Op::ListStreams, Op::CheckTail]),
        reads("list watched streams", Watch, call(Call::ListWatched), &[Op::Read], stream, &[ListsWatched]),
        changes("create a queue", Source, Request::Named(|api| Call::CreateQueue(api.stream.clone())), &[Op::CreateStream], stream,
            &[NewStream]).also(&[Op::ListStreams, Op::CheckTail]),
        reads("list queued streams", Queue, call(Call::ListQueued), &[Op::Read], stream, &[ListsWatched]),
        changes("claim", Queue, call(Call::Claim), &[Op::Read], stream, &[Reads(9), Session]).also(&[Op::Append]),
        changes("acknowledge", Leased, call(Call::Ack), &[Op::Read], stream, &[]).also(&[Op::Append]),
        changes("extend a lease", Leased, call(Call::Extend), &[Op::Read], stream, &[]).also(&[Op::Append]),
        changes("fail a lease", Leased, call(Call::Fail), &[Op::Read], stream, &[]).also(&[Op::Append]),
        changes("seek", Queue, call(Call::Seek), &[Op::Read], stream, &[]).also(&[Op::ReconfigureStream]),

        changes("append", Stream, append(&[data()]), &[Op::Append], stream, &[Appends(9)]),
        changes("fence", Stream, append(&[fence("mine")]), &[Op::Append], stream, &[Appends(19)]).also(&[Op::Fence]),
        changes("trim", Stream, append(&[trim(1)]), &[Op::Append], stream, &[Appends(22), ExceedsStorage, Deletes]).also(&[Op::Trim]),
        changes("append with both commands", Stream, append(&[data(), trim(1), fence("mine")]), &[Op::Append], stream,
            &[Appends(50), Deletes])
            .also(&[Op::Fence, Op::Trim]),
        changes("append and create", AutoCreate, append(&[data()]), &[Op::Append], stream, &[Appends(9), NewStream]),
        changes("append and create with a config", AutoCreate, append(&[data()]), &[Op::Append], stream,
            &[Appends(9), NewStream]).with_stream_config(),
        changes("resume a writer", Writer, append(&[data()]), &[Op::Append], stream, &[Appends(9)]),
        changes("resume a writer with commands", Writer, append(&[trim(1), fence("mine")]), &[Op::Append], stream,
            &[Appends(41), ExceedsStorage, Deletes])
            .also(&[Op::Fence, Op::Trim]),

        reads("read", Stream, Request::Read, &[Op::Read], stream, &[Reads(9)]),
        changes("read and create", AutoCreate, Request::Read, &[Op::Read], stream, &[Reads(0), NewStream]),
        changes("read and create with a config", AutoCreate, Request::Read, &[Op::Read], stream,
            &[Reads(0), NewStream]).with_stream_config(),
        reads("check the tail", Stream, call(Call::CheckTail), &[Op::CheckTail], stream, &[]),
        changes("check the tail and create", AutoCreate, call(Call::CheckTail), &[Op::CheckTail], stream, &[NewStream]),
        changes("check the tail and create with a config", AutoCreate, call(Call::CheckTail), &[Op::CheckTail], stream, &[NewStream])
            .with_stream_config(),
        reads("create a read link", Stream, call(Call::CreateLink), &[Op::Read], stream, &[]),

        reads("ask for the token's permissions", Stream, get("/v1/permissions"), &[], account, &[]),
        reads("ask whether imports work", Stream, get("/v1/import"), &[], account, &[]),
        reads("export a stream", Stream, get("/v1/streams/{stream}/export"), &[Op::Read], stream, &[]),
        reads("export with Stream-Seq", Stream, get("/v1/streams/{stream}/export?stream_seq=true"), &[Op::Read], stream, &[Flushes]),
        reads("list imports", Stream, get("/v1/imports"), &[Op::ListStreams], basin, &[]),
        reads("get a basin's import", Stream, get("/v1/basins/{basin}/import"), &[Op::GetBasinConfig], basin, &[]),
        changes("begin a basin's import", Stream,
            http(Method::PUT, "/v1/basins/{basin}/import", json!({"importing": true, "revision": 0})),
            &[Op::ReconfigureBasin], basin, &[]),
        reads("get an import", Import, get("/v1/streams/{stream}/import"), &[Op::ListStreams], stream, &[]),
        changes("begin an import", NoStream,
            http(Method::PUT, "/v1/streams/{stream}/import", json!({"origin": "source", "start": start()})),
            &[Op::CreateStream], stream, &[NewStream]),
        changes("append to an import", Import, append(&[data()]), &[Op::Append], stream, &[Appends(9)]).also(&[Op::CreateStream]),
        changes("append to an import with a config", Import, append(&[data()]), &[Op::Append], stream, &[Appends(9)])
            .also(&[Op::CreateStream]).with_stream_config(),
        reads("read an import", Import, Request::Read, &[Op::Read], stream, &[Reads(0)]).also(&[Op::CreateStream]),
        reads("check the tail of an import", Import, call(Call::CheckTail), &[Op::CheckTail], stream, &[]).also(&[Op::CreateStream]),
        changes("skip in an import", Import,
            http(Method::POST, "/v1/streams/{stream}/import/skip", json!({"to": {"seq_num": 9, "timestamp": 5}})),
            &[Op::CreateStream], stream, &[Deletes]).also(&[Op::Trim]),
        changes("note an import as verified", Import,
            http(Method::POST, "/v1/streams/{stream}/import/verified", json!({"verified": IMPORT_START})),
            &[Op::CreateStream], stream, &[]),
        changes("end an import", Import, end(""), &[Op::CreateStream], stream, &[]),
        changes("end an import with a fence", Import, end("held"), &[Op::CreateStream], stream, &[]).also(&[Op::Fence]),
        changes("end an import with an expiry", Import, end_with("durable", expiring(json!({"at_ms": 1}))),
            &[Op::CreateStream], stream, &[Deletes]).also(&[Op::DeleteStream]),
        changes("end an import with a retention", Import, end_with("config", stream_config()),
            &[Op::CreateStream], stream, &[Deletes]).also(&[Op::ReconfigureStream]),
        changes("end an import with delete-on-empty", Import, end_with("config", json!({"delete_on_empty": {"min_age_secs": 60}})),
            &[Op::CreateStream], stream, &[Deletes]).also(&[Op::ReconfigureStream]),
        changes("abandon an import", Import, http(Method::DELETE, "/v1/streams/{stream}/import", Value::Null),
            &[Op::DeleteStream, Op::CreateStream], stream, &[Deletes]),

        changes("PUT", NoStream, put(&[], ""), &[Op::CreateStream], stream, &[NewStream]),
        changes("PUT with a body", NoStream, put(&[], "x"), &[Op::CreateStream], stream, &[NewStream, Appends(9)]).also(&[Op::Append]),
        reads("PUT on an existing stream", Stream, put(&[], "x"), &[Op::CreateStream], stream, &[]).also(&[Op::Append]),
        changes("PUT closed", NoStream, put(close, ""), &[Op::CreateStream], stream, &[NewStream, Appends(15), ExceedsStorage])
            .also(&[Op::Append, Op::Fence]),
        changes("fork", Source, put(FORK, ""), &[Op::CreateStream], stream, &[NewStream, Session, Reads(9), Appends(9), Flushes])
            .also(&[Op::Read]),
        changes("POST", Stream, post(&[], "x"), &[Op::Append], stream, &[Appends(9)]),
        changes("POST as a producer", Stream, post(producer, "x"), &[Op::Append], stream, &[Appends(9), Waits]),
        changes("close", Stream, post(close, ""), &[Op::Append], stream, &[Appends(15), ExceedsStorage]).also(&[Op::Fence]),
        reads("GET", Stream, durable(Method::GET, ""), &[Op::Read], stream, &[Reads(9), Session, Waits]),
        reads("long poll", Stream, durable(Method::GET, "offset=-1&live=long-poll"), &[Op::Read], stream, &[Reads(9), Session, Waits]),
        reads("GET events", Stream, durable(Method::GET, "offset=-1&live=sse"), &[Op::Read], stream, &[Reads(9), Session, Waits]),
        reads("HEAD", Stream, durable(Method::HEAD, ""), &[Op::CheckTail], stream, &[]),
        changes("DELETE", Stream, durable(Method::DELETE, ""), &[Op::DeleteStream], stream, &[Deletes]),

        reads("list tokens", Stream, call(Call::ListTokens(list())), &[Op::ListAccessTokens], account, &[]),
        changes("issue a token that reads the stream", NoStream, Request::Named(issue_reader), &[Op::IssueAccessToken], [Named; 3],
            &[NewToken])
            .also(&[Op::Read]),
        changes("revoke a token", Token, revoke, &[Op::RevokeAccessToken], [Any, Any, Named], &[]),
        changes("revoke with cascade", Token, cascade, &[Op::RevokeAccessToken], [Any, Any, Named], &[]),

        reads("list locations", Stream, call(Call::ListLocations), &[Op::ListLocations], account, &[]),
        reads("get the default location", Stream, call(Call::GetLocation), &[Op::GetDefaultLocation], account, &[]),
        reads("set the only location", Stream, call(Call::SetLocation("local")), &[Op::SetDefaultLocation], account, &[]),
        reads("account usage", Stream, call(Call::AccountUsage(period())), &[Op::AccountMetrics], account, &[]),
        reads("basin usage", Stream, call(Call::BasinUsage(period())), &[Op::BasinMetrics], [Named, AllOrNone, Any], &[]),
        reads("stream usage", Stream, call(Call::StreamUsage(period())), &[Op::StreamMetrics], stream, &[]),
        reads("node metrics", Stream, get("/metrics"), &[Op::AccountMetrics], [AllOrNone, Any, Any], &[]),
        reads("the clusters of the account", Stream, get("/v1/account"), &[Op::AccountMetrics], [All; 3], &[]),
        reads("the cell overview", Stream, get("/v1/cell"), &[Op::AccountMetrics], [All; 3], &[]),
    ]
}
