//! Errors of a node that joins its cluster.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use millrace_raft::error::MetaError;
use millrace_raft::grpc::TlsError;

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("failed to listen on {addr} for cluster traffic: {cause}")]
    Listen { addr: SocketAddr, cause: io::Error },
    #[error("failed to read {path}: {cause}")]
    File { path: PathBuf, cause: io::Error },
    #[error("invalid cluster TLS identity for this node: {0}")]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Wal(#[from] millrace_wal::WalError),
}

/// Why other nodes would turn this one away, with what mends it.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "the certificate in {} is not valid for {host}, this node's advertised host: issue a certificate \
         for that host, or set another host with --cluster-advertise",
        certificate.display()
    )]
    Name { certificate: PathBuf, host: String },
    #[error(
        "the certificate in {} was not signed by the certificate authority in {}: other nodes would reject this node",
        certificate.display(), authority.display()
    )]
    Authority {
        certificate: PathBuf,
        authority: PathBuf,
    },
    #[error("other nodes would reject the certificate in {}: {cause}", certificate.display())]
    Unusable { certificate: PathBuf, cause: String },
}
