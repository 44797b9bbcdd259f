//! The configuration for a stream that a call creates automatically.

use axum::extract::Request;
use millrace_api::config::{Named, StreamConfig};
use millrace_api::grpc::{self, STREAM_CONFIG_KEY};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::invalid;
use prost::Message;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// The service whose calls carry one. It shares the handlers of `StreamService`.
pub(super) const SERVICE: &str = "millrace.v1.AutoCreateService";

pub(super) fn config(request: &Request) -> Result<Option<Named<StreamConfig>>, Status> {
    if !request.uri().path()[1..].starts_with(SERVICE) {
        return Ok(None);
    }
    let metadata = MetadataMap::from_headers(request.headers().clone());
    let encoded = metadata
        .get_bin(STREAM_CONFIG_KEY)
        .and_then(|value| value.to_bytes().ok());
    let Some(config) = encoded.and_then(|bytes| grpc::StreamConfig::decode(bytes).ok()) else {
        let why = format!("the metadata {STREAM_CONFIG_KEY} must hold an encoded StreamConfig");
        return Err(ServiceError::invalid(why).into());
    };
    Ok(Some(config.try_into().map_err(invalid)?))
}
