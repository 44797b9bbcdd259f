//! The operations of the service, as one caller may use them. Every protocol comes in here.
//!
//! ```text
//!  http, grpc ─► Entrance: who is it? ─► Access: may they? which stream do they mean? ─► service
//!                                        Access: what may they see of the answer?     ◄─┘
//! ```
//!
//! Each method does what that of [`Frontend`], [`Accounts`](crate::account::Accounts) or [`Watches`](crate::watches::Watches) with its
//! name does. Without tokens there is nothing to it.

mod account;
mod ahead;
mod clusters;
mod durable;
mod entrance;
mod import;
mod links;
mod queues;
mod records;
mod streams;
mod usage;
mod watches;

use std::sync::Arc;

use millrace_api::access::{Names, Operation, Right};
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_metadata::record::account::Account;
use tokio::time::Instant;

pub use self::ahead::AppendGate;
pub use self::entrance::Entrance;
pub use self::links::{LinkExpiry, ReadLink, link_basin};
pub use crate::connection_user::{ConnectionUser, User};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::Held;

use crate::audit::Subject;
use crate::auth::{Ending, Revocation};
use crate::context::RequestContext;
use crate::operations::types::ListRequest;
use crate::operations::{Frontend, page_limit};
use crate::traffic::{Code, Exchange};

/// The service for one authenticated request. Cheap to clone.
#[derive(Clone)]
pub struct Access {
    frontend: Arc<Frontend>,
    ctx: RequestContext,
    /// The request counts as open until the last clone is gone.
    _open: Option<Held>,
    /// When the read link of the request expires.
    link_deadline: Option<Instant>,
}

/// What a stopping node ends, from first to last.
#[derive(Clone, Copy)]
pub enum Work {
    /// When draining begins, or at once if its forwarder cannot wait.
    LongPoll,
    /// When draining begins.
    Session,
    /// When the node has no time left.
    Request,
}

#[derive(Clone, Copy)]
pub enum Permission {
    Any,
    /// The caller's token or read link.
    Token,
    /// This cluster's membership of the caller's account.
    Membership,
}

impl Access {
    /// Refuses a list before it is built, if the caller's share of memory has no room for a full page.
    fn require_room_for(&self, request: &ListRequest) -> Result<(), ServiceError> {
        const ITEM_BYTES: usize = 512;
        self.responses()
            .lease_now(page_limit(request.limit) * ITEM_BYTES)
            .map(drop)
    }

    /// Resolves when a stopping node ends this kind of work. Cancel safe.
    pub async fn stopping(&self, work: Work) {
        match work {
            Work::LongPoll => self.frontend.wait_ended(&self.ctx).await,
            Work::Session => self.frontend.session_ended(&self.ctx).await,
            Work::Request => self.frontend.lifecycle().refusing().await,
        }
    }

    /// Resolves when this part of the caller's permission is no longer valid.
    pub fn ending(&self, permission: Permission) -> Ending {
        match permission {
            Permission::Any => self.ctx.ending().or_at(self.link_deadline),
            Permission::Token => self.ctx.caller.ending().or_at(self.link_deadline),
            Permission::Membership => self.ctx.membership.iter().fold(Ending::never(), Ending::or),
        }
    }

    /// For a session that waits at the tail without watching [`Self::stopping`].
    pub fn follower_ending(&self) -> Ending {
        let proxy = self.ctx.connection.as_ref().and_then(ConnectionUser::proxy_ends);
        proxy.into_iter().fold(self.ending(Permission::Any), Ending::or)
    }

    /// Resolves at the first of [`Self::stopping`] and [`Self::ending`], with the error for the client. Cancel safe.
    pub async fn interrupted(&self, work: Work) -> ServiceError {
        tokio::select! {
            biased;
            () = self.stopping(work) => ServiceError::draining(),
            why = self.ending(Permission::Any) => why,
        }
    }

    /// Notes the error that a session ends with, for protocols that send it in the body of the response.
    pub fn session_failed(&self, code: Code) {
        self.ctx.exchange.failed(code);
    }

    pub(crate) fn revocation(&self) -> &Revocation {
        &self.ctx.revocation
    }

    pub(crate) fn exchange(&self) -> &Exchange {
        &self.ctx.exchange
    }

    /// An error of the service as the caller may see it.
    pub fn redact_error(&self, error: ServiceError) -> ServiceError {
        self.ctx.caller.redact_error(error)
    }

    /// The whole name of a stream, if the caller may do this there.
    fn enter(
        &self,
        operation: Operation,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamName, ServiceError> {
        let stream = self.ctx.caller.whole(stream)?;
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
            self.ctx.exchange.names(basin, stream);
        }
        let allowed = self.ctx.caller.check();
        let allowed = allowed.and_then(|()| self.ctx.caller.may(operation, basin, stream, access_token));
        let allowed = allowed.and_then(|()| self.leave_audit_alone(operation, basin));
        if let Err(error) = &allowed {
            self.audit_refusal(operation, || subject(basin, stream, access_token), error);
        }
        allowed
    }

    /// The audit is read by operators alone, and changed by nobody but the nodes.
    fn leave_audit_alone(&self, operation: Operation, basin: Option<&BasinName>) -> Result<(), ServiceError> {
        match basin {
            Some(basin) if self.frontend.audit().is_in(basin) => self.may_in_audit_basin(operation),
            _ => Ok(()),
        }
    }

    fn may_in_audit_basin(&self, operation: Operation) -> Result<(), ServiceError> {
        let denied = |why: &str| Err(ServiceError::new(ErrorCode::PermissionDenied, why));
        if !self.ctx.caller.is_operator() {
            denied("only operators can access the audit basin")
        } else if operation.right() == Right::Write {
            denied("the audit basin is read-only; to change its retention, set audit-retention")
                .map_err(|error| error.with_reason(ErrorReason::AuditReadOnly))
        } else {
            Ok(())
        }
    }

    /// Whether it is the audit basin of any location.
    fn is_audit_basin(&self, basin: &str) -> bool {
        let is_audit = |account: Arc<Account>| {
            account
                .roster
                .clusters
                .iter()
                .any(|it| it.audit.as_deref() == Some(basin))
        };
        self.frontend.audit().is_in(basin)
            || self
                .frontend
                .clusters
                .account()
                .ok()
                .flatten()
                .is_some_and(is_audit)
    }

    /// Whether lists leave the basin out.
    fn is_hidden(&self, basin: &str) -> bool {
        !self.ctx.caller.is_operator() && self.is_audit_basin(basin)
    }

    fn audit_refusal(&self, operation: Operation, subject: impl FnOnce() -> Subject, error: &ServiceError) {
        self.frontend
            .audit
            .refused(&self.ctx.actor(), Some(operation), subject, error);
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
