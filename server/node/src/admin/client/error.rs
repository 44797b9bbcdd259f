//! Failed admin calls, classified by their gRPC code and the transport's error.

use millrace_api::printable;
use millrace_raft::grpc::Lost;
use tonic::{Code, Status};

use super::Reach;
use crate::admin::pb;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    WrongCluster,
    /// The node's release lacks the call, or the address has no admin service.
    Unsupported,
    Invalid,
    NotFound,
    /// The state of the cluster does not allow the request.
    Refused,
    /// The request may have been applied, and may succeed if it is repeated.
    Transient,
    /// The leader cannot reach the node that it should add. That node may still be starting.
    NewNodeUnreachable,
    Other,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}{}", .remedy.as_ref().map(|remedy| format!(" ({remedy})")).unwrap_or_default())]
pub struct CallError {
    pub kind: Failure,
    pub message: String,
    remedy: Option<String>,
}

const HANDSHAKE_REMEDY: &str = "use --cluster-plain if the node runs without TLS; otherwise check that the \
                                certificates belong to its cluster";
const UNSUPPORTED_REMEDY: &str = "check that this is the node's cluster address, not its HTTP API address, and \
                                  that its release supports this command";

fn closed_early_remedy(reach: &Reach) -> &'static str {
    match reach.tls {
        None => "if the node requires TLS, set --cluster-tls-ca, --cluster-tls-cert and --cluster-tls-key",
        Some(_) => "the node may have rejected the client certificate",
    }
}

impl CallError {
    pub fn new(kind: Failure, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            remedy: None,
        }
    }

    pub(super) fn from_status(status: &Status, reach: &Reach) -> Self {
        let kind = match status.code() {
            // The cluster port denies an admin call for no other reason.
            Code::PermissionDenied if reach.socket().is_none() => Failure::WrongCluster,
            Code::Unimplemented => Failure::Unsupported,
            Code::InvalidArgument => Failure::Invalid,
            Code::NotFound => Failure::NotFound,
            Code::FailedPrecondition => Failure::Refused,
            Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => {
                Failure::Transient
            }
            _ => Failure::Other,
        };
        let source = std::error::Error::source(status);
        let message = match (source, status.message()) {
            _ if kind == Failure::Unsupported && reach.socket().is_some() => {
                "the node is a member of a cluster, or its release does not support this command".into()
            }
            (Some(source), _) => source.to_string(),
            (None, "") => format!("{:?}", status.code()),
            (None, message) => printable::line(message),
        };
        let remedy = match (kind, source.and_then(|source| source.downcast_ref())) {
            _ if reach.socket().is_some() => None,
            (Failure::WrongCluster, _) => Some(format!("--cluster is {:?}", reach.cluster)),
            (Failure::Unsupported, _) => Some(UNSUPPORTED_REMEDY.into()),
            (_, Some(Lost::TlsHandshake(_))) => Some(HANDSHAKE_REMEDY.into()),
            (_, Some(Lost::ClosedEarly(_))) => Some(closed_early_remedy(reach).into()),
            _ => None,
        };
        Self {
            kind,
            message,
            remedy,
        }
    }

    /// Recognizes the leader's own failure to connect to a new node, which every release sends only as text.
    pub(super) fn of_add(mut self, request: &pb::AddRequest, reach: &Reach) -> Self {
        let prefix = format!("node {} at {}: ", request.node, request.address);
        if let (Failure::Transient, Some((_, cause))) = (self.kind, self.message.split_once(&prefix)) {
            self.kind = Failure::NewNodeUnreachable;
            if cause.contains("TLS:") {
                self.remedy = Some(HANDSHAKE_REMEDY.into());
            } else if cause.contains("no answer:") {
                self.remedy = Some(closed_early_remedy(reach).into());
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::Failure::*;
    use super::*;

    fn reach() -> Reach {
        Reach {
            cluster: "eu".into(),
            nodes: vec!["a:9080".into()],
            tls: None,
        }
    }

    #[test]
    fn the_remedy_depends_on_the_type_of_a_failure_and_not_on_its_text() {
        let lost = |lost: fn(_) -> Lost| Status::from_error(Box::new(lost("eof".into())));
        for (status, kind, end) in [
            (Status::permission_denied("no"), WrongCluster, "is \"eu\")"),
            (Status::unimplemented(""), Unsupported, "supports this command)"),
            (lost(Lost::TlsHandshake), Transient, "belong to its cluster)"),
            (lost(Lost::ClosedEarly), Transient, "--cluster-tls-key)"),
            (lost(Lost::Sent), Transient, "eof"),
            (Status::unavailable("S3 needs TLS: use https"), Transient, "https"),
        ] {
            let error = CallError::from_status(&status, &reach());
            assert_eq!(error.kind, kind, "{error}");
            assert!(error.to_string().ends_with(end), "{error}");
        }
    }

    #[test]
    fn an_unreachable_new_node_differs_from_other_failures() {
        let adding = |node, lost: fn(_) -> Lost| {
            let message = format!("node 4 at d:8080: unreachable: {}", lost("eof".into()));
            let address = "d:8080".into();
            let error =
                CallError::new(Transient, message).of_add(&pb::AddRequest { node, address }, &reach());
            (error.kind, error.remedy.is_some())
        };
        assert_eq!(adding(4, Lost::NotSent), (NewNodeUnreachable, false));
        assert_eq!(adding(4, Lost::TlsHandshake), (NewNodeUnreachable, true));
        assert_eq!(adding(4, Lost::ClosedEarly), (NewNodeUnreachable, true));
        assert_eq!(adding(5, Lost::NotSent), (Transient, false));
    }
}
