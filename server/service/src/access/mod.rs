//! The operations of the service, as one caller may use them. Every protocol comes in here.
//!
//! ```text
//!  http, grpc ─► Entrance: who is it? ─► Access: may they? which stream do they mean? ─► service
//!                                        Access: what may they see of the answer?     ◄─┘
//! ```
//!
//! Each method does what that of [`Frontend`] with its name does. Without tokens there is nothing to it.

mod account;
mod ahead;
mod connection;
mod import;
mod links;
mod records;
mod streams;
mod usage;

use std::net::SocketAddr;
use std::sync::Arc;

use http::{Extensions, HeaderMap};
use millrace_api::access::{Names, Operation, Right};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;

pub use self::connection::{ConnectionUser, User};
pub use self::links::{LinkExpiry, ReadLink};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::Held;
use millrace_server_base::socket::{PeerAddr, PeerCertificate};

use crate::audit::{Actor, Audit, Subject};
use crate::auth::{Auth, Caller, Ending};
use crate::operations::types::ListRequest;
use crate::operations::{Frontend, page_limit};
use crate::traffic::{Code, Exchange};

/// Where callers come in.
#[derive(Clone)]
pub struct Entrance {
    pub frontend: Arc<Frontend>,
    pub auth: Auth,
}

impl Entrance {
    /// Lets in who sends a request with these headers. The rest is for the audit, in case that they are refused.
    pub async fn admit(
        &self,
        headers: &HeaderMap,
        request: &Extensions,
        operation: Option<Operation>,
    ) -> Result<Access, ServiceError> {
        self.access(self.caller(headers, request, operation).await?, request)
    }

    /// Who sends a request with these headers.
    pub async fn caller(
        &self,
        headers: &HeaderMap,
        request: &Extensions,
        operation: Option<Operation>,
    ) -> Result<Caller, ServiceError> {
        if let Some(exchange) = request.get::<Exchange>() {
            exchange.routed(operation);
        }
        let caller = self.auth.caller(headers).await;
        if let Err(error) = &caller {
            if *error == crate::auth::missing() {
                Exchange::of(request).lacks_token();
            }
            self.audit_refusal(request, operation, error);
        }
        caller
    }

    /// Records that a sender without valid credentials was refused.
    fn audit_refusal(&self, request: &Extensions, operation: Option<Operation>, error: &ServiceError) {
        let by = Actor {
            address: address(request),
            ..Actor::default()
        };
        let audit = self.frontend.audit();
        audit.refused(&by, operation, Subject::default, error);
    }

    /// For a request whose sender was looked at before: it has their [`Caller`].
    pub fn admitted(&self, request: &Extensions) -> Result<Access, ServiceError> {
        match (&self.auth, request.get::<Caller>()) {
            (Auth::Open, _) => self.access(Caller::anybody(), request),
            (Auth::Tokens(_), Some(caller)) => self.access(caller.clone(), request),
            (Auth::Tokens(_), None) => Err(crate::auth::missing()),
        }
    }

    fn access(&self, caller: Caller, request: &Extensions) -> Result<Access, ServiceError> {
        connection::claim(request, &caller);
        let exchange = Exchange::of(request);
        if let Some(token) = caller.token_id() {
            exchange.made_with(token);
        }
        let caller = caller.at(request);
        Ok(Access {
            frontend: self.frontend.clone(),
            _open: self.frontend.memory().open(caller.client())?,
            caller,
            address: address(request),
            certificate: request.get::<PeerCertificate>().cloned(),
            import: None,
            link_deadline: None,
            exchange,
        })
    }
}

fn address(request: &Extensions) -> Option<SocketAddr> {
    request.get::<PeerAddr>().map(|peer| peer.0)
}

/// The service for one caller. Cheap to clone.
#[derive(Clone)]
pub struct Access {
    frontend: Arc<Frontend>,
    /// The request counts as open until the last clone is gone.
    _open: Option<Held>,
    caller: Caller,
    address: Option<SocketAddr>,
    certificate: Option<PeerCertificate>,
    /// The import that the request names.
    import: Option<StreamId>,
    /// When the read link of the request expires.
    link_deadline: Option<Instant>,
    exchange: Exchange,
}

impl Access {
    /// Refuses a list before it is built, if the caller's share of memory has no room for a full page.
    fn require_room_for(&self, request: &ListRequest) -> Result<(), ServiceError> {
        const ITEM_BYTES: usize = 512;
        self.responses()
            .lease_now(page_limit(request.limit) * ITEM_BYTES)
            .map(drop)
    }

    /// Resolves when a request or a session has to end early, with the error that says why: the node stops, or the
    /// caller's token is not valid any more. Cancel safe.
    pub async fn ended(&self) -> ServiceError {
        tokio::select! {
            () = self.frontend.drained() => ServiceError::draining(),
            why = self.ending() => why,
        }
    }

    /// Resolves when the caller's token or read link is not valid any more.
    pub fn ending(&self) -> Ending {
        self.caller.ending().or_at(self.link_deadline)
    }

    /// Resolves when draining begins. Cancel safe.
    pub async fn drained(&self) {
        self.frontend.drained().await;
    }

    /// Notes the error that a session ends with, for protocols that send it in the body of the response.
    pub fn session_failed(&self, code: Code) {
        self.exchange.failed(code);
    }

    pub(crate) fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// An error of the service as the caller may see it.
    pub fn told(&self, error: ServiceError) -> ServiceError {
        self.caller.told(error)
    }

    /// The whole name of a stream, if the caller may do this there.
    fn enter(
        &self,
        operation: Operation,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamName, ServiceError> {
        let stream = self.caller.whole(stream)?;
        self.may(operation, Some(basin), Some(&stream), None)?;
        Ok(stream)
    }

    /// Refuses an operation that the caller may not do there, or not any more. The stream's name is whole.
    fn may(
        &self,
        operation: Operation,
        basin: Option<&BasinName>,
        stream: Option<&StreamName>,
        access_token: Option<&AccessTokenId>,
    ) -> Result<(), ServiceError> {
        if let Some(basin) = basin {
            self.exchange.names(basin, stream);
        }
        let allowed = self.caller.check();
        let allowed = allowed.and_then(|()| self.caller.may(operation, basin, stream, access_token));
        let allowed = allowed.and_then(|()| self.leave_audit_alone(operation, basin));
        if let Err(error) = &allowed {
            let subject = || subject(basin, stream, access_token);
            let audit = self.frontend.audit();
            audit.refused(&self.actor(), Some(operation), subject, error);
        }
        allowed
    }

    /// The audit is read by operators alone, and changed by nobody but the nodes.
    fn leave_audit_alone(&self, operation: Operation, basin: Option<&BasinName>) -> Result<(), ServiceError> {
        let denied = |why: &str| Err(ServiceError::new(ErrorCode::PermissionDenied, why));
        match basin {
            Some(basin) if !self.frontend.audit().is_in(basin) => Ok(()),
            None => Ok(()),
            Some(_) if !self.caller.is_operator() => denied("only operators can access the audit basin"),
            Some(_) if operation.right() == Right::Write => {
                denied("the audit basin is read-only; to change its retention, set audit-retention")
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether lists leave the basin out.
    fn is_hidden(&self, basin: &str) -> bool {
        self.frontend.audit().is_in(basin) && !self.caller.is_operator()
    }

    /// Has the service do something for the caller.
    ///
    /// Not an `async fn`, whose future would have room for the request twice.
    fn asked<F: Future>(&self, request: F) -> TaskLocalFuture<(Actor, Caller), F> {
        Audit::asked_by((self.actor(), self.caller.clone()), request)
    }

    /// The caller, as the audit names them.
    fn actor(&self) -> Actor {
        Actor {
            token: self.caller.token_id().cloned(),
            address: self.address,
            certificate: self.certificate.as_ref().map(|it| Box::from(&*it.0)),
        }
    }
}

fn subject(
    basin: Option<&BasinName>,
    stream: Option<&StreamName>,
    access_token: Option<&AccessTokenId>,
) -> Subject {
    Subject {
        basin: basin.cloned(),
        stream: stream.cloned(),
        access_token: access_token.cloned(),
        detail: None,
    }
}

/// Narrows a list to these names. `None` if it has nothing then.
fn narrowed(request: ListRequest, names: &Names) -> Option<ListRequest> {
    let prefix = match names {
        Names::Exact(only) if only.is_empty() => return None,
        Names::Exact(only) | Names::Prefix(only) => only,
    };
    if request.prefix.starts_with(prefix.as_str()) {
        // Of a single name nothing but itself.
        return (names.contain(&request.prefix) || matches!(names, Names::Prefix(_))).then_some(request);
    }
    prefix.starts_with(&request.prefix).then(|| ListRequest {
        prefix: prefix.clone(),
        ..request
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_no_more_than_the_names_of_a_scope() {
        let asked = |prefix: &str| ListRequest {
            prefix: prefix.into(),
            ..ListRequest::default()
        };
        let prefix =
            |names: &Names, asked_for| narrowed(asked(asked_for), names).map(|request| request.prefix);
        let of = Names::Prefix("ab".into());
        for (asked, shown) in [
            ("", Some("ab")),
            ("a", Some("ab")),
            ("abc", Some("abc")),
            ("b", None),
        ] {
            assert_eq!(prefix(&of, asked).as_deref(), shown, "{asked}");
        }
        let one = Names::Exact("ab".into());
        for (asked, shown) in [("", Some("ab")), ("ab", Some("ab")), ("abc", None), ("b", None)] {
            assert_eq!(prefix(&one, asked).as_deref(), shown, "{asked}");
        }
        assert_eq!(prefix(&Names::Exact(String::new()), ""), None);
        assert_eq!(prefix(&Names::all(), "x").as_deref(), Some("x"));
    }
}
