//! gRPC, without an SDK.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use millrace_api::access::Scope;
use millrace_api::config::{self, Named, Patch};
use millrace_api::grpc::append_session_request::Message as SessionRequest;
use millrace_api::grpc::append_session_response::Message as SessionReply;
use millrace_api::grpc::error_detail::Reason;
use millrace_api::grpc::*;
use millrace_api::json::{self, AppendAck, TailResponse};
use millrace_api::proto::{AppendInput, ReadBatch};
use millrace_api::read::ReadStart;
use prost::Message;
use serde_json::{Value, json};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use super::call::{item, named, page, parse, provisioned, read_query, show_basin_config, show_stream_config};
use super::http::decode_exactly;
use super::outcome::mapping;
use super::session::{Inputs, Replies};
use super::{Call, Caller, List, Refusal, Result};

/// Passes messages through as bytes.
pub struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> std::result::Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> std::result::Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }
}

fn refusal(status: Status) -> Refusal {
    let detail = decode_status_details(status.details()).unwrap_or_else(|| panic!("no detail: {status:?}"));
    let (refusal, code, retryable) = match detail.reason {
        Some(Reason::SeqNumMismatch(next)) => {
            (Refusal::SeqNumMismatch(next), Code::FailedPrecondition, false)
        }
        Some(Reason::FencingTokenMismatch(token)) => (
            Refusal::FencingTokenMismatch(token),
            Code::FailedPrecondition,
            false,
        ),
        Some(Reason::ReadPastTail(tail)) => (Refusal::PastTail(tail.into()), Code::OutOfRange, false),
        Some(Reason::WriterUnknown(_) | Reason::StreamClosed(_)) | None => {
            let expected = mapping(&detail.code, status.message());
            (
                Refusal::Code(detail.code, status.message().into()),
                expected.grpc,
                expected.retryable,
            )
        }
    };
    let actual = (status.code(), detail.retryable, detail.may_have_happened);
    let is_in_doubt =
        code == Code::Unknown || matches!(&refusal, Refusal::Code(name, _) if name == "unavailable");
    assert_eq!(actual, (code, retryable, is_in_doubt), "{refusal:?}");
    refusal
}

/// On the wire, a unary call is a streaming call with one message in each direction.
async fn open(api: &Caller, method: &str, messages: BoxStream<'static, Bytes>) -> Result<Replies<Bytes>> {
    let options = &api.options;
    if options.import.is_some() || options.link.is_some() {
        return Err(Refusal::Unsupported);
    }
    let gate = stream::iter(options.gate.clone()).then(|gate| gate.pass());
    let gate = gate.flat_map(|()| stream::empty());
    let mut request = Request::new(if options.gate.as_ref().is_some_and(|it| it.follows_messages) {
        messages.chain(gate).boxed()
    } else {
        gate.chain(messages).boxed()
    });
    let metadata = request.metadata_mut();
    if let Some(token) = &api.token {
        metadata.insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    for (name, value) in &options.headers {
        metadata.insert(*name, value.parse().unwrap());
    }
    if let Some(key) = options.key {
        metadata.insert("s2-encryption-key", STANDARD.encode(key).parse().unwrap());
    }
    let mut path = format!("/millrace.v1.{method}");
    if let Some(config) = &options.stream_config {
        let config = MetadataValue::from_bytes(&stream_config(config).encode_to_vec());
        metadata.insert_bin(STREAM_CONFIG_KEY, config);
        path = path.replace(".StreamService", ".AutoCreateService");
    }
    api.note_request("POST", &path);
    let mut grpc = tonic::client::Grpc::new(api.connections.grpc.clone());
    grpc.ready().await.expect("a connection");
    let replies = grpc.streaming(request, path.parse().unwrap(), RawCodec).await;
    Ok(replies
        .map_err(refusal)?
        .into_inner()
        .map_err(refusal)
        .boxed_local())
}

fn one(message: impl Message) -> BoxStream<'static, Bytes> {
    stream::iter([Bytes::from(message.encode_to_vec())]).boxed()
}

async fn unary<R: Message + Default>(api: &Caller, method: &str, request: impl Message) -> Result<R> {
    let replies: Vec<_> = open(api, method, one(request)).await?.try_collect().await?;
    assert_eq!(replies.len(), 1);
    Ok(R::decode(replies[0].clone()).expect("a message"))
}

fn stream_config(config: &Value) -> StreamConfig {
    let Named { config, class_name } = named::<json::StreamConfig, config::StreamConfig>(config);
    StreamConfig {
        storage_class_name: class_name.map(|name| name.to_string()),
        ..config.into()
    }
}

fn stream_change(change: &Value) -> StreamReconfiguration {
    let mut named = named::<json::StreamReconfiguration, config::StreamReconfiguration>(change);
    if named.class_name.is_some() {
        named.config.storage_class = Patch::Keep;
    }
    let mut change = StreamReconfiguration::from(named.config);
    change.set.get_or_insert_default().storage_class_name = named.class_name.map(|name| name.to_string());
    change
}

fn basin_item(it: BasinInfo) -> Value {
    item(
        &it.name,
        it.created_at_ms,
        it.deleted_at_ms,
        json!({"location": it.location}),
    )
}

fn stream_item(it: StreamInfo) -> Value {
    let cipher = it.cipher.map(|_| match it.cipher() {
        Cipher::Aegis256 => "aegis-256",
        Cipher::Aes256Gcm => "aes-256-gcm",
        Cipher::Unspecified => "unspecified",
    });
    item(
        &it.name,
        it.created_at_ms,
        it.deleted_at_ms,
        json!({"cipher": cipher}),
    )
}

fn token_item(it: AccessTokenInfo) -> Value {
    json!({
        "id": it.id, "scope": Scope::try_from(it.scope.unwrap()).unwrap(), "issuers": it.issuers,
        "expires_at": it.expires_at, "auto_prefix_streams": it.auto_prefix_streams,
    })
}

fn done(outcome: Outcome, item: Value) -> Value {
    provisioned(
        &outcome.as_str_name().replace("OUTCOME_", "").to_lowercase(),
        item,
    )
}

#[rustfmt::skip] // It would give every field of every request a line.
pub async fn call(api: &Caller, call: Call) -> Result<Value> {
    let (basin, stream) = (api.basin.clone(), api.stream.clone());
    let (request_token, location) = (api.options.request_token.clone(), None);
    let basin_config = |config| Some(named::<json::BasinConfig, config::BasinConfig>(&config).into());
    let show_basin = |it: Option<BasinConfig>| {
        show_basin_config(Named::<config::BasinConfig>::try_from(it.unwrap()).unwrap())
    };
    let show_stream = |it: Option<StreamConfig>| {
        show_stream_config(Named::<config::StreamConfig>::try_from(it.unwrap()).unwrap())
    };
    let period = |it: std::ops::Range<u32>| {
        Some(UsagePeriod {
            start: Some(it.start),
            end: Some(it.end),
            interval: 0,
        })
    };
    let ignore = |(): ()| Value::Null;
    Ok(match call {
        Call::ListBasins(List(prefix, start_after, limit)) => {
            let request = ListBasinsRequest { prefix, start_after, limit };
            let reply: ListBasinsResponse = unary(api, "AccountService/ListBasins", request).await?;
            page(reply.basins, basin_item, reply.has_more)
        }
        Call::CreateBasin(config) => {
            let request = CreateBasinRequest { basin, config: basin_config(config), location, request_token };
            let reply: CreateBasinResponse = unary(api, "AccountService/CreateBasin", request).await?;
            done(reply.outcome(), basin_item(reply.basin.unwrap()))
        }
        Call::EnsureBasin(config) => {
            let request = EnsureBasinRequest { basin, config: basin_config(config), location };
            let reply: EnsureBasinResponse = unary(api, "AccountService/EnsureBasin", request).await?;
            done(reply.outcome(), basin_item(reply.basin.unwrap()))
        }
        Call::GetBasin => {
            let request = GetBasinConfigRequest { basin };
            let reply: GetBasinConfigResponse = unary(api, "AccountService/GetBasinConfig", request).await?;
            show_basin(reply.config)
        }
        Call::ReconfigureBasin(change) => {
            let change = named::<json::BasinReconfiguration, config::BasinReconfiguration>(&change).config;
            let request = ReconfigureBasinRequest { basin, change: Some(change.into()) };
            let reply: ReconfigureBasinResponse =
                unary(api, "AccountService/ReconfigureBasin", request).await?;
            show_basin(reply.config)
        }
        Call::DeleteBasin => {
            ignore(unary(api, "AccountService/DeleteBasin", DeleteBasinRequest { basin }).await?)
        }
        Call::ListStreams(List(prefix, start_after, limit)) => {
            let request = ListStreamsRequest { basin, prefix, start_after, limit };
            let reply: ListStreamsResponse = unary(api, "BasinService/ListStreams", request).await?;
            page(reply.streams, stream_item, reply.has_more)
        }
        Call::CreateStream(config) => {
            let request = CreateStreamRequest {
                watch: None,
                queue: None,
                basin,
                stream,
                config: Some(stream_config(&config)),
                request_token,
            };
            let reply: CreateStreamResponse = unary(api, "BasinService/CreateStream", request).await?;
            done(reply.outcome(), stream_item(reply.stream.unwrap()))
        }
        Call::EnsureStream(config) => {
            let request = EnsureStreamRequest { basin, stream, config: Some(stream_config(&config)) };
            let reply: EnsureStreamResponse = unary(api, "BasinService/EnsureStream", request).await?;
            done(reply.outcome(), stream_item(reply.stream.unwrap()))
        }
        Call::GetStream => {
            let request = GetStreamConfigRequest { basin, stream };
            let reply: GetStreamConfigResponse = unary(api, "BasinService/GetStreamConfig", request).await?;
            show_stream(reply.config)
        }
        Call::ReconfigureStream(change) => {
            let request = ReconfigureStreamRequest { basin, stream, change: Some(stream_change(&change)), max_attempts: None };
            let reply: ReconfigureStreamResponse =
                unary(api, "BasinService/ReconfigureStream", request).await?;
            show_stream(reply.config)
        }
        Call::DeleteStream => ignore(
            unary(
                api,
                "BasinService/DeleteStream",
                DeleteStreamRequest { basin, stream },
            )
            .await?,
        ),
        Call::CheckTail => {
            let request = CheckTailRequest { basin, stream };
            let reply: CheckTailResponse = unary(api, "StreamService/CheckTail", request).await?;
            json!(TailResponse {
                tail: reply.tail.unwrap().into()
            })
        }
        Call::CreateWatch(prefix) => {
            let watch = Some(Watch { prefix, strip_prefix: String::new() });
            let request = CreateStreamRequest { basin, stream, config: None, request_token, watch, queue: None };
            let reply: CreateStreamResponse = unary(api, "BasinService/CreateStream", request).await?;
            stream_item(reply.stream.unwrap())
        }
        Call::ListWatched => {
            let request = ListWatchedRequest { basin, stream, ..Default::default() };
            let reply: ListWatchedResponse = unary(api, "BasinService/ListWatched", request).await?;
            json!(format!("{reply:?}"))
        }
        Call::CreateQueue(prefix) => {
            let queue = Some(Queue { prefix, max_attempts: None, suffix: String::new() });
            let request = CreateStreamRequest { basin, stream, config: None, request_token, watch: None, queue };
            let reply: CreateStreamResponse = unary(api, "BasinService/CreateStream", request).await?;
            stream_item(reply.stream.unwrap())
        }
        Call::Claim => {
            let request = ClaimRequest { basin, queue: stream, lease_secs: Some(3000), ..Default::default() };
            let reply: ClaimResponse = unary(api, "QueueService/Claim", request).await?;
            json!({"lease": reply.lease})
        }
        Call::Ack => {
            let request = AckRequest { basin, queue: stream, lease: api.options.lease.clone(), next: 1, alarm_at: None };
            json!(unary::<()>(api, "QueueService/Ack", request).await?)
        }
        Call::Extend => {
            let request = ExtendRequest { basin, queue: stream, lease: api.options.lease.clone(), lease_secs: Some(3600) };
            json!(unary::<()>(api, "QueueService/Extend", request).await?)
        }
        Call::Fail => {
            let request = FailRequest { basin, queue: stream, lease: api.options.lease.clone(), error: "no".into(), retry_secs: None };
            json!(unary::<()>(api, "QueueService/Fail", request).await?)
        }
        Call::Seek => {
            let streams = vec![SeekTarget { stream: format!("{stream}-source"), next: Some(1), alarm_at: None }];
            let reply: SeekResponse = unary(api, "QueueService/Seek", SeekRequest { basin, queue: stream, streams, expected: None, force: false }).await?;
            json!(format!("{reply:?}"))
        }
        Call::ListQueued => {
            let request = ListQueuedRequest { basin, queue: stream, ..Default::default() };
            let reply: ListQueuedResponse = unary(api, "QueueService/ListQueued", request).await?;
            json!(format!("{reply:?}"))
        }
        Call::CreateLink => {
            let request = CreateReadLinkRequest { basin, stream, expiry: None };
            let reply: CreateReadLinkResponse = unary(api, "BasinService/CreateReadLink", request).await?;
            json!({"path": reply.path})
        }
        Call::ListTokens(List(prefix, start_after, limit)) => {
            let request = ListAccessTokensRequest { prefix, start_after, limit };
            let reply: ListAccessTokensResponse =
                unary(api, "AccountService/ListAccessTokens", request).await?;
            page(reply.access_tokens, token_item, reply.has_more)
        }
        Call::IssueToken(token) => {
            let token = Some(AccessTokenInfo {
                id: parse(&token["id"]),
                expires_at: parse(&token["expires_at"]),
                auto_prefix_streams: token["auto_prefix_streams"] == true,
                scope: Some(parse::<Scope>(&token["scope"]).into()),
                issuers: Vec::new(),
            });
            let request = IssueAccessTokenRequest { token };
            let reply: IssueAccessTokenResponse =
                unary(api, "AccountService/IssueAccessToken", request).await?;
            json!({"access_token": reply.access_token})
        }
        Call::RevokeToken(ref id) | Call::RevokeTokenTree(ref id) => {
            let cascade = matches!(call, Call::RevokeTokenTree(_));
            let request = RevokeAccessTokenRequest { id: id.clone(), cascade };
            let reply: RevokeAccessTokenResponse =
                unary(api, "AccountService/RevokeAccessToken", request).await?;
            json!({"revoked": reply.revoked})
        }
        Call::ListLocations => ignore(unary(api, "AccountService/ListLocations", ()).await?),
        Call::GetLocation => ignore(unary(api, "AccountService/GetDefaultLocation", ()).await?),
        Call::SetLocation(name) => {
            let request = SetDefaultLocationRequest { location: name.into() };
            ignore(unary(api, "AccountService/SetDefaultLocation", request).await?)
        }
        Call::AccountUsage(range) => {
            let request = GetAccountUsageRequest {
                set: AccountUsageSet::ActiveBasins.into(),
                period: period(range),
            };
            ignore(unary(api, "AccountService/GetAccountUsage", request).await?)
        }
        Call::BasinUsage(range) => {
            let request = GetBasinUsageRequest {
                basin,
                set: BasinUsageSet::Storage.into(),
                period: period(range),
            };
            ignore(unary(api, "AccountService/GetBasinUsage", request).await?)
        }
        Call::StreamUsage(range) => {
            let request = GetStreamUsageRequest { basin, stream, period: period(range) };
            ignore(unary(api, "AccountService/GetStreamUsage", request).await?)
        }
        Call::Http(..) => return Err(Refusal::Unsupported),
    })
}

pub async fn append(api: &Caller, input: AppendInput) -> Result<AppendAck> {
    if api.options.writer.is_some() {
        return Err(Refusal::Unsupported);
    }
    let request = AppendRequest {
        basin: api.basin.clone(),
        stream: api.stream.clone(),
        input: input.encode_to_vec().into(),
    };
    let reply: AppendResponse = unary(api, "StreamService/Append", request).await?;
    Ok(reply.ack.unwrap().into())
}

fn session_open(api: &Caller) -> BoxStream<'static, Bytes> {
    let message = Some(SessionRequest::Open(OpenAppendSession {
        basin: api.basin.clone(),
        stream: api.stream.clone(),
        writer: api.options.writer.clone(),
    }));
    one(AppendSessionRequest { message })
}

fn session_reply(bytes: Bytes) -> SessionReply {
    AppendSessionResponse::decode(bytes).unwrap().message.unwrap()
}

/// Opens a session without inputs, and returns its writer.
pub async fn new_writer(api: &Caller) -> Writer {
    let mut replies = open(api, "StreamService/AppendSession", session_open(api))
        .await
        .unwrap();
    match session_reply(replies.next().await.unwrap().unwrap()) {
        SessionReply::Opened(opened) => opened.writer.unwrap(),
        other => panic!("not opened: {other:?}"),
    }
}

pub async fn append_session(api: &Caller, inputs: Inputs) -> Result<Replies<AppendAck>> {
    let inputs = inputs.zip(stream::iter(1..)).flat_map(|(input, number)| {
        let message = Some(SessionRequest::Input(AppendSessionInput {
            number,
            acked_through: 0,
            input: input.encode_to_vec().into(),
        }));
        one(AppendSessionRequest { message })
    });
    let messages = session_open(api).chain(inputs).boxed();
    let mut replies = open(api, "StreamService/AppendSession", messages).await?;
    let first = session_reply(replies.next().await.unwrap()?);
    assert!(matches!(first, SessionReply::Opened(_)), "{first:?}");
    let acks = replies
        .zip(stream::iter(1..))
        .map(|(reply, number)| match session_reply(reply?) {
            SessionReply::Ack(ack) if ack.number == number => Ok(ack.ack.unwrap().into()),
            other => panic!("not the acknowledgement of input {number}: {other:?}"),
        });
    Ok(acks.boxed_local())
}

fn read_request(api: &Caller, query: &str) -> ReadRequest {
    let (start, query) = read_query(query);
    ReadRequest {
        basin: api.basin.clone(),
        stream: api.stream.clone(),
        start: start.map(|start| match start {
            ReadStart::SeqNum(seq_num) => read_request::Start::SeqNum(seq_num),
            ReadStart::Timestamp(timestamp) => read_request::Start::Timestamp(timestamp),
            ReadStart::TailOffset(offset) => read_request::Start::TailOffset(offset),
        }),
        clamp: query.clamp.unwrap_or_default(),
        count: query.count.map(|count| count as u64),
        bytes: query.bytes.map(|bytes| bytes as u64),
        until: query.until,
        wait_ms: query.wait.map(|secs| u64::from(secs) * 1000),
    }
}

pub async fn read(api: &Caller, query: &str) -> Result<ReadBatch> {
    let reply: ReadResponse = unary(api, "StreamService/Read", read_request(api, query)).await?;
    Ok(decode_exactly(reply.into_batch_bytes()))
}

pub async fn read_session(api: &Caller, query: &str) -> Result<Replies<ReadBatch>> {
    let replies = open(api, "StreamService/ReadSession", one(read_request(api, query))).await?;
    let batch = |bytes| decode_exactly(ReadResponse::decode(bytes).unwrap().into_batch_bytes());
    Ok(replies.map_ok(batch).boxed_local())
}
