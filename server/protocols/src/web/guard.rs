//! Keeps web pages of other sites away from a node that requires no tokens.
//!
//! It sees every request to the client port before any router, whatever the protocol. Health checks are exempt.

use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::reply::Refusal;
use millrace_server_service::auth::Auth;
use millrace_server_service::clusters::CREDENTIAL;

use super::cors::Origins;
use super::failure::Failure;
use super::hosts::LocalHosts;
use super::{media, operate, reply};

const FOREIGN_HOST: &str = "this node has no authentication and does not answer under this host name; use localhost or \
                            an IP address (a proxy can send that as Host), list https://NAME in cors-origins, or set \
                            auth = tokens";
const FOREIGN_PAGE: &str = "this node has no authentication and does not serve web pages of this origin; list it in \
                            cors-origins, or set auth = tokens";

pub struct Guard {
    pub auth: Auth,
    pub origins: Origins,
    /// `None` allows every host name.
    pub hosts: Option<LocalHosts>,
}

impl Guard {
    /// `None` if the request may go on.
    pub(crate) fn refusal(&self, request: &Request) -> Option<Response> {
        if self.auth.requires_tokens() {
            return None;
        }
        let why = if self.hosts.as_ref().is_some_and(|hosts| !hosts.admit(request)) {
            FOREIGN_HOST
        } else if !self.origins.admit(request) && request.method() != Method::OPTIONS {
            // A preflight has no effect, and is refused by the headers of its response.
            FOREIGN_PAGE
        } else {
            return None;
        };
        // Another cluster has checked its own client. The gateways refuse a request whose credential is invalid.
        if operate::is_health_check(request.uri().path()) || request.headers().contains_key(CREDENTIAL) {
            return None;
        }
        let error = ServiceError::new(ErrorCode::PermissionDenied, why);
        Some(if media::is_grpc(request.headers()) {
            Refusal::from(error).into_response()
        } else {
            reply::uncached(Failure::from(error).into_response())
        })
    }
}
