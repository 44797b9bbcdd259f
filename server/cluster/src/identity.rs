//! Reads this node's TLS identity, and checks at startup that other nodes will accept it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use millrace_raft::grpc::{Tls, server_name};
use millrace_server_base::config::{ClusterConfig, TlsFiles};
use millrace_server_base::text_file;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError as Bad, Error, RootCertStore};

use crate::error::{ClusterError, IdentityError};

/// The identity that the files hold.
pub fn read_tls(files: &TlsFiles) -> Result<Tls, ClusterError> {
    let read = |read: fn(&Path) -> io::Result<String>, path: &PathBuf| {
        read(path).map_err(|cause| ClusterError::File {
            path: path.clone(),
            cause,
        })
    };
    let authority = read(text_file::read_certificates, &files.authority)?;
    let certificate = read(text_file::read_certificates, &files.certificate)?;
    let key = read(text_file::read_key, &files.key)?;
    Ok(Tls::from_pem(
        authority.as_bytes(),
        certificate.as_bytes(),
        key.as_bytes(),
    )?)
}

/// Looks at the certificate as those do that this node calls, and those that call it. Whether it has run out is told in
/// the log alone: this machine's clock may be the one that is wrong.
pub fn check(config: &ClusterConfig, now_ms: u64) -> Result<(), ClusterError> {
    let Some(files) = &config.tls else { return Ok(()) };
    // Certificate and key belong together.
    read_tls(files)?;
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
    let mut addresses = [Some(&config.cluster_advertise), config.forward_advertise.as_ref()]
        .into_iter()
        .flatten();
    addresses.try_for_each(|address| check_at(files, address, now))
}

fn check_at(files: &TlsFiles, address: &str, now: UnixTime) -> Result<(), ClusterError> {
    let unusable = |cause: &dyn std::fmt::Display| IdentityError::Unusable {
        certificate: files.certificate.clone(),
        cause: cause.to_string(),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&files.authority)?);
    let roots = Arc::new(roots);
    let chain = certificates(&files.certificate)?;
    let Some((own, between)) = chain.split_first() else {
        return Err(unusable(&"the file contains no certificate").into());
    };
    let host = server_name(address).map_err(|error| unusable(&error))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let as_server = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
    let as_server = as_server.map_err(|error| unusable(&error))?;
    let as_client = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
    let as_client = as_client.map_err(|error| unusable(&error))?;
    let seen = as_server
        .verify_server_cert(own, between, &host, &[], now)
        .map(drop)
        .and_then(|()| as_client.verify_client_cert(own, between, now).map(drop));
    let Err(error) = seen else { return Ok(()) };
    let certificate = files.certificate.clone();
    Err(match &error {
        Error::InvalidCertificate(
            Bad::Expired | Bad::ExpiredContext { .. } | Bad::NotValidYet | Bad::NotValidYetContext { .. },
        ) => {
            tracing::error!(
                certificate = %certificate.display(), %error,
                "the certificate is expired or not yet valid; other nodes will reject this node, unless \
                 this machine's clock is wrong"
            );
            return Ok(());
        }
        Error::InvalidCertificate(Bad::NotValidForName | Bad::NotValidForNameContext { .. }) => {
            let host = host.to_str().into_owned();
            IdentityError::Name { certificate, host }
        }
        Error::InvalidCertificate(Bad::UnknownIssuer | Bad::BadSignature) => IdentityError::Authority {
            certificate,
            authority: files.authority.clone(),
        },
        other => unusable(other),
    }
    .into())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ClusterError> {
    let pem = text_file::read_certificates(path).map_err(|cause| ClusterError::File {
        path: path.to_owned(),
        cause,
    })?;
    // What is no certificate was refused before.
    Ok(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    struct Authority(Issuer<'static, KeyPair>, String);

    fn authority() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Authority(Issuer::new(params, key), pem)
    }

    /// The files of a node that has this name in its certificate.
    fn node(dir: &Path, authority: &Authority, host: &str) -> TlsFiles {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        let signed = params.signed_by(&key, &authority.0).unwrap();
        let write = |name: &str, text: String| {
            let path = dir.join(name);
            fs::write(&path, text).unwrap();
            path
        };
        TlsFiles {
            authority: write("ca.pem", authority.1.clone()),
            certificate: write("node.pem", signed.pem()),
            key: write("node.key", key.serialize_pem()),
        }
    }

    fn refusal(files: &TlsFiles, address: &str) -> Option<String> {
        let now = UnixTime::since_unix_epoch(Duration::from_millis(NOW_MS));
        check_at(files, address, now).err().map(|error| error.to_string())
    }

    #[test]
    fn a_certificate_names_the_host_where_others_reach_the_node() {
        let dir = tempfile::tempdir().unwrap();
        let files = node(dir.path(), &authority(), "a.example");
        assert_eq!(refusal(&files, "a.example:7001"), None);
        let why = refusal(&files, "b.example:7001").unwrap();
        assert!(why.contains("is not valid for b.example"), "{why}");
        let files = node(dir.path(), &authority(), "10.0.0.1");
        assert_eq!(refusal(&files, "10.0.0.1:7001"), None);
        assert!(refusal(&files, "[::1]:7001").unwrap().contains("::1"));
    }

    #[test]
    fn a_certificate_of_another_authority_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = node(dir.path(), &authority(), "a.example");
        let other = dir.path().join("other.pem");
        fs::write(&other, authority().1).unwrap();
        files.authority = other;
        let why = refusal(&files, "a.example:7001").unwrap();
        assert!(
            why.contains("was not signed by the certificate authority in"),
            "{why}"
        );
    }
}
