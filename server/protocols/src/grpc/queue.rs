//! `millrace.v1.QueueService`. It is served by hand like [`super::stream`], because a claim carries records.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::any;
use bytes::BytesMut;
use millrace_api::grpc::*;
use millrace_api::json::{self, InvalidLease, Lease};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::framing::put_head;
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::reply::{self, Refusal};
use millrace_server_service::operations::Rendering;
use millrace_server_service::queues::{ClaimOptions, Job};
use prost::Message;
use tonic::Status;

use super::stream::small;
use super::{SEEK_LEN_MAX, gate, names};
use crate::forward::Envelope;
use crate::forward::claim::{name_lease, returned};

type Reply = Result<Response, Refusal>;

pub(super) fn router() -> Router {
    let path = |rpc| format!("/millrace.v1.QueueService/{rpc}");
    Router::new()
        .route(&path("Claim"), any(claim))
        .route(&path("Ack"), any(ack))
        .route(&path("Extend"), any(extend))
        .route(&path("Fail"), any(fail))
        .route(&path("Seek"), any(seek))
        .route(&path("ListQueued"), any(list))
}

async fn claim(mut request: Request) -> Reply {
    let mut access = gate::access(request.extensions_mut())?;
    access.read_key(request.headers())?;
    let envelope = request.extensions_mut().remove::<Envelope>();
    let request: ClaimRequest = small(request).await?;
    let (basin, queue) = (names::basin(&request.basin)?, names::stream(&request.queue)?);
    let ack = request
        .ack
        .map(|it| parse_ack(&it.lease, it.next, it.alarm_at))
        .transpose()?;
    let no_job = ClaimResponse {
        acked: ack.is_some(),
        ..ClaimResponse::default()
    };
    if let Some(lease) = envelope.as_ref().and_then(|it| it.returned_lease) {
        access.release(&basin, &queue, lease).await?;
        return Ok(returned(reply::message(&no_job), no_job.acked));
    }
    let options = ClaimOptions {
        wait: request.wait_ms.map(Duration::from_millis),
        lease_secs: request.lease_secs,
        count: request.count,
        worker: request.worker,
        max_bytes: request.max_bytes,
        rendering: Rendering::Protobuf,
        requires_text: false,
        ack,
    };
    let Some(Job {
        claimed,
        parts,
        mut memory,
    }) = access.claim(&basin, &queue, options).await?
    else {
        return Ok(reply::message(&no_job));
    };
    let fields = ClaimResponse {
        stream: claimed.stream.to_string(),
        tag: claimed.tag,
        next: claimed.next,
        lease: claimed.lease.to_string(),
        attempt: claimed.attempt,
        skipped: claimed.skipped,
        closed: claimed.closed,
        now: claimed.now,
        alarm_at: claimed.alarm_at,
        ..no_job
    };
    // Both messages have their batch in field 1, so the records follow the other fields without a copy.
    let (batch, mut head) = (ReadResponse::new(parts, None), BytesMut::new());
    put_head(fields.encoded_len() + batch.encoded_len(), &mut head);
    head.extend_from_slice(&fields.encode_to_vec());
    let mut chunks = batch.into_parts(head);
    memory.until_sent(&mut chunks);
    let mut response = reply::chunks(chunks);
    if envelope.is_some() {
        name_lease(&mut response, claimed.lease);
    }
    Ok(response)
}

async fn ack(mut request: Request) -> Reply {
    let access = gate::access(request.extensions_mut())?;
    let AckRequest {
        basin,
        queue,
        lease,
        next,
        alarm_at,
    } = small(request).await?;
    let request = parse_ack(&lease, next, alarm_at)?;
    access
        .ack(&names::basin(&basin)?, &names::stream(&queue)?, request)
        .await?;
    Ok(reply::message(&AckResponse {}))
}

async fn extend(mut request: Request) -> Reply {
    let access = gate::access(request.extensions_mut())?;
    let ExtendRequest {
        basin,
        queue,
        lease,
        lease_secs,
    } = small(request).await?;
    let request = json::ExtendRequest {
        lease: parse_lease(&lease)?,
        lease_secs,
    };
    access
        .extend(&names::basin(&basin)?, &names::stream(&queue)?, request)
        .await?;
    Ok(reply::message(&ExtendResponse {}))
}

async fn fail(mut request: Request) -> Reply {
    let access = gate::access(request.extensions_mut())?;
    let FailRequest {
        basin,
        queue,
        lease,
        error,
        retry_secs,
    } = small(request).await?;
    let request = json::FailRequest {
        lease: parse_lease(&lease)?,
        error: Some(error),
        retry_secs,
    };
    access
        .fail(&names::basin(&basin)?, &names::stream(&queue)?, request)
        .await?;
    Ok(reply::message(&FailResponse {}))
}

async fn seek(mut request: Request) -> Reply {
    let access = gate::access(request.extensions_mut())?;
    let SeekRequest {
        basin,
        queue,
        streams,
        expected,
        force,
    } = Incoming::new(request, SEEK_LEN_MAX)?.only().await?;
    let targets = streams.into_iter().map(|it| {
        Ok(json::SeekTarget {
            stream: names::stream(&it.stream)?,
            next: it.next,
            alarm_at: it.alarm_at,
        })
    });
    let request = json::SeekRequest {
        streams: targets.collect::<Result<_, Status>>()?,
        expected: expected.map(|ExpectedPosition { tag, next }| json::ExpectedPosition { tag, next }),
        force,
    };
    let response = access
        .seek(&names::basin(&basin)?, &names::stream(&queue)?, request)
        .await?;
    let refused = response.refused.into_iter().map(|it| RefusedSeek {
        stream: it.stream.to_string(),
        reason: it.reason.as_str().to_owned(),
    });
    Ok(reply::message(&SeekResponse {
        refused: refused.collect(),
    }))
}

async fn list(mut request: Request) -> Reply {
    let access = gate::access(request.extensions_mut())?;
    let request: ListQueuedRequest = small(request).await?;
    let (basin, queue) = (names::basin(&request.basin)?, names::stream(&request.queue)?);
    let list = names::list(request.prefix, request.start_after, request.limit);
    list.check_streams().map_err(names::refused)?;
    let status = request.state.map(|it| it.parse()).transpose();
    let status = status.map_err(|why| ServiceError::invalid(format!("state: {why}")))?;
    let page = access.list_queued(&basin, &queue, list, status).await?;
    let streams = page.streams.into_iter().map(|it| QueuedStream {
        stream: it.stream.to_string(),
        tag: it.tag,
        next: it.next,
        tail: it.tail,
        state: it.state.as_str().to_owned(),
        attempts: it.attempts,
        error: it.error,
        worker: it.worker,
        since: it.since,
        until: it.until,
        alarm_at: it.alarm_at,
    });
    Ok(reply::message(&ListQueuedResponse {
        ready: page.counts.ready,
        leased: page.counts.leased,
        delayed: page.counts.delayed,
        parked: page.counts.parked,
        skipped: page.skipped,
        oldest_wait_secs: page.oldest_wait_secs,
        streams: streams.collect(),
        next_start_after: page.next_start_after,
    }))
}

fn parse_ack(lease: &str, next: u64, alarm_at: Option<u64>) -> Result<json::AckRequest, ServiceError> {
    parse_lease(lease).map(|lease| json::AckRequest {
        lease,
        next,
        alarm_at,
    })
}

fn parse_lease(text: &str) -> Result<Lease, ServiceError> {
    text.parse()
        .map_err(|error: InvalidLease| ServiceError::invalid(error.to_string()))
}
