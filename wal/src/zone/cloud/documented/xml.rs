//! S3, and the API of Google that is like it.

use http::{HeaderValue, Method};

use super::super::leftovers::elements;
use super::super::server::{HttpResponse, answer, refusal};
use super::bucket::Bucket;
use super::{Asked, Cloud, read};

/// Every part of an upload but the last has at least so many bytes.
const PART_LEN_MIN: usize = 5 << 20;

pub fn served(cloud: Cloud, bucket: &mut Bucket, asked: &Asked<'_>) -> HttpResponse {
    if bucket.is_gone {
        return refusal(404, "NoSuchBucket");
    }
    let key = asked.key.as_str();
    let upload = asked.query("uploadId");
    match (asked.method, upload) {
        // The bucket has neither versioning nor soft delete.
        (&Method::GET, _) if asked.query("softDeleted").is_some() => answer(
            400,
            r#"{"error": {"message": "Soft delete policy is required to list soft-deleted versions"}}"#,
        ),
        (&Method::GET, _) if asked.query("versions").is_some() => match cloud {
            Cloud::Google => answer(200, "{}"),
            _ => answer(200, "<ListVersionsResult></ListVersionsResult>"),
        },
        (&Method::GET, _) if asked.query("uploads").is_some() => {
            answer(200, "<ListMultipartUploadsResult></ListMultipartUploadsResult>")
        }
        (&Method::GET, _) if key.is_empty() => listing(bucket, asked),
        (&Method::GET | &Method::HEAD, _) => match bucket.objects.get(key) {
            Some(object) => of(cloud, read(asked, object, refusal(416, "InvalidRange"))),
            None => refusal(404, "NoSuchKey"),
        },
        (&Method::PUT, Some(id)) => {
            let number = asked.query("partNumber").unwrap_or_default().to_owned();
            match bucket.upload(key, id) {
                Some(parts) => {
                    parts.insert(number, asked.body());
                    answer(200, "")
                }
                None => refusal(404, "NoSuchUpload"),
            }
        }
        (&Method::PUT, None) if is_create(cloud, asked) => {
            if bucket.create(key, asked.body()) {
                of(cloud, answer(200, ""))
            } else {
                refusal(412, "PreconditionFailed")
            }
        }
        (&Method::PUT, None) => {
            bucket.objects.insert(key.to_owned(), asked.body());
            of(cloud, answer(200, ""))
        }
        (&Method::POST, Some(id)) => completed(bucket, asked, id),
        (&Method::POST, None) if asked.query("uploads").is_some() => {
            let id = bucket.begin(key);
            let begun = format!(
                "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
            );
            answer(200, begun)
        }
        (&Method::DELETE, Some(id)) => {
            if bucket.abort(key, id) {
                answer(204, "")
            } else {
                refusal(404, "NoSuchUpload")
            }
        }
        (&Method::DELETE, None) => match (bucket.objects.remove(key), cloud) {
            (None, Cloud::Google) => refusal(404, "NoSuchKey"),
            _ => answer(204, ""),
        },
        _ => refusal(501, "NotImplemented"),
    }
}

/// Each knows its own condition, and ignores the other's.
fn is_create(cloud: Cloud, asked: &Asked<'_>) -> bool {
    match cloud {
        Cloud::Google => asked.header("x-goog-if-generation-match") == Some("0"),
        _ => asked.header("if-none-match") == Some("*"),
    }
}

/// Google gives every object a generation.
fn of(cloud: Cloud, mut answer: HttpResponse) -> HttpResponse {
    if cloud == Cloud::Google {
        let generation = HeaderValue::from_static("1767225600000000");
        answer.headers_mut().insert("x-goog-generation", generation);
    }
    answer
}

fn completed(bucket: &mut Bucket, asked: &Asked<'_>, id: &str) -> HttpResponse {
    let body = asked.body();
    let names: Vec<String> = between(&String::from_utf8_lossy(&body), "PartNumber");
    let Some(parts) = bucket.upload(&asked.key, id) else {
        return refusal(404, "NoSuchUpload");
    };
    let is_small = |name: &String| parts.get(name).is_some_and(|part| part.len() < PART_LEN_MIN);
    if names.iter().rev().skip(1).any(is_small) {
        return refusal(400, "EntityTooSmall");
    }
    if bucket.complete(&asked.key, id, &names) {
        answer(
            200,
            "<CompleteMultipartUploadResult><ETag>\"1\"</ETag></CompleteMultipartUploadResult>",
        )
    } else {
        refusal(400, "InvalidPart")
    }
}

fn listing(bucket: &Bucket, asked: &Asked<'_>) -> HttpResponse {
    let page = bucket.page(
        asked.query("prefix").unwrap_or_default(),
        asked.query("start-after"),
        asked.query("continuation-token"),
    );
    let mut xml = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?><ListBucketResult>");
    for (key, len) in page.keys {
        xml += &format!(
            "<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>\"1\"</ETag>\
             <Size>{len}</Size></Contents>"
        );
    }
    xml += &format!("<IsTruncated>{}</IsTruncated>", page.next.is_some());
    if let Some(next) = page.next {
        xml += &format!("<NextContinuationToken>{next}</NextContinuationToken>");
    }
    answer(200, xml + "</ListBucketResult>")
}

/// What stands in each element of this name.
pub fn between(xml: &str, name: &str) -> Vec<String> {
    elements(xml, name).map(str::to_owned).collect()
}
