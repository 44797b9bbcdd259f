//! The response to a request that creates or ensures a basin or a stream.

use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use millrace_server_service::operations::types::ProvisionOutcome;
use serde::Serialize;

use crate::web::{headers, reply};

/// 201 for a new resource, otherwise the status `otherwise`. A header has the outcome, too.
pub(super) fn provisioned(
    outcome: ProvisionOutcome,
    otherwise: StatusCode,
    item: &impl Serialize,
) -> Response {
    let (status, word) = match outcome {
        ProvisionOutcome::Created => (StatusCode::CREATED, "created"),
        ProvisionOutcome::Updated => (otherwise, "updated"),
        ProvisionOutcome::Noop => (otherwise, "noop"),
    };
    let mut response = reply::json(status, item);
    response
        .headers_mut()
        .insert(headers::PROVISION_RESULT, HeaderValue::from_static(word));
    response
}
