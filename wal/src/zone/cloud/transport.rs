//! How a store is reached: over plain HTTP or TLS, and which certificate authorities are trusted.

use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{Certificate, ClientConfigKey, ClientOptions, Error};
use url::Url;

use super::StoreError;
use super::answers::CheckedAnswers;
use super::checksum::{Api, Checksummed};
use super::settings::{is_on, last};

/// The `store` of the error for a machine without CA certificates. Its text has no secret in it.
pub(super) const NO_AUTHORITIES: &str = "TLS";

/// Makes the HTTP clients of one store, including those that fetch its credentials.
#[derive(Debug, Clone)]
pub(super) struct Connector {
    /// The store itself is reached without TLS.
    plain: bool,
    /// Trusted in addition to the system's.
    authorities: Vec<Certificate>,
}

impl Connector {
    /// For the store at `endpoint`, or at its cloud's own address. An `http://` endpoint adds `allow_http` to `known`.
    pub fn new<K: PartialEq + Copy>(
        endpoint: Option<&str>,
        known: &mut Vec<(K, String)>,
        allow_http: K,
    ) -> Result<Self, StoreError> {
        let plain = endpoint.map_or(Ok(false), is_plain)?;
        if plain {
            if !last(known, allow_http).is_none_or(is_on) {
                return Err(StoreError::Invalid(
                    "the endpoint is http://, but allow_http is not true in the URL or the environment \
                     (such as AWS_ALLOW_HTTP): remove that setting, or use an https:// endpoint"
                        .into(),
                ));
            }
            known.push((allow_http, "true".into()));
        }
        let authorities = Vec::new();
        Ok(Self { plain, authorities })
    }

    /// For a store whose client knows by itself that it is reached without TLS.
    pub fn plain() -> Self {
        Self {
            plain: true,
            authorities: Vec::new(),
        }
    }

    /// Also trusts the authorities in the file that `AWS_CA_BUNDLE` names. The variable may be meant for another
    /// program, so an unusable file is only a warning.
    pub fn trusting(mut self, bundle: Option<&str>) -> Self {
        if let Some(path) = bundle {
            match read_bundle(path) {
                Ok(authorities) => self.authorities = authorities,
                Err(error) => tracing::warn!(path, error, "ignoring AWS_CA_BUNDLE: failed to read it"),
            }
        }
        self
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = with_authorities(options.clone(), &self.authorities);
        let client = match ReqwestConnector::default().connect(&options) {
            Ok(client) => client,
            Err(_) => {
                // If this works, all that was missing is the system's CA certificates.
                let client = without_system_authorities(options)?;
                if !self.plain {
                    return Err(Error::Generic {
                        store: NO_AUTHORITIES,
                        source: "no CA certificates were found to verify the store with: install the \
                                 ca-certificates package, or set SSL_CERT_FILE to a PEM file"
                            .into(),
                    });
                }
                client
            }
        };
        Ok(client)
    }
}

/// Makes the clients that talk to the store itself, and not to a credential service.
#[derive(Debug, Clone)]
pub(super) struct StoreConnector(pub Connector, pub Api);

impl HttpConnector for StoreConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = HttpClient::new(CheckedAnswers(self.0.connect(options)?, self.1.clone()));
        Ok(HttpClient::new(Checksummed(client, self.1.clone())))
    }
}

/// Whether the HTTP client accepts this value for an option.
pub(super) fn accepts(option: ClientConfigKey, value: &str) -> bool {
    let options = ClientOptions::new().with_config(option, value);
    without_system_authorities(options).is_ok()
}

fn is_plain(endpoint: &str) -> Result<bool, StoreError> {
    match Url::parse(endpoint).as_ref().map(Url::scheme) {
        Ok("http") => Ok(true),
        Ok("https") => Ok(false),
        // The value may hold a password.
        _ => Err(StoreError::Invalid(
            "the endpoint must be a URL that starts with http:// or https://: check the store's URL and \
             variables such as AWS_ENDPOINT_URL_S3 and AWS_ENDPOINT_URL"
                .into(),
        )),
    }
}

fn read_bundle(path: &str) -> Result<Vec<Certificate>, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    let pem = millrace_api::text::decode_pem(&bytes);
    let authorities = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
    let options = with_authorities(ClientOptions::new(), &authorities);
    if authorities.is_empty() || without_system_authorities(options).is_err() {
        return Err("expected CA certificates in PEM format".into());
    }
    Ok(authorities)
}

fn with_authorities(options: ClientOptions, authorities: &[Certificate]) -> ClientOptions {
    let authorities = authorities.iter().cloned();
    authorities.fold(options, ClientOptions::with_root_certificate)
}

fn without_system_authorities(options: ClientOptions) -> object_store::Result<HttpClient> {
    // It fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    ReqwestConnector::default().connect(&options.with_no_system_certificates(true))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::server::{Server, refusal};
    use crate::zone::{PreflightError, ReadRange, StoreEnvOptions, StoreError, open_url, preflight};

    const S3: &str = "s3://bucket?region=x&access_key_id=a&secret_access_key=b";

    fn options(env: &[(&str, &str)]) -> StoreEnvOptions {
        let env = env.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        StoreEnvOptions {
            env: env.collect(),
            ..StoreEnvOptions::default()
        }
    }

    #[tokio::test]
    async fn an_http_endpoint_needs_no_further_setting() {
        let server = Server::start(|_| refusal(404, "NoSuchKey")).await;
        let endpoint = format!("http://{}", server.address());
        let azure = format!("az://container?account_name=a&access_key=Yg==&endpoint={endpoint}");
        let google = format!("gs://bucket?bearer_token=a&base_url={endpoint}");
        for (url, variable) in [
            (S3, "AWS_ENDPOINT_URL_S3"),
            (S3, "AWS_ENDPOINT_URL"),
            (azure.as_str(), "UNUSED"),
            (google.as_str(), "UNUSED"),
        ] {
            let store = open_url(url, &options(&[(variable, endpoint.as_str())])).unwrap();
            assert_eq!(store.get("key", ReadRange::Full).await, Ok(None), "{url}");
        }
        assert_eq!(server.requests().len(), 4);
    }

    #[test]
    fn an_endpoint_that_can_never_work_is_refused() {
        for (further, remedy) in [
            ("endpoint=localhost:9", "https://"),
            ("endpoint=127.0.0.1:9", "https://"),
            ("endpoint=tcp://hidden@127.0.0.1:9", "https://"),
            ("endpoint=http://127.0.0.1:9&allow_http=false", "allow_http"),
        ] {
            let error = open_url(&format!("{S3}&{further}"), &options(&[])).unwrap_err();
            let is_named = |why: &str| why.contains(remedy) && !why.contains("hidden");
            assert!(
                matches!(&error, StoreError::Invalid(why) if is_named(why)),
                "{error}"
            );
        }
    }

    #[test]
    fn variables_of_other_programs_are_ignored_but_the_url_is_strict() {
        let url = format!("{S3}&endpoint=http://127.0.0.1:9");
        let foreign = options(&[
            ("AWS_TIMEOUT", "30"),
            ("AWS_CONNECT_TIMEOUT", "5"),
            ("AWS_CHECKSUM_ALGORITHM", "CRC32"),
            ("AWS_REQUEST_PAYER", "owner"),
            ("AWS_UNSIGNED_PAYLOAD", "auto"),
            ("AWS_S3_EXPRESS", "auto"),
            ("AWS_CA_BUNDLE", "/absent.pem"),
        ]);
        assert!(open_url(&url, &foreign).is_ok());
        assert!(open_url(&format!("{url}&timeout=30"), &options(&[])).is_err());
    }

    #[tokio::test]
    async fn tls_to_a_plain_port_ends_a_start_but_a_running_node_retries() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        tokio::spawn(async move {
            while let Ok((mut connection, _)) = listener.accept().await {
                let _ = connection.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
                let _ = connection.read_to_end(&mut Vec::new()).await;
            }
        });
        let url = format!("{S3}&endpoint=https://{address}&disable_system_certificates=true");
        let store = open_url(&url, &options(&[])).unwrap();
        let error = preflight(store.at_startup("test"), 1).await.unwrap_err();
        assert!(error.to_string().contains("use http://"), "{error}");
        assert!(matches!(error, PreflightError::Store(error) if error.retryable()));
    }
}
