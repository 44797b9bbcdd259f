//! `millrace.v1.BasinService`: the streams of a basin.

use std::time::Duration;

use millrace_api::grpc::create_read_link_request::Expiry;
use millrace_api::grpc::{self, *};
use millrace_api::json::{QueueSpec, WatchSpec};
use millrace_api::limits::QUEUE_ATTEMPTS_DEFAULT;
use millrace_server_base::rpc::error::invalid;
use millrace_server_service::access::LinkExpiry;
use millrace_server_service::operations::types::{self, CreateStream};
use tonic::{Request, Response, Status};

use super::account::outcome;
use super::gate::unpack;
use super::generated::basin_service_server::BasinService;
use super::names;

pub(super) struct Basin;

#[tonic::async_trait]
impl BasinService for Basin {
    async fn create_stream(
        &self,
        request: Request<CreateStreamRequest>,
    ) -> Result<Response<CreateStreamResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, name) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        let create = CreateStream {
            config: request.config.unwrap_or_default().try_into().map_err(invalid)?,
            request_token: names::request_token(request.request_token)?,
        };
        let watch = request
            .watch
            .map(|Watch { prefix, strip_prefix }| WatchSpec { prefix, strip_prefix });
        let queue = request.queue.map(
            |Queue {
                 prefix,
                 max_attempts,
                 suffix,
             }| QueueSpec {
                prefix,
                suffix,
                max_attempts: max_attempts.unwrap_or(QUEUE_ATTEMPTS_DEFAULT),
            },
        );
        let done = access.create_stream(&basin, name, create, watch, queue).await?;
        Ok(Response::new(CreateStreamResponse {
            outcome: outcome(done.outcome).into(),
            stream: Some(info(done.item)),
        }))
    }

    async fn ensure_stream(
        &self,
        request: Request<EnsureStreamRequest>,
    ) -> Result<Response<EnsureStreamResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, name) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        let config = request.config.unwrap_or_default().try_into().map_err(invalid)?;
        let done = access.ensure_stream(&basin, name, config).await?;
        Ok(Response::new(EnsureStreamResponse {
            outcome: outcome(done.outcome).into(),
            stream: Some(info(done.item)),
        }))
    }

    async fn list_streams(
        &self,
        request: Request<ListStreamsRequest>,
    ) -> Result<Response<ListStreamsResponse>, Status> {
        let (access, request) = unpack(request)?;
        let basin = names::basin(&request.basin)?;
        let list = names::list(request.prefix, request.start_after, request.limit);
        list.check_streams().map_err(names::refused)?;
        let page = access.list_streams(&basin, list).await?;
        Ok(Response::new(ListStreamsResponse {
            streams: page.items.into_iter().map(info).collect(),
            has_more: page.has_more,
        }))
    }

    async fn list_watched(
        &self,
        request: Request<ListWatchedRequest>,
    ) -> Result<Response<ListWatchedResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, name) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        let list = names::list(request.prefix, request.start_after, request.limit);
        list.check_streams().map_err(names::refused)?;
        let page = access.list_watched(&basin, &name, list).await?;
        let streams = page.streams.into_iter().map(|it| WatchedStream {
            stream: it.stream.to_string(),
            tag: it.tag,
            tail: it.tail,
            closed: it.closed,
        });
        Ok(Response::new(ListWatchedResponse {
            epoch: page.epoch,
            next_seq_num: page.next_seq_num,
            streams: streams.collect(),
            next_start_after: page.next_start_after,
        }))
    }

    async fn get_stream_config(
        &self,
        request: Request<GetStreamConfigRequest>,
    ) -> Result<Response<GetStreamConfigResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, name) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        let config = access.stream_config(&basin, &name).await?;
        Ok(Response::new(GetStreamConfigResponse {
            config: Some(config.into()),
        }))
    }

    async fn reconfigure_stream(
        &self,
        request: Request<ReconfigureStreamRequest>,
    ) -> Result<Response<ReconfigureStreamResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, name) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        let change = request.change.unwrap_or_default().try_into().map_err(invalid)?;
        let config = access
            .reconfigure_stream(&basin, &name, change, request.max_attempts)
            .await;
        Ok(Response::new(ReconfigureStreamResponse {
            config: Some(config?.into()),
            max_attempts: request.max_attempts,
        }))
    }

    async fn delete_stream(
        &self,
        request: Request<DeleteStreamRequest>,
    ) -> Result<Response<DeleteStreamResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, name) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        access.delete_stream(&basin, &name).await?;
        Ok(Response::new(DeleteStreamResponse {}))
    }

    async fn create_read_link(
        &self,
        request: Request<CreateReadLinkRequest>,
    ) -> Result<Response<CreateReadLinkResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, name) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        let expiry = match request.expiry {
            None => LinkExpiry::Default,
            Some(Expiry::ExpiresInMs(ms)) => LinkExpiry::After(Duration::from_millis(ms)),
            Some(Expiry::ExpiresAtMs(ms)) => LinkExpiry::AtMs(ms),
        };
        let link = access.read_link(&basin, &name, expiry)?;
        Ok(Response::new(CreateReadLinkResponse {
            path: link.path,
            durable_path: Some(link.durable_path),
            expires_at_ms: link.expires_at_ms,
        }))
    }
}

fn info(stream: types::StreamInfo) -> grpc::StreamInfo {
    grpc::StreamInfo {
        name: stream.name.to_string(),
        created_at_ms: stream.created_at_ms,
        deleted_at_ms: stream.deleted_at_ms,
        cipher: stream.cipher.map(|cipher| Cipher::from(cipher).into()),
        tag: Some(stream.tag),
        watch: stream
            .watch
            .map(|WatchSpec { prefix, strip_prefix }| Watch { prefix, strip_prefix }),
        queue: stream.queue.map(|it| Queue {
            prefix: it.prefix,
            suffix: it.suffix,
            max_attempts: Some(it.max_attempts),
        }),
        content_type: stream.durable.content_type.map(|it| it.to_string()),
        ttl_secs: stream.durable.ttl_secs,
        expires_at_ms: stream.durable.expires_at.map(|it| it.0),
        forked_from: stream.durable.forked_from.map(|it| it.to_string()),
    }
}
