//! Passes the requests of `millrace token`, `location` and `usage` from the cluster port to the HTTP API.

use axum::Router;
use axum::body::{Body, to_bytes};
use http::header::CONTENT_TYPE;
use millrace_raft::grpc::Remote;
use millrace_server_service::context::RequestContext;
use tokio::runtime::Handle;
use tonic::{Request, Status};
use tower::ServiceExt;

use super::audited::fingerprint;
use crate::admin::{MESSAGE_BYTES_MAX, pb};

/// The paths that operators may request, with everything below them.
const PATHS: [&str; 4] = ["/v1/account", "/v1/locations", "/v1/access-tokens", "/v1/metrics"];

/// The HTTP API as the owner of the data directory sees it: it asks for no token.
pub struct Relay {
    api: Router,
    runtime: Handle,
}

impl Relay {
    /// Requests run on the runtime of the caller, away from the threads that consensus needs.
    pub fn new(api: Router) -> Self {
        Self {
            api,
            runtime: Handle::current(),
        }
    }

    pub(super) async fn call(
        &self,
        request: Request<pb::CallApiRequest>,
    ) -> Result<pb::CallApiResponse, Status> {
        let request = admitted(request)?;
        let answered = self.runtime.spawn(self.api.clone().oneshot(request)).await;
        let Ok(response) = answered.map_err(|_| Status::unknown("the node is stopping"))?;
        let status = response.status().as_u16().into();
        let body = to_bytes(response.into_body(), MESSAGE_BYTES_MAX).await;
        let body = body.map_err(|error| Status::internal(format!("failed to read the response: {error}")))?;
        Ok(pb::CallApiResponse { status, body })
    }
}

/// The HTTP request, with its sender for the audit log.
fn admitted(request: Request<pb::CallApiRequest>) -> Result<http::Request<Body>, Status> {
    let remote = request.extensions().get::<Remote>().copied();
    let Some(Remote {
        address,
        certificate: Some(certificate),
    }) = remote
    else {
        return Err(Status::failed_precondition(
            "without TLS, the cluster port gives no access to tokens, locations or usage: run this command on a node's \
             machine with --data-dir, or pass --url and an access token",
        ));
    };
    let pb::CallApiRequest { method, path, body } = request.into_inner();
    let is_below = |allowed: &str| {
        let rest = path.strip_prefix(allowed);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
    };
    if !PATHS.into_iter().any(is_below) {
        let why = format!("only {} can be requested here", PATHS.join(", "));
        return Err(Status::invalid_argument(why));
    }
    http::Request::builder()
        .method(method.as_str())
        .uri(format!("http://localhost{path}"))
        .header(CONTENT_TYPE, "application/json")
        .extension(RequestContext::of_operator(
            address,
            fingerprint(certificate).into(),
        ))
        .body(Body::from(body))
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn refusal(path: &str, certificate: Option<[u8; 32]>) -> Option<Code> {
        let mut request = Request::new(pb::CallApiRequest {
            method: "GET".into(),
            path: path.into(),
            ..pb::CallApiRequest::default()
        });
        let address = ([192, 0, 2, 1], 5).into();
        request.extensions_mut().insert(Remote { address, certificate });
        admitted(request).err().map(|status| status.code())
    }

    #[test]
    fn only_tokens_and_metrics_are_relayed_and_only_with_a_certificate() {
        for path in [
            "/v1/access-tokens",
            "/v1/access-tokens/ci",
            "/v1/metrics?set=account-ops",
        ] {
            assert_eq!(refusal(path, Some([1; 32])), None, "{path}");
            assert_eq!(refusal(path, None), Some(Code::FailedPrecondition), "{path}");
        }
        for path in ["", "/v1/basins", "/v1/metricsx", "/v1/metrics/a b"] {
            assert_eq!(
                refusal(path, Some([1; 32])),
                Some(Code::InvalidArgument),
                "{path}"
            );
        }
    }
}
