//! `millrace-client`, without retries.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use futures::{StreamExt, TryStreamExt, stream};
use millrace_api::config::Named;
use millrace_api::json::{self, Rfc3339};
use millrace_api::proto::{self, AppendInput};
use millrace_client::tokens::{NewToken, TokenInfo};
use millrace_client::usage::{BasinUsage, Period};
use millrace_client::*;
use millrace_testkit::wait::PATIENCE;
use serde_json::{Value, json};

use super::call::{item, named, page, parse, provisioned, read_query, show_basin_config, show_stream_config};
use super::outcome::mapping;
use super::session::{Inputs, Replies, tickets};
use super::{Call, Caller, List, Refusal, Result};

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let is_unavailable = matches!(&error, Error::Server(it) if it.code == "unavailable");
        assert_eq!(error.may_have_happened(), is_unavailable, "{error:?}");
        match error {
            Error::SeqNumMismatch { next } => Self::SeqNumMismatch(next),
            Error::FencingTokenMismatch { in_force } => Self::FencingTokenMismatch(in_force.to_string()),
            Error::PastTail { tail } => Self::PastTail(tail),
            Error::NotApplied(cause) => Error::clone(&cause).into(),
            Error::Server(error) => {
                assert_eq!(error.retryable, mapping(&error.code, &error.message).retryable);
                Self::Code(error.code, error.message)
            }
            other => panic!("not an error of the server: {other:?}"),
        }
    }
}

fn handles(api: &Caller) -> Result<(&Client, Basin, Stream)> {
    api.check_sdk_options()?;
    let client = api.sdks.1.get_or_init(|| {
        let once = RetryPolicy {
            attempts_max: 1,
            patience: Duration::ZERO,
            ..RetryPolicy::default()
        };
        let builder = Client::builder().endpoints([&api.connections.url]).retry(once);
        let builder = api.token.iter().fold(builder, ClientBuilder::access_token);
        builder.request_timeout(PATIENCE).build().unwrap()
    });
    let basin = client.basin(&api.basin)?;
    let mut stream = basin.stream(&api.stream)?;
    if let Some(key) = &api.options.key {
        stream = stream.with_encryption_key(key);
    }
    if let Some(config) = &api.options.stream_config {
        stream = stream.with_auto_create_config(stream_config(config));
    }
    Ok((client, basin, stream))
}

fn stream_config(config: &Value) -> StreamConfig {
    named::<json::StreamConfig, _>(config).config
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
    item(
        &it.name,
        it.created_at_ms,
        it.deleted_at_ms,
        json!({"cipher": it.cipher}),
    )
}

fn token_item(it: TokenInfo) -> Value {
    json!({
        "id": it.id, "scope": it.scope, "issuers": it.issuers,
        "expires_at": it.expires_at_ms.map(Rfc3339), "auto_prefix_streams": it.auto_prefix_streams,
    })
}

fn ensured<T>((outcome, item): (Outcome, T), show: fn(T) -> Value) -> Value {
    let outcome = match outcome {
        Outcome::Created => "created",
        Outcome::Updated => "updated",
        Outcome::Unchanged => "noop",
    };
    provisioned(outcome, show(item))
}

pub async fn call(api: &Caller, call: Call) -> Result<Value> {
    let (client, basin, stream) = handles(api)?;
    let (queue, lease) = (basin.queue(stream.name())?, &api.options.lease);
    let list = |List(prefix, after, limit)| {
        let options = ListOptions::default().prefix(prefix);
        options.start_after(after).page_size(limit)
    };
    let time = |secs: u32| UNIX_EPOCH + Duration::from_secs(secs.into());
    let period = |range: Range<u32>| Period::new(time(range.start)..time(range.end));
    let basin_config = |config| named::<json::BasinConfig, _>(&config).config;
    Ok(match call {
        Call::ListBasins(options) => {
            let reply = client.basins_page(list(options)).await?;
            page(reply.items, basin_item, reply.has_more)
        }
        Call::CreateBasin(config) => {
            provisioned("created", basin_item(basin.create(basin_config(config)).await?))
        }
        Call::EnsureBasin(config) => ensured(basin.ensure(basin_config(config)).await?, basin_item),
        Call::GetBasin => show_basin_config(Named::from(basin.config().await?)),
        Call::ReconfigureBasin(change) => {
            let change = named::<json::BasinReconfiguration, _>(&change).config;
            show_basin_config(Named::from(basin.reconfigure(change).await?))
        }
        Call::DeleteBasin => json!(basin.delete().await?),
        Call::ListStreams(options) => {
            let reply = basin.streams_page(list(options)).await?;
            page(reply.items, stream_item, reply.has_more)
        }
        Call::CreateStream(config) => provisioned(
            "created",
            stream_item(stream.create(stream_config(&config)).await?),
        ),
        Call::EnsureStream(config) => ensured(stream.ensure(stream_config(&config)).await?, stream_item),
        Call::GetStream => show_stream_config(Named::from(stream.config().await?)),
        Call::ReconfigureStream(change) => {
            let change = named::<json::StreamReconfiguration, _>(&change).config;
            show_stream_config(Named::from(stream.reconfigure(change).await?))
        }
        Call::DeleteStream => json!(stream.delete().await?),
        Call::CheckTail => json!({"tail": stream.check_tail().await?}),
        Call::CreateWatch(prefix) => stream_item(stream.create_watch(prefix, Default::default()).await?),
        Call::ListWatched => json!(format!("{:?}", stream.follow_watch().next().await.unwrap()?)),
        Call::CreateQueue(prefix) => json!(queue.create(&*prefix).await?),
        Call::Claim => json!({"lease": queue.claim(Default::default()).await?.unwrap().lease}),
        Call::Ack => json!(queue.ack(lease, 1).await?),
        Call::Extend => json!(queue.extend(lease, Duration::from_secs(3600)).await?),
        Call::Fail => json!(queue.fail(lease, "no").await?),
        Call::Seek => json!(queue.seek(&format!("{}-source", api.stream), Some(1)).await?),
        Call::ListQueued => json!(format!("{:?}", queue.list(None, "").await?)),
        Call::CreateLink => json!({"path": stream.read_link(Duration::from_secs(3600)).await?.path()}),
        Call::ListTokens(options) => {
            let reply = client.tokens_page(list(options)).await?;
            page(reply.items, token_item, reply.has_more)
        }
        Call::IssueToken(token) => {
            let mut new = NewToken::new(parse::<String>(&token["id"]), parse(&token["scope"]));
            if let Some(Rfc3339(ms)) = parse(&token["expires_at"]) {
                new = new.expires_at(UNIX_EPOCH + Duration::from_millis(ms));
            }
            if token["auto_prefix_streams"] == true {
                new = new.auto_prefix_streams();
            }
            json!({"access_token": client.issue_token(new).await?})
        }
        Call::RevokeToken(id) => json!(client.revoke_token(&id).await?),
        Call::RevokeTokenTree(id) => json!({"revoked": client.revoke_token_cascade(&id).await?}),
        Call::ListLocations => client.locations().await.map(|_| Value::Null)?,
        Call::GetLocation => client.default_location().await.map(|_| Value::Null)?,
        Call::SetLocation(name) => client.set_default_location(name).await.map(|_| Value::Null)?,
        Call::AccountUsage(range) => client.active_basins(period(range)).await.map(|_| Value::Null)?,
        Call::BasinUsage(range) => basin
            .usage(BasinUsage::Storage, period(range))
            .await
            .map(|_| Value::Null)?,
        Call::StreamUsage(range) => stream.usage(period(range)).await.map(|_| Value::Null)?,
        Call::Http(..) => return Err(Refusal::Unsupported),
    })
}

fn to_batch(input: AppendInput) -> Batch {
    let records = input.records.into_iter().map(|it| {
        let record = it
            .timestamp
            .into_iter()
            .fold(Record::new(it.body), Record::timestamp);
        let with_header = |record: Record, header: Header| record.header(header.name, header.value);
        it.headers.into_iter().fold(record, with_header)
    });
    let batch = Batch::new(records).unwrap();
    let batch = input.match_seq_num.into_iter().fold(batch, Batch::match_seq_num);
    match input.fencing_token {
        Some(token) => batch.fencing_token(&FencingToken::new(token).unwrap()),
        None => batch,
    }
}

fn from_ack(AppendAck { start, end, tail, .. }: AppendAck) -> json::AppendAck {
    json::AppendAck { start, end, tail }
}

pub async fn append(api: &Caller, input: AppendInput) -> Result<json::AppendAck> {
    Ok(from_ack(handles(api)?.2.append(to_batch(input)).await?))
}

pub async fn append_session(api: &Caller, mut inputs: Inputs) -> Result<Replies<json::AppendAck>> {
    let session = handles(api)?.2.append_session(AppendSessionOptions::default())?;
    Ok(tickets(|tickets| async move {
        while let Some(input) = inputs.next().await {
            let ticket = session.submit(to_batch(input)).await;
            tickets.send(async move { Ok(from_ack(ticket?.await?)) });
        }
        if let Err(error) = session.close().await {
            tickets.send(async move { Err(error.into()) });
        }
    }))
}

fn read_options(query: &str) -> ReadOptions {
    let (start, query) = read_query(query);
    let mut options = start.map_or_else(ReadOptions::from_tail, ReadOptions::from);
    if query.clamp == Some(true) {
        options = options.clamp();
    }
    options = query.count.into_iter().fold(options, ReadOptions::count);
    options = query.bytes.into_iter().fold(options, ReadOptions::bytes);
    options = query.until.into_iter().fold(options, ReadOptions::until);
    let wait = query.wait.map(|secs| Duration::from_secs(secs.into()));
    wait.into_iter().fold(options, ReadOptions::wait)
}

fn from_batch(batch: ReadBatch) -> proto::ReadBatch {
    proto::ReadBatch {
        tail: batch.tail().map(Into::into),
        records: batch.into_records(),
    }
}

pub async fn read(api: &Caller, query: &str) -> Result<proto::ReadBatch> {
    Ok(from_batch(handles(api)?.2.read(read_options(query)).await?))
}

pub async fn read_session(api: &Caller, query: &str) -> Result<Replies<proto::ReadBatch>> {
    let mut session = handles(api)?.2.read_session(read_options(query));
    // The session connects when it is first polled.
    let first = session.try_next().await?;
    let batches = stream::iter(first.map(Ok)).chain(session);
    Ok(batches.map(|batch| Ok(from_batch(batch?))).boxed_local())
}
