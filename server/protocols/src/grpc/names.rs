//! Names and list requests in messages.

use millrace_api::name::{AccessTokenId, BasinName, InvalidName, LocationName, RequestToken, StreamName};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::error::status;
use millrace_server_service::operations::types::ListRequest;
use tonic::Status;

pub(super) fn basin(name: &str) -> Result<BasinName, Status> {
    BasinName::new(name).map_err(refused)
}

pub(super) fn stream(name: &str) -> Result<StreamName, Status> {
    StreamName::new(name).map_err(refused)
}

pub(super) fn access_token(id: &str) -> Result<AccessTokenId, Status> {
    AccessTokenId::new(id).map_err(refused)
}

pub(super) fn request_token(token: Option<String>) -> Result<Option<RequestToken>, Status> {
    token
        .map(|token| RequestToken::new(token).map_err(refused))
        .transpose()
}

pub(super) fn location(name: Option<String>) -> Result<Option<LocationName>, Status> {
    name.map(|name| LocationName::new(name).map_err(refused))
        .transpose()
}

pub(super) fn list(prefix: String, start_after: String, limit: u32) -> ListRequest {
    ListRequest {
        prefix,
        start_after,
        limit: limit as usize,
    }
}

pub(super) fn refused(error: InvalidName) -> Status {
    status(&ServiceError::invalid(error.to_string()))
}
