//! HTTP clients for tests. `reqwest`'s own constructors panic unless a rustls provider is installed.

use reqwest::{Client, ClientBuilder, IntoUrl, Response};

/// Trusts only the certificates that the test adds, so it does not read the system's for every client.
pub fn builder() -> ClientBuilder {
    // It fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Client::builder().tls_certs_only([])
}

pub fn new() -> Client {
    builder().build().expect("an HTTP client")
}

/// Sends one GET request on a new connection.
pub async fn get(url: impl IntoUrl) -> reqwest::Result<Response> {
    new().get(url).send().await
}
