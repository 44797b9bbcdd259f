//! Azure Blob Storage.

use http::{HeaderValue, Method};

use super::super::server::{HttpResponse, answer};
use super::bucket::Bucket;
use super::xml::between;
use super::{Asked, key, read};

/// Blocks have no upload of their own: all that are not committed belong to the blob.
const UNCOMMITTED: &str = "";
/// The version of the API that can begin a listing anywhere. Earlier ones do not know the parameter.
const STARTS_ANYWHERE: &str = "2026-02-06";
const BATCH_MAX: usize = 256;

/// The code is in a header, too, since an answer to `HEAD` has no body.
pub fn refusal(status: u16, code: &str) -> HttpResponse {
    let xml = format!(
        "<?xml version=\"1.0\" encoding=\"utf-8\"?><Error><Code>{code}</Code><Message>no</Message></Error>"
    );
    let mut refusal = answer(status, xml);
    let code = code.parse().expect("a good header");
    refusal.headers_mut().insert("x-ms-error-code", code);
    refusal
}

pub fn served(bucket: &mut Bucket, asked: &Asked<'_>) -> HttpResponse {
    if bucket.is_gone {
        return refusal(404, "ContainerNotFound");
    }
    let key = asked.key.as_str();
    match (asked.method, asked.query("comp")) {
        (&Method::GET, Some("list")) => listing(bucket, asked),
        (&Method::POST, Some("batch")) => batch(bucket, asked),
        (&Method::GET | &Method::HEAD, None) => match bucket.objects.get(key) {
            Some(blob) => read(asked, blob, refusal(416, "InvalidRange")),
            None => refusal(404, "BlobNotFound"),
        },
        (&Method::PUT, Some("block")) => {
            let id = asked.query("blockid").unwrap_or_default().to_owned();
            bucket.begin_as(key, UNCOMMITTED).insert(id, asked.body());
            answer(201, "")
        }
        (&Method::PUT, Some("blocklist")) => {
            let body = asked.body();
            let ids = between(&String::from_utf8_lossy(&body), "Uncommitted");
            if bucket.complete(key, UNCOMMITTED, &ids) {
                answer(201, "")
            } else {
                refusal(400, "InvalidBlockList")
            }
        }
        (&Method::PUT, None) if asked.header("x-ms-blob-type") == Some("BlockBlob") => {
            if asked.header("if-none-match") != Some("*") {
                bucket.objects.remove(key);
            }
            if bucket.create(key, asked.body()) {
                bucket.abort(key, UNCOMMITTED);
                answer(201, "")
            } else {
                refusal(409, "BlobAlreadyExists")
            }
        }
        (&Method::DELETE, None) => match bucket.objects.remove(key) {
            Some(_) => answer(202, ""),
            None => refusal(404, "BlobNotFound"),
        },
        _ => refusal(400, "InvalidQueryParameterValue"),
    }
}

fn listing(bucket: &Bucket, asked: &Asked<'_>) -> HttpResponse {
    let knows_start = asked
        .header("x-ms-version")
        .is_some_and(|version| version >= STARTS_ANYWHERE);
    let start = asked.query("startFrom").filter(|_| knows_start);
    let prefix = asked.query("prefix").unwrap_or_default();
    let marker = asked.query("marker").filter(|marker| !marker.is_empty());
    let mut page = bucket.page(prefix, start, marker);
    // Unlike elsewhere, the blob itself is listed, too.
    if let (Some(start), None) = (start, marker)
        && let Some(blob) = bucket.objects.get(start)
        && start.starts_with(prefix)
    {
        page.keys.insert(0, (start.to_owned(), blob.len()));
    }
    let mut xml = String::from("<?xml version=\"1.0\" encoding=\"utf-8\"?><EnumerationResults><Blobs>");
    for (key, len) in page.keys {
        xml += &format!(
            "<Blob><Name>{key}</Name><Properties><Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified>\
             <Etag>0x1</Etag><Content-Length>{len}</Content-Length><Content-Type>application/octet-stream</Content-Type>\
             <BlobType>BlockBlob</BlobType></Properties></Blob>"
        );
    }
    xml += &match page.next {
        Some(next) => format!("</Blobs><NextMarker>{next}</NextMarker></EnumerationResults>"),
        None => "</Blobs><NextMarker /></EnumerationResults>".to_owned(),
    };
    answer(200, xml)
}

/// Deletes that came together, each with an answer of its own.
fn batch(bucket: &mut Bucket, asked: &Asked<'_>) -> HttpResponse {
    let body = asked.body();
    let body = String::from_utf8_lossy(&body);
    let deletes: Vec<&str> = body
        .lines()
        .filter_map(|line| line.strip_prefix("DELETE ")?.split(' ').next())
        .collect();
    if !(1..=BATCH_MAX).contains(&deletes.len()) {
        return refusal(400, "InvalidInput");
    }
    let mut parts = String::new();
    for (at, path) in deletes.into_iter().enumerate() {
        let said = match bucket.objects.remove(&key(path)) {
            Some(_) => "202 Accepted",
            None => "404 The specified blob does not exist.",
        };
        parts += &format!(
            "--batchresponse_1\r\nContent-Type: application/http\r\nContent-ID: {at}\r\n\r\n\
             HTTP/1.1 {said}\r\nx-ms-version: 2023-11-03\r\n\r\n\r\n"
        );
    }
    let mut answer = answer(202, parts + "--batchresponse_1--\r\n");
    let kind = HeaderValue::from_static("multipart/mixed; boundary=batchresponse_1");
    answer.headers_mut().insert("content-type", kind);
    answer
}
