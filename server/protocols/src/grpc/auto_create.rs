//! The configuration for a stream that a call creates automatically.

use axum::extract::Request;
use millrace_api::config::{Named, StreamConfig};
use millrace_api::grpc::{self, STREAM_CONFIG_KEY};
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::invalid;
use millrace_server_service::access::{Access, CreateFor};
use prost::Message;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// The service whose calls carry one. It shares the handlers of `StreamService`.
pub(super) const SERVICE: &str = "millrace.v1.AutoCreateService";

pub(super) struct AutoCreate(Option<Box<Named<StreamConfig>>>);

impl AutoCreate {
    pub fn of(request: &Request) -> Result<Self, Status> {
        if !request.uri().path()[1..].starts_with(SERVICE) {
            return Ok(Self(None));
        }
        let metadata = MetadataMap::from_headers(request.headers().clone());
        let encoded = metadata
            .get_bin(STREAM_CONFIG_KEY)
            .and_then(|value| value.to_bytes().ok());
        let Some(config) = encoded.and_then(|bytes| grpc::StreamConfig::decode(bytes).ok()) else {
            let why = format!("the metadata {STREAM_CONFIG_KEY} must hold an encoded StreamConfig");
            return Err(ServiceError::invalid(why).into());
        };
        Ok(Self(Some(Box::new(config.try_into().map_err(invalid)?))))
    }

    /// Creates a missing stream, if the call has a configuration and the basin allows it.
    pub async fn apply(
        self,
        access: &Access,
        basin: &BasinName,
        stream: &StreamName,
        next: CreateFor,
    ) -> Result<(), Status> {
        if let Some(config) = self.0 {
            Box::pin(access.create_if_missing(basin, stream, next, *config)).await?;
        }
        Ok(())
    }
}
