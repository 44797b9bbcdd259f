//! Classifies the failures of admin calls.
//!
//! The protocol has no codes for most of them, and a node reports its own failure to reach another node only as text.
//! No other module interprets those messages.

use tonic::{Code, Status};

use super::client::said;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallFailure {
    WrongCluster,
    Unimplemented,
    TlsHandshake,
    /// The connection was accepted, and ended before its first response.
    NoResponse,
    Other,
}

impl CallFailure {
    pub fn of(status: &Status) -> Self {
        let message = said(status);
        match status.code() {
            Code::PermissionDenied if message.contains("cluster") => Self::WrongCluster,
            Code::Unimplemented => Self::Unimplemented,
            _ if message.contains("TLS:") => Self::TlsHandshake,
            _ if message.contains("no answer:") => Self::NoResponse,
            _ => Self::Other,
        }
    }
}

/// Whether the leader responded that it cannot reach this node.
pub fn leader_cannot_reach(status: &Status, node: u64, address: &str) -> bool {
    said(status).contains(&format!("node {node} at {address}: "))
}

#[cfg(test)]
mod tests {
    use super::CallFailure::*;
    use super::*;

    #[test]
    fn statuses_are_classified() {
        for (status, expected) in [
            (Status::permission_denied("cluster name mismatch"), WrongCluster),
            (Status::permission_denied("forbidden"), Other),
            (Status::unimplemented(""), Unimplemented),
            (Status::unknown("TLS: invalid peer certificate"), TlsHandshake),
            (Status::unknown("no answer: connection closed"), NoResponse),
            (Status::unavailable("the cluster has no leader"), Other),
        ] {
            assert_eq!(CallFailure::of(&status), expected, "{status}");
        }
    }

    #[test]
    fn an_unreachable_node_differs_from_an_unreachable_leader() {
        let relayed = Status::unavailable("temporarily unavailable: node 4 at d:8080: unreachable: refused");
        assert!(leader_cannot_reach(&relayed, 4, "d:8080"));
        assert!(!leader_cannot_reach(&relayed, 5, "d:8080"));
        let timeout = Status::deadline_exceeded("request timed out");
        assert!(!leader_cannot_reach(&timeout, 4, "d:8080"));
    }
}
