//! What a connection tells about its other end.

use std::net::SocketAddr;

use sha2::{Digest, Sha256};

/// An extension of every call that is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote {
    pub address: SocketAddr,
    /// SHA-256 of the certificate that it showed; `None` without TLS.
    pub certificate: Option<[u8; 32]>,
}

impl Remote {
    pub(super) fn new(address: SocketAddr, tls: Option<&rustls::ServerConnection>) -> Self {
        let own = tls.and_then(|tls| tls.peer_certificates()?.first());
        Self {
            address,
            certificate: own.map(|certificate| Sha256::digest(certificate).into()),
        }
    }
}
