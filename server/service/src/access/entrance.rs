//! Authentication. It is the only way for a protocol to get an [`Access`], and so to the service.

use std::sync::Arc;

use http::request::Parts;
use millrace_api::access::Operation;
use millrace_server_base::compression_budget::CompressionBudget;
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::Memory;
use millrace_server_base::traces::TraceParent;

use super::{Access, User};
use crate::audit::Subject;
use crate::auth::{Auth, Caller, Secret};
use crate::context::RequestContext;
use crate::ending::EndSignal;
use crate::operations::Frontend;

#[derive(Clone)]
pub struct Entrance {
    pub(super) frontend: Arc<Frontend>,
    pub auth: Auth,
}

impl Entrance {
    pub fn new(frontend: Arc<Frontend>, auth: Auth) -> Self {
        Self { frontend, auth }
    }

    pub fn memory(&self) -> &Memory {
        self.frontend.memory()
    }

    pub fn compression_budget(&self) -> &CompressionBudget {
        &self.frontend.compression_budget
    }

    /// Checks the request's token. `operation` is that of the route, for the metrics and the audit log.
    pub async fn authenticate(
        &self,
        request: &Parts,
        operation: Option<Operation>,
    ) -> Result<Access, ServiceError> {
        let exchange = &RequestContext::of(&request.extensions).exchange;
        exchange.routed(operation);
        let caller = self.auth.caller(&request.headers).await.inspect_err(|error| {
            if Secret::of_request(&request.headers).is_none() {
                exchange.lacks_token();
            }
            self.audit_refusal(request, operation, error);
        })?;
        self.access(caller, request)
    }

    /// Records that a sender without valid credentials was refused.
    pub(super) fn audit_refusal(&self, request: &Parts, operation: Option<Operation>, error: &ServiceError) {
        let by = RequestContext::of(&request.extensions).actor();
        self.frontend
            .audit
            .refused(&by, operation, Subject::default, error);
    }

    /// Completes the context, and counts the request and its connection as the caller's.
    pub(super) fn access(&self, caller: Caller, request: &Parts) -> Result<Access, ServiceError> {
        let ctx = RequestContext::of(&request.extensions).clone();
        self.access_with(ctx, caller, matches!(self.auth, Auth::Operator), request)
    }

    /// Refuses a client that this cluster must not serve. Its operator still needs a way in, and to see why.
    pub(super) fn access_with(
        &self,
        mut ctx: RequestContext,
        caller: Caller,
        is_operator: bool,
        request: &Parts,
    ) -> Result<Access, ServiceError> {
        let (clusters, has_token) = (&self.frontend.clusters, caller.token_id().is_some());
        let is_exempt = || match request.uri.path() {
            "/metrics" => true,
            "/v1/account" | "/v1/cell" => caller.is_root() && (has_token || !clusters.requires_tokens()),
            _ => false,
        };
        if !is_operator {
            let admitted = clusters.admit(has_token);
            ctx.membership = Some(admitted.or_else(|why| is_exempt().then(EndSignal::default).ok_or(why))?);
        }
        if let Some(connection) = ctx.connection.take_if(|it| it.proxy_ends().is_none()) {
            connection.set(caller.token_id().cloned().map_or(User::Anybody, User::Token));
        }
        if let Some(token) = caller.token_id() {
            ctx.exchange.made_with(token);
        }
        if self.frontend.tracer.is_on() {
            ctx.trace_parent = TraceParent::of(&request.headers);
        }
        ctx.revocation.watch(&caller);
        ctx.caller = caller;
        ctx.holds = Some(Arc::default());
        Ok(Access {
            frontend: self.frontend.clone(),
            _open: self.memory().open(ctx.client(), request)?,
            ctx,
            link_deadline: None,
        })
    }
}
