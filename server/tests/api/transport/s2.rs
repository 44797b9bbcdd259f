//! S2's Rust SDK, without retries.

use std::ops::Range;
use std::time::Duration;

use futures::StreamExt;
use millrace_api::access::{self, Names, Rights, Scope};
use millrace_api::config::{self, Cipher, Patch};
use millrace_api::read::ReadStart as Start;
use millrace_api::{json, position, proto};
use s2_sdk::append_session::AppendSessionConfig;
use s2_sdk::error::{
    AppendConditionFailed, AppendError, AppendSessionError, ReadError, ReadSessionError, RequestError,
};
use s2_sdk::types::*;
use s2_sdk::{S2, S2Basin, S2Stream};
use serde_json::{Value, json};

use super::call::{page, parse, provisioned, read_query};
use super::outcome::mapping;
use super::session::{Inputs, Replies, tickets};
use super::{Call, Caller, List, Refusal, Result};
use crate::sdk::fixture::config_with;

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Self {
        let server = error.server_error().unwrap_or_else(|| panic!("{error:?}"));
        let expected = mapping(&server.code, &server.message);
        assert!(
            server.known_code().is_some() && error.has_no_side_effects() == (server.code != "unavailable"),
            "{error:?}"
        );
        assert_eq!(
            (server.status.as_u16(), error.is_retryable()),
            (expected.http, expected.retryable)
        );
        Self::Code(server.code.clone(), server.message.clone())
    }
}

impl From<AppendError> for Refusal {
    fn from(error: AppendError) -> Self {
        let is_condition = matches!(error, AppendError::ConditionFailed(_));
        assert!(!is_condition || (error.has_no_side_effects() && !error.is_retryable()));
        match error {
            AppendError::Request(error) => error.into(),
            AppendError::ConditionFailed(AppendConditionFailed::SeqNumMismatch(next)) => {
                Self::SeqNumMismatch(next)
            }
            AppendError::ConditionFailed(AppendConditionFailed::FencingTokenMismatch(token)) => {
                Self::FencingTokenMismatch(token.to_string())
            }
            other => panic!("{other:?}"),
        }
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Request(error) => error.into(),
            ReadError::ReadUnwritten(tail) => Self::PastTail(from_position(tail)),
            other => panic!("{other:?}"),
        }
    }
}

fn append_failure(error: AppendSessionError) -> Refusal {
    match error {
        AppendSessionError::Append(error) => error.into(),
        other => panic!("{other:?}"),
    }
}

fn read_failure(error: ReadSessionError) -> Refusal {
    match error {
        ReadSessionError::Read(error) => error.into(),
        other => panic!("{other:?}"),
    }
}

fn handles(api: &Caller) -> Result<(&S2, S2Basin, S2Stream)> {
    api.check_sdk_options()?;
    let s2 = api.sdks.0.get_or_init(|| {
        let token = api.token.as_deref().unwrap_or("required-by-the-sdk");
        S2::new(config_with(&api.connections.url, token)).unwrap()
    });
    let basin = s2.basin(api.basin.parse().unwrap());
    let stream = basin.stream(api.stream.parse().unwrap());
    let key = api.options.key.map(EncryptionKey::new);
    Ok((
        s2,
        basin,
        key.into_iter().fold(stream, S2Stream::with_encryption_key),
    ))
}

fn retention(policy: json::RetentionPolicy) -> RetentionPolicy {
    match policy {
        json::RetentionPolicy::Age(secs) => RetentionPolicy::Age(secs),
        json::RetentionPolicy::Infinite {} => RetentionPolicy::Infinite,
    }
}

fn mode(mode: config::TimestampingMode) -> TimestampingMode {
    match mode {
        config::TimestampingMode::ClientPrefer => TimestampingMode::ClientPrefer,
        config::TimestampingMode::ClientRequire => TimestampingMode::ClientRequire,
        config::TimestampingMode::Arrival => TimestampingMode::Arrival,
    }
}

fn cipher(cipher: Cipher) -> EncryptionAlgorithm {
    match cipher {
        Cipher::Aegis256 => EncryptionAlgorithm::Aegis256,
        Cipher::Aes256Gcm => EncryptionAlgorithm::Aes256Gcm,
    }
}

fn stream_config(config: &Value) -> StreamConfig {
    let (config, mut theirs) = (parse::<json::StreamConfig>(config), StreamConfig::new());
    theirs.storage_class = config.storage_class.map(|name| name.as_str().into());
    theirs.retention_policy = config.retention_policy.map(retention);
    theirs.timestamping = config.timestamping.map(|it| {
        let mut theirs = TimestampingConfig::new();
        (theirs.mode, theirs.uncapped) = (it.mode.map(mode), it.uncapped);
        theirs
    });
    let min_age = config
        .delete_on_empty
        .map(|it| Duration::from_secs(it.min_age_secs));
    theirs.delete_on_empty = min_age.map(|it| DeleteOnEmptyConfig::new().with_min_age(it));
    theirs
}

fn basin_config(config: Value) -> BasinConfig {
    let (ours, mut theirs) = (parse::<json::BasinConfig>(&config), BasinConfig::new());
    theirs.default_stream_config = config.get("default_stream_config").map(stream_config);
    theirs.stream_cipher = ours.stream_cipher.map(cipher);
    theirs.create_stream_on_append = ours.create_stream_on_append;
    theirs.with_create_stream_on_read(ours.create_stream_on_read)
}

fn show_stream(it: StreamConfig) -> Value {
    let retention = it.retention_policy.map(|policy| match policy {
        RetentionPolicy::Age(secs) => json!({"age": secs}),
        RetentionPolicy::Infinite => json!({"infinite": {}}),
    });
    let mode = |mode| match mode {
        TimestampingMode::ClientPrefer => "client-prefer",
        TimestampingMode::ClientRequire => "client-require",
        TimestampingMode::Arrival => "arrival",
    };
    json!({
        "storage_class": it.storage_class.as_deref(), "retention_policy": retention,
        "timestamping": it.timestamping.map(|it| json!({"mode": it.mode.map(mode), "uncapped": it.uncapped})),
        "delete_on_empty": it.delete_on_empty.map(|it| json!({"min_age_secs": it.min_age_secs})),
    })
}

fn show_basin(it: BasinConfig) -> Value {
    json!({
        "default_stream_config": it.default_stream_config.map(show_stream),
        "stream_cipher": it.stream_cipher.map(|it| it.to_string()),
        "create_stream_on_append": it.create_stream_on_append, "create_stream_on_read": it.create_stream_on_read,
    })
}

/// `M` is the SDK's type for a patch, which it does not export.
fn patch<T, U, M: Default + From<Option<U>>>(patch: Patch<T>, convert: impl Fn(T) -> U) -> M {
    match patch {
        Patch::Keep => M::default(),
        Patch::Clear => None.into(),
        Patch::Set(value) => Some(convert(value)).into(),
    }
}

fn stream_change(change: json::StreamReconfiguration) -> StreamReconfiguration {
    let mut theirs = StreamReconfiguration::new();
    theirs.storage_class = patch(change.storage_class, |name| name.as_str().into());
    theirs.retention_policy = patch(change.retention_policy, retention);
    theirs.timestamping = patch(change.timestamping, |change| {
        let mut theirs = TimestampingReconfiguration::new();
        (theirs.mode, theirs.uncapped) = (patch(change.mode, mode), patch(change.uncapped, |it| it));
        theirs
    });
    theirs.delete_on_empty = patch(change.delete_on_empty, |change| {
        let mut theirs = DeleteOnEmptyReconfiguration::new();
        theirs.min_age_secs = patch(change.min_age_secs, |it| it);
        theirs
    });
    theirs
}

fn basin_change(change: json::BasinReconfiguration) -> BasinReconfiguration {
    let mut theirs = BasinReconfiguration::new();
    theirs.default_stream_config = patch(change.default_stream_config, stream_change);
    theirs.stream_cipher = patch(change.stream_cipher, cipher);
    theirs.create_stream_on_append = change.create_stream_on_append.map(Into::into).unwrap_or_default();
    theirs.create_stream_on_read = change.create_stream_on_read.map(Into::into).unwrap_or_default();
    theirs
}

/// In the order of [`access::Operation::ALL`].
#[rustfmt::skip]
const OPERATIONS: [Operation; 24] = {
    use Operation::*;
    [
        ListBasins, CreateBasin, DeleteBasin, ReconfigureBasin, GetBasinConfig, IssueAccessToken, RevokeAccessToken,
        ListAccessTokens, ListStreams, CreateStream, DeleteStream, GetStreamConfig, ReconfigureStream, CheckTail,
        Append, Read, Trim, Fence, GetAccountMetrics, GetBasinMetrics, GetStreamMetrics, ListLocations,
        GetDefaultLocation, SetDefaultLocation,
    ]
};

fn scope_input(scope: Scope) -> AccessTokenScopeInput {
    let operations = access::Operation::ALL.iter().zip(OPERATIONS);
    let operations = operations.filter_map(|(ours, theirs)| scope.ops.contains(ours).then_some(theirs));
    let rights = |rights: Rights| {
        let mut theirs = ReadWritePermissions::new();
        (theirs.read, theirs.write) = (rights.read, rights.write);
        Some(theirs)
    };
    let (ours, mut groups) = (scope.op_groups, OperationGroupPermissions::new());
    [groups.account, groups.basin, groups.stream] = [ours.account, ours.basin, ours.stream].map(rights);
    let mut input = AccessTokenScopeInput::from_ops(operations).with_op_group_perms(groups);
    macro_rules! set {
        ($names:expr, $with:ident, $Matcher:ident) => {
            input = match $names {
                None => input,
                Some(Names::Exact(name)) if name.is_empty() => input.$with($Matcher::None),
                Some(Names::Exact(name)) => input.$with($Matcher::Exact(name.parse().unwrap())),
                Some(Names::Prefix(prefix)) => input.$with($Matcher::Prefix(prefix.parse().unwrap())),
            }
        };
    }
    set!(scope.basins, with_basins, BasinMatcher);
    set!(scope.streams, with_streams, StreamMatcher);
    set!(scope.access_tokens, with_access_tokens, AccessTokenMatcher);
    input
}

fn item(name: &str, created: S2DateTime, deleted: Option<S2DateTime>) -> Value {
    json!({"name": name, "created_at": created.to_string(), "deleted_at": deleted.map(|it| it.to_string())})
}

fn basin_item(it: BasinInfo) -> Value {
    let mut item = item(&it.name, it.created_at, it.deleted_at);
    item["location"] = json!(it.location.map(|it| it.to_string()));
    item
}

fn stream_item(it: StreamInfo) -> Value {
    let mut item = item(&it.name, it.created_at, it.deleted_at);
    item["cipher"] = json!(it.cipher.map(|it| it.to_string()));
    item
}

/// The SDK has no issuers, and keeps operations in a set.
fn token_item(it: AccessTokenInfo) -> Value {
    macro_rules! names {
        ($names:expr, $Matcher:ident) => {
            $names.map(|names| match names {
                $Matcher::None => Names::Exact(String::new()),
                $Matcher::Exact(name) => Names::Exact(name.to_string()),
                $Matcher::Prefix(prefix) => Names::Prefix(prefix.to_string()),
            })
        };
    }
    let (scope, operations) = (it.scope, access::Operation::ALL.iter().zip(OPERATIONS));
    let operations = operations.filter_map(|(ours, theirs)| scope.ops.contains(&theirs).then_some(ours));
    let groups = scope.op_group_perms.unwrap_or_default();
    let [account, basin, stream] = [groups.account, groups.basin, groups.stream]
        .map(|rights| rights.map(|it| json!({"read": it.read, "write": it.write})));
    json!({
        "id": it.id.to_string(), "expires_at": it.expires_at.map(|it| it.to_string()),
        "auto_prefix_streams": it.auto_prefix_streams,
        "scope": {
            "basins": names!(scope.basins, BasinMatcher), "streams": names!(scope.streams, StreamMatcher),
            "access_tokens": names!(scope.access_tokens, AccessTokenMatcher), "ops": Vec::from_iter(operations),
            "op_groups": {"account": account, "basin": basin, "stream": stream},
        },
    })
}

fn ensured<T>(output: EnsureOutput<T>, show: fn(T) -> Value) -> Value {
    match output {
        EnsureOutput::Created(item) => provisioned("created", show(item)),
        EnsureOutput::ConfigUpdated(item) => provisioned("updated", show(item)),
        EnsureOutput::ConfigUnchanged(item) => provisioned("noop", show(item)),
    }
}

pub async fn call(api: &Caller, call: Call) -> Result<Value> {
    /// Fetches a page, whose input has the same methods for every kind of item.
    macro_rules! list {
        ($list:expr, $Input:ident, $handle:ident.$method:ident, $show:ident) => {{
            let List(prefix, after, limit) = $list;
            let input = $Input::new().with_prefix(prefix.parse().unwrap());
            let input = input.with_start_after(after.parse().unwrap());
            let reply = $handle.$method(input.with_limit(limit as usize)).await?;
            page(reply.values, $show, reply.has_more)
        }};
    }
    let (s2, basin, stream) = handles(api)?;
    let (basin_name, name): (BasinName, StreamName) =
        (api.basin.parse().unwrap(), api.stream.parse().unwrap());
    let period = |range: Range<u32>| TimeRange::new(range.start, range.end);
    Ok(match call {
        Call::ListBasins(list) => list!(list, ListBasinsInput, s2.list_basins, basin_item),
        Call::CreateBasin(config) => {
            let input = CreateBasinInput::new(basin_name).with_config(basin_config(config));
            provisioned("created", basin_item(s2.create_basin(input).await?))
        }
        Call::EnsureBasin(config) => {
            let input = EnsureBasinInput::new(basin_name).with_config(basin_config(config));
            ensured(s2.ensure_basin(input).await?, basin_item)
        }
        Call::GetBasin => show_basin(s2.get_basin_config(basin_name).await?),
        Call::ReconfigureBasin(change) => {
            let input = ReconfigureBasinInput::new(basin_name, basin_change(parse(&change)));
            show_basin(s2.reconfigure_basin(input).await?)
        }
        Call::DeleteBasin => json!(s2.delete_basin(DeleteBasinInput::new(basin_name)).await?),
        Call::ListStreams(list) => list!(list, ListStreamsInput, basin.list_streams, stream_item),
        Call::CreateStream(config) => {
            let input = CreateStreamInput::new(name).with_config(stream_config(&config));
            provisioned("created", stream_item(basin.create_stream(input).await?))
        }
        Call::EnsureStream(config) => {
            let input = EnsureStreamInput::new(name).with_config(stream_config(&config));
            ensured(basin.ensure_stream(input).await?, stream_item)
        }
        Call::GetStream => show_stream(basin.get_stream_config(name).await?),
        Call::ReconfigureStream(change) => {
            let input = ReconfigureStreamInput::new(name, stream_change(parse(&change)));
            show_stream(basin.reconfigure_stream(input).await?)
        }
        Call::DeleteStream => json!(basin.delete_stream(DeleteStreamInput::new(name)).await?),
        Call::CheckTail => json!({"tail": from_position(stream.check_tail().await?)}),
        Call::ListTokens(list) => list!(list, ListAccessTokensInput, s2.list_access_tokens, token_item),
        Call::IssueToken(token) => {
            let scope = scope_input(parse(&token["scope"]));
            let mut input = IssueAccessTokenInput::new(parse(&token["id"]), scope);
            input.auto_prefix_streams = token["auto_prefix_streams"] == true;
            input.expires_at = token["expires_at"].as_str().map(|it| it.parse().unwrap());
            json!({"access_token": s2.issue_access_token(input).await?})
        }
        Call::RevokeToken(id) => json!(s2.revoke_access_token(id.parse().unwrap()).await?),
        Call::ListLocations => s2.list_locations().await.map(|_| Value::Null)?,
        Call::GetLocation => s2.get_default_location().await.map(|_| Value::Null)?,
        Call::SetLocation(name) => s2
            .set_default_location(name.parse().unwrap())
            .await
            .map(|_| Value::Null)?,
        Call::AccountUsage(range) => {
            let input = GetAccountMetricsInput::new(AccountMetricSet::ActiveBasins(period(range)));
            s2.get_account_metrics(input).await.map(|_| Value::Null)?
        }
        Call::BasinUsage(range) => {
            let input = GetBasinMetricsInput::new(basin_name, BasinMetricSet::Storage(period(range)));
            s2.get_basin_metrics(input).await.map(|_| Value::Null)?
        }
        Call::StreamUsage(range) => {
            let input = GetStreamMetricsInput::new(basin_name, name, StreamMetricSet::Storage(period(range)));
            s2.get_stream_metrics(input).await.map(|_| Value::Null)?
        }
        Call::CreateLink
        | Call::CreateWatch(_)
        | Call::ListWatched
        | Call::CreateQueue(_)
        | Call::Claim
        | Call::Ack
        | Call::Extend
        | Call::Fail
        | Call::Seek
        | Call::ListQueued
        | Call::RevokeTokenTree(_)
        | Call::Http(..) => return Err(Refusal::Unsupported),
    })
}

fn from_position(it: StreamPosition) -> position::StreamPosition {
    position::StreamPosition::new(it.seq_num, it.timestamp)
}

fn from_ack(ack: AppendAck) -> json::AppendAck {
    let [start, end, tail] = [ack.start, ack.end, ack.tail].map(from_position);
    json::AppendAck { start, end, tail }
}

fn to_input(input: proto::AppendInput) -> AppendInput {
    let records = input.records.into_iter().map(|it| {
        let headers = it.headers.into_iter().map(|it| Header::new(it.name, it.value));
        let record = AppendRecord::new(it.body).unwrap().with_headers(headers).unwrap();
        it.timestamp
            .into_iter()
            .fold(record, AppendRecord::with_timestamp)
    });
    let mut ours = AppendInput::new(AppendRecordBatch::try_from_iter(records).unwrap());
    ours.match_seq_num = input.match_seq_num;
    ours.fencing_token = input.fencing_token.map(|token| token.parse().unwrap());
    ours
}

pub async fn append(api: &Caller, input: proto::AppendInput) -> Result<json::AppendAck> {
    let mut input = to_input(input);
    input.stream_config = api.options.stream_config.as_ref().map(stream_config);
    Ok(from_ack(handles(api)?.2.append(input).await?))
}

pub async fn append_session(api: &Caller, mut inputs: Inputs) -> Result<Replies<json::AppendAck>> {
    let config = api.options.stream_config.iter().map(stream_config);
    let config = config.fold(
        AppendSessionConfig::new(),
        AppendSessionConfig::with_stream_config,
    );
    let session = handles(api)?.2.append_session(config);
    Ok(tickets(|tickets| async move {
        while let Some(input) = inputs.next().await {
            let ticket = session.submit(to_input(input)).await;
            tickets.send(async move {
                let ack = ticket.map_err(append_failure)?.await;
                ack.map(from_ack).map_err(append_failure)
            });
        }
        if let Err(error) = session.close().await {
            tickets.send(async move { Err(append_failure(error)) });
        }
    }))
}

fn read_input(api: &Caller, query: &str) -> ReadInput {
    let (start, query) = read_query(query);
    let mut input = ReadInput::new();
    input.start.from = match start.unwrap_or(Start::TailOffset(0)) {
        Start::SeqNum(seq_num) => ReadFrom::SeqNum(seq_num),
        Start::Timestamp(timestamp) => ReadFrom::Timestamp(timestamp),
        Start::TailOffset(offset) => ReadFrom::TailOffset(offset),
    };
    input.start.clamp_to_tail = query.clamp.unwrap_or_default();
    (input.stop.limits.count, input.stop.limits.bytes) = (query.count, query.bytes);
    (input.stop.until, input.stop.wait) = (query.until.map(|until| ..until), query.wait);
    input.stream_config = api.options.stream_config.as_ref().map(stream_config);
    input
}

fn from_batch(batch: ReadBatch) -> proto::ReadBatch {
    let header = |Header { name, value, .. }| proto::Header { name, value };
    let record = |it: SequencedRecord| proto::SequencedRecord {
        seq_num: it.seq_num,
        timestamp: it.timestamp,
        headers: it.headers.into_iter().map(header).collect(),
        body: it.body,
    };
    proto::ReadBatch {
        records: batch.records.into_iter().map(record).collect(),
        tail: batch.tail.map(|tail| from_position(tail).into()),
    }
}

pub async fn read(api: &Caller, query: &str) -> Result<proto::ReadBatch> {
    Ok(from_batch(handles(api)?.2.read(read_input(api, query)).await?))
}

pub async fn read_session(api: &Caller, query: &str) -> Result<Replies<proto::ReadBatch>> {
    let stream = handles(api)?.2;
    let session = stream.read_session(read_input(api, query), ReadSessionConfig::new());
    let batches = session.await.map_err(read_failure)?;
    Ok(batches
        .map(|batch| batch.map(from_batch).map_err(read_failure))
        .boxed_local())
}
