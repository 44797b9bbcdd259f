//! The HTTP client for the collector, with the certificates that OpenTelemetry's variables name.
//!
//! Platforms set these variables for every process, so an unusable one is a warning and never stops a start.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use reqwest::{Certificate, Client, ClientBuilder, Identity};
use url::Url;

use crate::text_file;

/// How long the collector may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn client(collector: &Url) -> reqwest::Result<Client> {
    client_by(collector, |name| std::env::var(name).ok())
}

fn client_by(collector: &Url, variable: impl Fn(&str) -> Option<String>) -> reqwest::Result<Client> {
    // It fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let option = |name: &str| {
        let for_traces = variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"));
        for_traces.or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
    };
    let authorities = option("CERTIFICATE").and_then(|path| usable("CERTIFICATE", authorities(&path)));
    let authorities = authorities.unwrap_or_default();
    let identity = match (option("CLIENT_CERTIFICATE"), option("CLIENT_KEY")) {
        (None, None) => None,
        (certificate, key) => usable("CLIENT_CERTIFICATE", identity(certificate, key)),
    };
    let builder = || {
        let builder = Client::builder().timeout(ANSWER_TIMEOUT);
        identity
            .clone()
            .into_iter()
            .fold(builder, ClientBuilder::identity)
    };
    builder().tls_certs_merge(authorities).build().or_else(|_| {
        if collector.scheme() == "https" {
            tracing::warn!(
                "no CA certificates were found to verify the trace collector with: install the \
                 ca-certificates package, or set OTEL_EXPORTER_OTLP_CERTIFICATE or SSL_CERT_FILE"
            );
        }
        builder().tls_certs_only([]).build()
    })
}

fn usable<T>(option: &str, read: Result<T, Box<dyn Error>>) -> Option<T> {
    read.inspect_err(|error| tracing::warn!(%error, "ignoring OTEL_EXPORTER_OTLP_{option}"))
        .ok()
}

fn authorities(path: &str) -> Result<Vec<Certificate>, Box<dyn Error>> {
    let pem = read(text_file::read_certificates, path)?;
    let authorities = Certificate::from_pem_bundle(pem.as_bytes())?;
    // Only a client checks their contents.
    let tried = Client::builder().tls_certs_only(authorities.clone()).build();
    tried.map_err(|_| format!("invalid certificate in {path}"))?;
    Ok(authorities)
}

fn identity(certificate: Option<String>, key: Option<String>) -> Result<Identity, Box<dyn Error>> {
    let (certificate, key) = certificate
        .zip(key)
        .ok_or("it must be set together with OTEL_EXPORTER_OTLP_CLIENT_KEY")?;
    let chain = read(text_file::read_certificates, &certificate)?;
    let pem = format!("{chain}\n{}", read(text_file::read_key, &key)?);
    let identity = Identity::from_pem(pem.as_bytes())?;
    let tried = Client::builder().tls_certs_only([]).identity(identity.clone());
    tried
        .build()
        .map_err(|_| format!("the key in {key} does not match the certificate in {certificate}"))?;
    Ok(identity)
}

fn read(read: fn(&Path) -> std::io::Result<String>, path: &str) -> Result<String, String> {
    read(Path::new(path)).map_err(|error| format!("failed to read {path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Env;
    use crate::tls::Tls;

    #[tokio::test]
    async fn the_named_certificate_is_trusted_and_unusable_files_are_ignored() {
        let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".into()]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        std::fs::write(&cert, made.cert.pem()).unwrap();
        std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        let tls = Tls::from_files(&cert, &key).unwrap();
        let network = Env::system().network;
        let listener = network.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let url: Url = format!("https://{}", listener.local_addr().unwrap())
            .parse()
            .unwrap();
        let (handshakes, mut completed) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((io, _)) = listener.accept().await {
                let accepted = tls.acceptor().accept(io).await;
                handshakes.send(accepted.is_ok()).unwrap();
                open.push(accepted);
            }
        });
        for (file, trusted) in [(cert, true), (dir.path().join("absent.pem"), false)] {
            let variable = |name: &str| name.ends_with("CERTIFICATE").then(|| file.display().to_string());
            let client = client_by(&url, variable).unwrap();
            let request = tokio::spawn(client.get(url.clone()).send());
            assert_eq!(completed.recv().await, Some(trusted));
            request.abort();
        }
    }
}
