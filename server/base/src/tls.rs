//! TLS on the client port: the certificate comes from PEM files, or is self-signed for one machine.
//!
//! The cryptography provider is named here and never taken from the process, which may hold several.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::config::TlsConfig;
use crate::text_file;

/// Host names of a self-signed certificate.
const SELF_SIGNED_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Why there is no TLS, for the operator who starts the node.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("failed to read {}: {cause}", path.display())]
    File { path: PathBuf, cause: io::Error },
    #[error("failed to read {what} from {}: {cause}", path.display())]
    Pem {
        what: &'static str,
        path: PathBuf,
        cause: rustls::pki_types::pem::Error,
    },
    #[error("no certificate found in {}", .0.display())]
    NoCertificate(PathBuf),
    #[error("invalid TLS certificate or key: {0}")]
    Unusable(#[from] rustls::Error),
    #[error("failed to generate a self-signed certificate: {0}")]
    SelfSigned(#[from] rcgen::Error),
}

/// The identity that the configuration asks for; `None` without TLS.
pub fn acceptor(config: &TlsConfig) -> Result<Option<Tls>, TlsError> {
    match config {
        TlsConfig::Off => Ok(None),
        TlsConfig::SelfSigned => Tls::self_signed().map(Some),
        TlsConfig::Files { cert, key } => Tls::from_files(cert, key).map(Some),
    }
}

/// A server identity, offering `h2` and `http/1.1` in this order. Clones share it.
#[derive(Clone)]
pub struct Tls {
    config: Arc<ArcSwap<ServerConfig>>,
    certificate: CertificateDer<'static>,
}

impl Tls {
    /// The certificate chain, leaf first, and the private key (PKCS#8, PKCS#1 or SEC1), both PEM.
    pub fn from_files(certificates: &Path, key: &Path) -> Result<Self, TlsError> {
        let read = |read: fn(&Path) -> io::Result<String>, path: &Path| {
            read(path).map_err(|cause| TlsError::File {
                path: path.to_path_buf(),
                cause,
            })
        };
        let in_file = |what, path: &Path| {
            let path = path.to_path_buf();
            move |cause| TlsError::Pem { what, path, cause }
        };
        let pem = read(text_file::read_certificates, certificates)?;
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(in_file("certificates", certificates))?;
        if chain.is_empty() {
            return Err(TlsError::NoCertificate(certificates.to_path_buf()));
        }
        let pem = read(text_file::read_key, key)?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(in_file("the private key", key))?;
        Self::new(chain, key)
    }

    /// A fresh key and a certificate for `localhost`, `127.0.0.1` and `::1`, gone when the process ends.
    pub fn self_signed() -> Result<Self, TlsError> {
        let names: Vec<String> = SELF_SIGNED_NAMES.map(String::from).into();
        let made = rcgen::generate_simple_self_signed(names)?;
        let key =
            PrivateKeyDer::try_from(made.signing_key.serialize_der()).expect("the generator writes PKCS#8");
        Self::new(vec![made.cert.der().clone()], key)
    }

    fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<Self, TlsError> {
        let certificate = chain.first().expect("checked by the callers").clone();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self {
            config: Arc::new(ArcSwap::from_pointee(config)),
            certificate,
        })
    }

    /// New connections get the identity of `new`, through every clone.
    pub fn replace(&self, new: &Self) {
        self.config.store(new.config.load_full());
    }

    /// The certificate that the server started with, for clients that trust only this one.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Call it for each connection: the identity may be [replaced](Self::replace).
    pub fn acceptor(&self) -> tokio_rustls::TlsAcceptor {
        self.config.load_full().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn self_signed_identity_survives_pem_files() {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        std::fs::write(&cert, made.cert.pem()).unwrap();
        std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        let tls = Tls::from_files(&cert, &key).unwrap();
        assert_eq!(tls.certificate(), made.cert.der());
        assert_eq!(
            tls.config.load().alpn_protocols,
            [b"h2".to_vec(), b"http/1.1".to_vec()]
        );
    }

    #[test]
    fn a_certificate_and_a_key_are_read_as_windows_saves_them() {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        let windows = |pem: String| format!("\u{feff}{}", pem.replace("\r\n", "\n").replace('\n', "\r\n"));
        let (certificates, secret) = (
            windows(made.cert.pem()),
            windows(made.signing_key.serialize_pem()),
        );
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for save in [|text: &str| text.as_bytes().to_vec(), utf16] {
            std::fs::write(&cert, save(&certificates)).unwrap();
            std::fs::write(&key, save(&secret)).unwrap();
            let tls = Tls::from_files(&cert, &key).unwrap();
            assert_eq!(tls.certificate(), made.cert.der());
        }
    }

    #[test]
    fn missing_empty_and_foreign_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let empty = dir.path().join("empty.pem");
        std::fs::write(&empty, "").unwrap();
        let absent = dir.path().join("absent.pem");
        for nothing in [&absent, &empty] {
            let refused = Tls::from_files(nothing, nothing);
            assert!(matches!(refused, Err(TlsError::File { .. })), "{nothing:?}");
        }

        let cert = dir.path().join("cert.pem");
        let (a, b) = (
            rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap(),
            rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap(),
        );
        std::fs::write(&cert, a.cert.pem()).unwrap();
        let key = dir.path().join("key.pem");
        std::fs::write(&key, b.signing_key.serialize_pem()).unwrap();
        assert!(matches!(Tls::from_files(&cert, &key), Err(TlsError::Unusable(_))));
        assert!(matches!(
            Tls::from_files(&key, &key),
            Err(TlsError::NoCertificate(_))
        ));
    }
}
