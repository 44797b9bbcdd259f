//! Adds a checksum to every upload, so that the store rejects one that was damaged on its way.
//!
//! The client library can send only the newer checksums of AWS, which many compatible servers ignore or reject. Those
//! and Azure get `Content-MD5`, which also satisfies Object Lock. It is a signed header, so the request is signed again.

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use millrace_api::bug::{Bug, planted};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};

/// Bytes that are hashed before other tasks get a turn.
const STEP_BYTES: usize = 256 << 10;

/// The checksum of an upload, as far as it is computed.
pub struct UploadChecksum(State);

enum State {
    Md5(Md5),
    Crc32c(u32),
}

impl UploadChecksum {
    pub fn md5() -> Self {
        Self(State::Md5(Md5::new()))
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            State::Md5(hash) => hash.update(bytes),
            State::Crc32c(crc) => *crc = crc32c::crc32c_append(*crc, bytes),
        }
    }

    /// The name and value of the header to send.
    pub fn header(self) -> Option<(&'static str, String)> {
        let header = match self.0 {
            State::Md5(hash) => ("content-md5", BASE64_STANDARD.encode(hash.finalize())),
            State::Crc32c(crc) => (
                "x-goog-hash",
                format!("crc32c={}", BASE64_STANDARD.encode(crc.to_be_bytes())),
            ),
        };
        (!planted(Bug::UploadUnchecked)).then_some(header)
    }
}

/// The API of a store, with the credentials that sign its requests.
#[derive(Debug, Clone)]
pub(super) enum Api {
    S3(AwsCredentialProvider),
    Google,
    Azure(AzureCredentialProvider),
}

/// A client whose uploads have a checksum.
#[derive(Debug)]
pub(super) struct Checksummed(pub HttpClient, pub Api);

#[async_trait]
impl HttpService for Checksummed {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Self(client, api) = self;
        let has_checksum = request
            .headers()
            .keys()
            .any(|name| name.as_str().starts_with("x-amz-checksum-"));
        if request.method() != Method::PUT || has_checksum {
            return client.execute(request).await;
        }
        let mut checksum = match api {
            Api::S3(_) | Api::Azure(_) => UploadChecksum::md5(),
            Api::Google => UploadChecksum(State::Crc32c(0)),
        };
        let (mut body, mut hashed) = (request.body().clone(), 0);
        while let Some(frame) = body.frame().await {
            for step in frame?.into_data().unwrap_or_default().chunks(STEP_BYTES) {
                checksum.update(step);
                hashed += step.len();
                if hashed >= STEP_BYTES {
                    hashed = 0;
                    tokio::task::yield_now().await;
                }
            }
        }
        if let Some((name, value)) = checksum.header() {
            request
                .headers_mut()
                .insert(name, HeaderValue::try_from(value).expect("base64 is ASCII"));
        }
        let signed = api.sign_again(&mut request).await;
        signed.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        client.execute(request).await
    }
}

impl Api {
    /// Replaces a signature by one for the same region or account. Tokens do not depend on the headers.
    pub async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let header = |name: &str| {
            let value = request.headers().get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().to_owned()
        };
        let (signature, body_hash) = (header("authorization"), header("x-amz-content-sha256"));
        match self {
            Self::S3(credentials) => {
                // Credential=KEY/DATE/REGION/s3/aws4_request, …
                let Some(region) = signature.rsplit('/').nth(2) else {
                    return Ok(());
                };
                let byte = |at: usize| u8::from_str_radix(body_hash.get(2 * at..2 * at + 2)?, 16).ok();
                let digest: Option<Vec<u8>> = (0..32).map(byte).collect();
                AwsAuthorizer::new(&*credentials.get_credential().await?, "s3", region)
                    .with_sign_payload(digest.is_some())
                    .try_authorize(request, digest.as_deref())
            }
            Self::Azure(credentials) => {
                let Some((account, _)) = signature
                    .strip_prefix("SharedKey ")
                    .and_then(|rest| rest.split_once(':'))
                else {
                    return Ok(());
                };
                request.headers_mut().remove(AUTHORIZATION);
                AzureAuthorizer::new(&*credentials.get_credential().await?, account).try_authorize(request)
            }
            Self::Google => Ok(()),
        }
    }
}
