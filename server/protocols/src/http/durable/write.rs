//! `PUT` and `POST`.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use millrace_api::config::BasinConfig;
use millrace_api::durable::{
    BODY_BYTES_MAX, Conditions, ContentType, InvalidBody, Producer, Reason, parse_body,
};
use millrace_api::error::ErrorCode;
use millrace_server_service::operations::durable::{Appended, DurableError, Post, Put, StreamState};
use millrace_server_service::operations::types::CreateBasin;
use tokio::time::timeout;

use super::StreamRequest;
use super::headers::{self, EXPECTED_SEQ, PRODUCER_EPOCH, PRODUCER_SEQ, RECEIVED_SEQ, set};
use super::ingest::{Options, json_array};
use crate::http::links::origin;
use crate::intake::{BodyBudget, Intake};
use crate::web::body::{self, Kind, Received};
use crate::web::failure::Failure;
use crate::web::reply;

/// An oversized body up to this length is read to its end, unless it pauses for longer than this.
const DISCARD_BYTES_MAX: u64 = 16 << 20;
const DISCARD_PAUSE_MAX: Duration = Duration::from_secs(2);

/// On HTTP/2 an early answer resets the request, and curl and httpx then report the reset instead of the 413.
async fn receive(request: &StreamRequest, budget: &BodyBudget, body: Body) -> Result<Received, Failure> {
    let discarded = BODY_BYTES_MAX as u64 + 1..=DISCARD_BYTES_MAX;
    if request.parts.version == Version::HTTP_2 && discarded.contains(&body.size_hint().lower()) {
        let mut intake = Intake::new(budget, body);
        while let Ok(Ok(Some(_))) = timeout(DISCARD_PAUSE_MAX, intake.chunk(true)).await {}
        return Err(DurableError::from(InvalidBody::TooLarge).into());
    }
    let (access, parts) = (&request.call.access, &request.parts);
    let gate = if parts.headers.contains_key(headers::PRODUCER_ID) {
        access.producer_gate(&request.basin, &request.stream)
    } else {
        access.append_gate(&request.basin, &request.stream)
    };
    body::receive(
        &budget.clone().gated(gate),
        &request.parts.headers,
        body,
        Kind::Durable,
    )
    .await
}

pub(super) async fn create(
    request: &StreamRequest,
    budget: &BodyBudget,
    body: Body,
) -> Result<Response, Failure> {
    let StreamRequest {
        call,
        app,
        parts,
        basin,
        stream,
    } = request;
    let received = match receive(request, budget, body).await {
        Err(over)
            if matches!(
                over.code(),
                Some(ErrorCode::RateLimited | ErrorCode::QuotaExhausted)
            ) =>
        {
            Err(over)
        }
        received => Ok(received?),
    };
    let put = Put {
        body: received.as_ref().map(|it| it.bytes.clone()).unwrap_or_default(),
        content_type: headers::content_type(&parts.headers)?,
        expiry: headers::expiry(&parts.headers)?,
        closes: headers::closes(&parts.headers)?,
        fork: headers::fork(request)?,
    };
    if let Err(over) = received {
        let existing = call.access.durable_find_created(basin, stream, put).await?;
        return Ok(headers::describe(StatusCode::OK, &existing.ok_or(over)?));
    }
    let (state, is_new) = create_with_basin(request, put).await?;
    if !is_new {
        return Ok(headers::describe(StatusCode::OK, &state));
    }
    let mut response = headers::describe(StatusCode::CREATED, &state);
    set(
        &mut response,
        header::LOCATION,
        origin(parts, app.has_tls).unwrap_or_default() + parts.uri.path(),
    );
    Ok(response)
}

/// Also creates the default basin if that is missing.
async fn create_with_basin(request: &StreamRequest, put: Put) -> Result<(StreamState, bool), DurableError> {
    let StreamRequest {
        call,
        app,
        basin,
        stream,
        ..
    } = request;
    let mut created = call.access.durable_create(basin, stream, put.clone()).await;
    let lacks_basin = created
        .as_ref()
        .is_err_and(|error| error.code() == Some(ErrorCode::BasinNotFound));
    if lacks_basin && app.durable.default_basin.as_ref() == Some(basin) {
        // The protocol's clients know nothing of basins. It is created in this cluster, where the request is.
        let location = app.entrance.clusters().account()?.map(|it| it.location.clone());
        match call
            .access
            .create_basin(
                basin.clone(),
                CreateBasin {
                    config: BasinConfig::default().keeping_records().into(),
                    location,
                    ..CreateBasin::default()
                },
            )
            .await
        {
            Err(error) if error.code() == Some(ErrorCode::PermissionDenied) => {}
            Err(error) if error.code() != Some(ErrorCode::ResourceAlreadyExists) => return Err(error.into()),
            _ => created = call.access.durable_create(basin, stream, put).await,
        }
    }
    created
}

pub(super) async fn append(
    request: &StreamRequest,
    budget: &BodyBudget,
    body: Body,
) -> Result<Response, Failure> {
    match try_append(request, budget, body).await {
        Err(full) if full.code() == Some(ErrorCode::QuotaExhausted) => {
            Box::pin(unless_stored(request, full)).await
        }
        answer => answer,
    }
}

async fn try_append(request: &StreamRequest, budget: &BodyBudget, body: Body) -> Result<Response, Failure> {
    let (map, options) = (&request.parts.headers, Options::of(&request.parts.uri)?);
    let Received {
        bytes,
        lease: _lease,
        waited,
    } = receive(request, budget, body).await?;
    let has_body = !bytes.is_empty();
    let mut post = Post {
        body: bytes,
        content_type: None,
        closes: headers::closes(map)?,
        conditions: headers::conditions(map)?,
        waited,
    };
    if has_body && options.json_lines {
        let json = ContentType::new("application/json").expect("it is a media type");
        let array = json_array(&post.body).inspect_err(|_| {
            let gate = request.call.access.append_gate(&request.basin, &request.stream);
            gate.inspect(|it| it.charge_malformed(post.body.len()));
        })?;
        (post.body, post.content_type) = (array, Some(json));
    } else if has_body {
        post.content_type = headers::content_type(map)?;
    }
    let producer = post.conditions.producer;
    let again = (options.create_stream && has_body).then(|| Box::new(post.clone()));
    let appended = request
        .call
        .access
        .durable_append(&request.basin, &request.stream, post)
        .await;
    let appended = match (appended, again) {
        (Err(error), Some(post))
            if matches!(
                error.code(),
                Some(ErrorCode::StreamNotFound | ErrorCode::BasinNotFound)
            ) =>
        {
            Box::pin(create_and_append(request, *post)).await?
        }
        (appended, _) => appended?,
    };
    Ok(answer(appended, has_body, producer))
}

async fn create_and_append(request: &StreamRequest, post: Post) -> Result<Appended, Failure> {
    // A missing stream has outranked these errors, which must leave no stream behind.
    let content_type = post.content_type.clone().unwrap_or_default();
    let batch = parse_body(&post.body, &content_type, false, Conditions::default());
    if batch.map_err(DurableError::from)?.is_none() {
        return Err(DurableError::BadRequest("the body has no message to append".into()).into());
    }
    let put = Put {
        body: Bytes::new(),
        content_type: Some(content_type),
        expiry: headers::expiry(&request.parts.headers)?,
        closes: false,
        fork: None,
    };
    match create_with_basin(request, put).await {
        // Another request was first. The append shows whether its stream fits.
        Ok(_) | Err(DurableError::Conflict(_) | DurableError::Differs(_)) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(request
        .call
        .access
        .durable_append(&request.basin, &request.stream, post)
        .await?)
}

/// A producer's retry of a stored request succeeds although storage is full.
async fn unless_stored(request: &StreamRequest, full: Failure) -> Result<Response, Failure> {
    let Some(producer) = headers::conditions(&request.parts.headers)?.producer else {
        return Err(full);
    };
    let stored = request
        .call
        .access
        .durable_find_stored(&request.basin, &request.stream, producer);
    Ok(answer(stored.await?.ok_or(full)?, true, Some(producer)))
}

fn answer(Appended { state, declined }: Appended, has_body: bool, producer: Option<Producer>) -> Response {
    let refusal = |reason: Reason, status: StatusCode| {
        Failure::new(ErrorCode::Invalid, reason.to_string())
            .with_status(status)
            .into_response()
    };
    let mut response = match declined {
        None if has_body && producer.is_some() => reply::empty(StatusCode::OK),
        None | Some(Reason::Duplicate(_)) => reply::empty(StatusCode::NO_CONTENT),
        Some(Reason::Closed) if !has_body && producer.is_none() => reply::empty(StatusCode::NO_CONTENT),
        Some(reason @ Reason::StaleEpoch(_)) => refusal(reason, StatusCode::FORBIDDEN),
        Some(reason @ Reason::EpochNotAtZero) => refusal(reason, StatusCode::BAD_REQUEST),
        Some(reason) => refusal(reason, StatusCode::CONFLICT),
    };
    headers::set_position(&mut response, state.offset(state.end), state.is_closed);
    if let Some(producer) = producer {
        set_producer_headers(&mut response, producer, declined);
    }
    response
}

fn set_producer_headers(
    response: &mut Response,
    Producer { epoch, seq, .. }: Producer,
    declined: Option<Reason>,
) {
    let headers = match declined {
        None => [(PRODUCER_EPOCH, epoch), (PRODUCER_SEQ, seq)],
        Some(Reason::Duplicate(highest)) => [(PRODUCER_EPOCH, epoch), (PRODUCER_SEQ, highest)],
        Some(Reason::StaleEpoch(current)) => return set(response, PRODUCER_EPOCH, current),
        Some(Reason::Gap(expected)) => [(EXPECTED_SEQ, expected), (RECEIVED_SEQ, seq)],
        Some(_) => return,
    };
    for (name, number) in headers {
        set(response, name, number);
    }
}
