//! Puts operators' commands that change something into the audit.

use millrace_raft::grpc::Remote;
use millrace_server_service::audit::{Actor, Audit, Detail, Subject};
use millrace_server_service::context::RequestContext;
use serde_json::Value;
use tonic::{Code, Request, Status};

/// A command, and who sent it.
pub(super) struct Audited {
    audit: Audit,
    by: Actor,
}

impl Audited {
    pub fn new<R>(audit: Audit, request: &Request<R>) -> Self {
        let remote = request.extensions().get::<Remote>();
        // Calls at the socket in the data directory come through the listener of the API.
        let local = RequestContext::of(request.extensions()).address();
        let by = Actor {
            address: remote.map(|remote| remote.address).or(local),
            certificate: remote.and_then(|remote| remote.certificate).map(fingerprint),
            ..Actor::default()
        };
        Self { audit, by }
    }

    /// Makes the change, and notes it unless it has failed without effect.
    pub async fn change<T>(
        self,
        operation: &'static str,
        arguments: Value,
        change: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let subject = Subject::default().with(Detail::Command { arguments });
        let entry = self.audit.begin(self.by, operation, subject).await;
        entry
            .around(change, |status| status.code() == Code::Unknown)
            .await
    }
}

/// As `openssl x509 -fingerprint -sha256` prints it.
pub(super) fn fingerprint(hash: [u8; 32]) -> Box<str> {
    hash.map(|byte| format!("{byte:02X}")).join(":").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_is_known_by_address_and_certificate() {
        let address = ([192, 0, 2, 1], 5).into();
        let mut request = Request::new(());
        request.extensions_mut().insert(Remote {
            address,
            certificate: Some([0x0a; 32]),
        });
        let by = Audited::new(Audit::default(), &request).by;
        assert_eq!(by.address, Some(address));
        assert_eq!(by.certificate, Some(["0A"; 32].join(":").into()));
    }
}
