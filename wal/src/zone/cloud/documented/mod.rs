//! For tests: stores on this machine that answer as S3, Google Cloud Storage and Azure Blob Storage are documented to,
//! also in bad weather. Emulators leave out what makes clients fail: pages without keys, lost answers, busy servers.
//!
//! Nothing is durable, and nobody is asked who he is.

mod azure;
mod bucket;
#[cfg(test)]
mod proxy_tests;
#[cfg(test)]
mod tests;
mod xml;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Method};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use url::form_urlencoded;

use self::bucket::Bucket;
use super::server::Server;
pub use super::server::{HttpResponse, Request, answer, refusal};

/// Whose documentation a store keeps to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cloud {
    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/>
    S3,
    /// <https://cloud.google.com/storage/docs/xml-api/overview>
    Google,
    /// <https://learn.microsoft.com/rest/api/storageservices/blob-service-rest-api>
    Azure,
}

/// What may happen at any time, according to the same documents.
#[derive(Debug, Clone, Copy)]
pub struct Weather {
    /// Keys on one page of a listing. Between any two pages is one without keys.
    pub page_len: usize,
    /// One of so many requests is refused because the store is busy. Conditional creates are spared.
    pub busy_each: Option<usize>,
    /// Of so many conditional creates, and as many ends of uploads in parts, one is carried out and answered with an
    /// error.
    pub lost_each: Option<usize>,
}

impl Weather {
    pub const FAIR: Self = Self {
        page_len: 1000,
        busy_each: None,
        lost_each: None,
    };
}

/// One bucket, which is there from the start. It ends with the value.
pub struct DocumentedStore {
    cloud: Cloud,
    server: Server,
    bucket: Arc<Mutex<Bucket>>,
}

impl DocumentedStore {
    pub async fn start(cloud: Cloud, weather: Weather) -> Self {
        Self::behind(cloud, weather, |_| None).await
    }

    /// `proxy` sees each request first, and may change it or answer it.
    pub async fn behind(
        cloud: Cloud,
        weather: Weather,
        proxy: impl Fn(&mut Request) -> Option<HttpResponse> + Send + Sync + 'static,
    ) -> Self {
        let bucket = Arc::new(Mutex::new(Bucket::new(weather.page_len)));
        let service = Service {
            cloud,
            weather,
            bucket: bucket.clone(),
            others: AtomicUsize::new(0),
            commits: AtomicUsize::new(0),
        };
        Self {
            cloud,
            server: Server::start(move |request| {
                let mut request = request.clone();
                proxy(&mut request).unwrap_or_else(|| service.answer(&request))
            })
            .await,
            bucket,
        }
    }

    /// The URL by which [`open_url`](crate::zone::open_url) finds it, to which settings may be added.
    pub fn url(&self, prefix: &str) -> String {
        let address = self.server.address();
        match self.cloud {
            Cloud::S3 => format!(
                "s3://bucket/{prefix}?region=x&access_key_id=a&secret_access_key=b&allow_http=true&endpoint=http://{address}"
            ),
            Cloud::Google => {
                format!("gs://bucket/{prefix}?bearer_token=a&allow_http=true&base_url=http://{address}")
            }
            Cloud::Azure => format!(
                "az://bucket/{prefix}?account_name=a&access_key=Yg==&allow_http=true&endpoint=http://{address}"
            ),
        }
    }

    pub fn keys(&self) -> Vec<String> {
        self.bucket.lock().objects.keys().cloned().collect()
    }

    /// The bucket as somebody would leave it who deletes it by mistake.
    pub fn delete_bucket(&self) {
        self.bucket.lock().is_gone = true;
    }

    pub fn requests(&self) -> Vec<Request> {
        self.server.requests()
    }
}

struct Service {
    cloud: Cloud,
    weather: Weather,
    bucket: Arc<Mutex<Bucket>>,
    others: AtomicUsize,
    commits: AtomicUsize,
}

impl Service {
    fn answer(&self, request: &Request) -> HttpResponse {
        let asked = Asked::new(request);
        let is_turn = |count: &AtomicUsize, each: Option<usize>| {
            each.is_some_and(|each| count.fetch_add(1, Ordering::Relaxed) % each == each - 1)
        };
        if !asked.is_create() && is_turn(&self.others, self.weather.busy_each) {
            let mut busy = self.refusal(503, "SlowDown", "ServerBusy");
            busy.headers_mut()
                .insert("retry-after", HeaderValue::from_static("1"));
            return busy;
        }
        if asked.is_damaged() {
            return self.refusal(400, "BadDigest", "Md5Mismatch");
        }
        let mut bucket = self.bucket.lock();
        let done = match self.cloud {
            Cloud::S3 | Cloud::Google => xml::served(self.cloud, &mut bucket, &asked),
            Cloud::Azure => azure::served(&mut bucket, &asked),
        };
        let is_commit = (asked.is_create() || asked.ends_upload()) && done.status().is_success();
        if is_commit && is_turn(&self.commits, self.weather.lost_each) {
            return self.refusal(500, "InternalError", "InternalError");
        }
        done
    }

    fn refusal(&self, status: u16, in_xml: &str, in_azure: &str) -> HttpResponse {
        match self.cloud {
            Cloud::S3 | Cloud::Google => super::server::refusal(status, in_xml),
            Cloud::Azure => azure::refusal(status, in_azure),
        }
    }
}

/// A request, taken apart.
struct Asked<'a> {
    method: &'a Method,
    /// Empty for the bucket itself.
    key: String,
    query: BTreeMap<String, String>,
    request: &'a Request,
}

impl<'a> Asked<'a> {
    fn new(request: &'a Request) -> Self {
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        Self {
            method: &request.method,
            key: key(path),
            query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
            request,
        }
    }

    fn body(&self) -> Bytes {
        self.request.body.clone()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.request.headers.get(name)?.to_str().ok()
    }

    fn query(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    fn is_damaged(&self) -> bool {
        let body = &self.request.body;
        let md5 = || BASE64_STANDARD.encode(Md5::digest(body));
        let crc = || {
            format!(
                "crc32c={}",
                BASE64_STANDARD.encode(crc32c::crc32c(body).to_be_bytes())
            )
        };
        self.header("content-md5").is_some_and(|sent| sent != md5())
            || self.header("x-goog-hash").is_some_and(|sent| sent != crc())
    }

    fn is_create(&self) -> bool {
        self.header("if-none-match") == Some("*") || self.header("x-goog-if-generation-match") == Some("0")
    }

    fn ends_upload(&self) -> bool {
        let ends = *self.method == Method::POST && self.query.contains_key("uploadId");
        ends || self.query("comp") == Some("blocklist")
    }
}

/// What follows the bucket in a path.
fn key(path: &str) -> String {
    let path = path.trim_start_matches('/');
    let key = path.split_once('/').map_or("", |(_, key)| key);
    percent_decode_str(key).decode_utf8_lossy().into_owned()
}

/// An object, or the part of it that a request names.
fn read(asked: &Asked<'_>, object: &Bytes, outside: HttpResponse) -> HttpResponse {
    let (status, body, range) = match asked.header("range") {
        None => (200, object.clone(), None),
        Some(range) => match bucket::within(range, object.len()) {
            Some(range) => (206, object.slice(range.clone()), Some(range)),
            None => return outside,
        },
    };
    let len = body.len();
    let mut answer = answer(status, body);
    let headers = answer.headers_mut();
    // Also to `HEAD`, for an empty object.
    headers.insert("content-length", len.into());
    headers.insert(
        "last-modified",
        HeaderValue::from_static("Thu, 01 Jan 2026 00:00:00 GMT"),
    );
    if let Some(range) = range {
        let range = format!("bytes {}-{}/{}", range.start, range.end - 1, object.len());
        headers.insert("content-range", range.parse().expect("a good header"));
    }
    answer
}
