//! Lists what a bucket keeps besides its objects: old versions, soft-deleted objects and unfinished uploads.
//!
//! The client library has no calls for these listings. So each is sent as a read of a placeholder key that carries a
//! [`BucketRequest`], and gets its real URL on the way out. It thus has the library's endpoint, credentials and retries.

use std::time::Duration;

use http::header::{CONTENT_LENGTH, ETAG, LAST_MODIFIED};
use millrace_api::segment::SEGMENT_PREFIX;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore};
use url::Url;

use super::checksum::Api;
use crate::zone::failure::{bad_request, declined, error_code, explain};
use crate::zone::{Leftover, StoreError, UNRECOVERED_PREFIX, with_timeout};

/// The keys of the objects that hold records.
const RECORD_PREFIXES: [&str; 3] = [SEGMENT_PREFIX, "wal/", UNRECOVERED_PREFIX];
const PLACEHOLDER: &str = "listing";
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The most uploads that are reported.
const UPLOADS_MAX: usize = 1000;
/// Google's refusal to list soft-deleted objects while soft delete is off.
const NO_SOFT_DELETE: &str = "Soft delete policy is required";

/// One listing of one cloud's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectVersions.html>
    S3Versions,
    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListMultipartUploads.html>, which Google has too.
    S3Uploads,
    /// <https://cloud.google.com/storage/docs/json_api/v1/objects/list>
    GoogleVersions,
    GoogleSoftDeleted,
    /// <https://learn.microsoft.com/rest/api/storageservices/list-blobs>
    AzureVersions,
    AzureSoftDeleted,
    AzureUploads,
}

type Query = Vec<(&'static str, String)>;

#[derive(Default)]
struct Page {
    found: Vec<String>,
    /// The parameters that select the next page. Empty on the last.
    next: Query,
}

/// The result of a listing that did not fail.
enum Listed<T> {
    Answered(T),
    /// Why the store does not provide it.
    Declined(String),
}

/// The objects of one store in a bucket.
pub struct Bucket<'a> {
    pub client: &'a dyn ObjectStore,
    pub prefix: &'a str,
    /// An object was seen to have a version ID.
    pub keeps_versions: bool,
}

impl Bucket<'_> {
    pub async fn leftovers(&self, listings: &[Listing]) -> Result<Vec<Leftover>, StoreError> {
        let mut leftovers = Vec::new();
        for &listing in listings {
            let (what, remedy) = listing.describe();
            match self.list(listing).await? {
                Listed::Answered(found) => leftovers.extend(found.into_iter().map(|entry| {
                    let text = format!("{what}, such as {entry}; {remedy}");
                    if listing.is_of_uploads() {
                        Leftover::Upload(text)
                    } else {
                        Leftover::Found(text)
                    }
                })),
                Listed::Declined(why) if self.keeps_versions && listing.is_of_versions() => {
                    leftovers.push(Leftover::Unconfirmed(format!(
                        "{what}, which the bucket keeps but does not list ({why}); {remedy}"
                    )));
                }
                Listed::Declined(why) => {
                    leftovers.push(Leftover::Unchecked(format!(
                        "{what}, which the bucket does not list ({why})"
                    )));
                }
            }
        }
        Ok(leftovers)
    }

    /// One example, or every upload: the caller has to tell running ones from abandoned ones.
    async fn list(&self, listing: Listing) -> Result<Listed<Vec<String>>, StoreError> {
        let limit = if listing.is_of_uploads() { UPLOADS_MAX } else { 1 };
        let mut found = Vec::new();
        for prefix in RECORD_PREFIXES {
            let mut position = Query::new();
            while found.len() < limit {
                let mut query = listing.query();
                query.push(("prefix", format!("{}{prefix}", self.prefix)));
                query.extend(position.clone());
                let page = match with_timeout(PAGE_TIMEOUT, self.page(listing, query)).await? {
                    Listed::Answered(page) => page,
                    Listed::Declined(why) if found.is_empty() => return Ok(Listed::Declined(why)),
                    Listed::Declined(_) => break,
                };
                found.extend(page.found);
                if page.next.is_empty() {
                    break;
                }
                if page.next == position {
                    return Err(StoreError::Retry("the store repeats a page of a listing".into()));
                }
                position = page.next;
            }
        }
        found.truncate(limit);
        Ok(Listed::Answered(found))
    }

    async fn page(&self, listing: Listing, query: Query) -> Result<Listed<Page>, StoreError> {
        let mut options = GetOptions::default();
        options.extensions.insert(BucketRequest { listing, query });
        let read = async {
            self.client
                .get_opts(&Path::from(PLACEHOLDER), options)
                .await?
                .bytes()
                .await
        };
        match read.await {
            Ok(body) => listing.parse(&String::from_utf8_lossy(&body)),
            Err(error) if bad_request(&error).is_some_and(|body| body.contains(NO_SOFT_DELETE)) => {
                Ok(Listed::Answered(Page::default()))
            }
            Err(error) => declined(&error)
                .map(Listed::Declined)
                .ok_or_else(|| explain(&error)),
        }
    }
}

impl Listing {
    pub(super) fn of_scheme(scheme: &str) -> &'static [Self] {
        match scheme {
            "s3" => &[Self::S3Versions, Self::S3Uploads],
            "gs" => &[Self::GoogleVersions, Self::GoogleSoftDeleted, Self::S3Uploads],
            _ => &[Self::AzureVersions, Self::AzureSoftDeleted, Self::AzureUploads],
        }
    }

    fn is_of_versions(self) -> bool {
        matches!(
            self,
            Self::S3Versions | Self::GoogleVersions | Self::AzureVersions
        )
    }

    fn is_of_uploads(self) -> bool {
        matches!(self, Self::S3Uploads | Self::AzureUploads)
    }

    fn is_json(self) -> bool {
        matches!(self, Self::GoogleVersions | Self::GoogleSoftDeleted)
    }

    /// What it finds, and the remedy.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::S3Versions | Self::GoogleVersions | Self::AzureVersions => (
                "old versions of objects",
                "turn versioning off, and delete the old versions",
            ),
            Self::GoogleSoftDeleted | Self::AzureSoftDeleted => (
                "soft-deleted objects",
                "turn soft delete off, and wait for its retention to pass",
            ),
            Self::S3Uploads => (
                "unfinished uploads",
                "abort them, or wait for a lifecycle rule to do so",
            ),
            Self::AzureUploads => (
                "unfinished uploads",
                "delete these uncommitted blobs, or wait a week",
            ),
        }
    }

    fn query(self) -> Query {
        const FIELDS: (&str, &str) = ("fields", "items(name,timeDeleted),nextPageToken");
        let azure = |include| vec![("restype", "container"), ("comp", "list"), ("include", include)];
        let query = match self {
            Self::S3Versions => vec![("versions", "")],
            Self::S3Uploads => vec![("uploads", "")],
            Self::GoogleVersions => vec![("versions", "true"), FIELDS],
            Self::GoogleSoftDeleted => vec![("softDeleted", "true"), FIELDS],
            // A version can be soft-deleted too. Accounts with a hierarchical namespace have no versions.
            Self::AzureVersions => azure("deleted,versions"),
            Self::AzureSoftDeleted => azure("deleted"),
            Self::AzureUploads => azure("uncommittedblobs"),
        };
        query
            .into_iter()
            .map(|(name, value)| (name, value.to_owned()))
            .collect()
    }

    fn parse(self, body: &str) -> Result<Listed<Page>, StoreError> {
        let is_complete = match self {
            Self::S3Versions => body.contains("</ListVersionsResult>"),
            Self::S3Uploads => body.contains("</ListMultipartUploadsResult>"),
            Self::GoogleVersions | Self::GoogleSoftDeleted => body.trim_end().ends_with('}'),
            _ => body.contains("</EnumerationResults>"),
        };
        if let Some(code) = error_code(body) {
            // S3 may send `200 OK` before it fails.
            return Err(StoreError::Retry(format!("a listing failed with {code}")));
        }
        if !is_complete {
            // Some servers ignore parameters that they do not know, and list the objects.
            return Ok(Listed::Declined("it sends another kind of response".into()));
        }
        let is_truncated = element(body, "IsTruncated") == Some("true");
        let key = ("key-marker", element(body, "NextKeyMarker"));
        let markers = match self {
            Self::S3Versions | Self::S3Uploads if !is_truncated => vec![],
            Self::S3Versions => vec![key, ("version-id-marker", element(body, "NextVersionIdMarker"))],
            Self::S3Uploads => vec![key, ("upload-id-marker", element(body, "NextUploadIdMarker"))],
            Self::GoogleVersions | Self::GoogleSoftDeleted => {
                vec![("pageToken", field(body, "nextPageToken"))]
            }
            _ => vec![("marker", element(body, "NextMarker"))],
        };
        // Google may escape the padding of its base64 tokens.
        let given = |(name, value): (_, Option<&str>)| Some((name, value?.replace("\\u003d", "=")));
        let next: Query = markers.into_iter().filter_map(given).collect();
        if is_truncated && next.is_empty() {
            return Ok(Listed::Declined("its listing is truncated".into()));
        }
        let entries: Vec<&str> = match self {
            Self::S3Versions => elements(body, "Version").collect(),
            Self::S3Uploads => elements(body, "Upload").collect(),
            Self::GoogleVersions | Self::GoogleSoftDeleted => body.split('{').collect(),
            _ => elements(body, "Blob").collect(),
        };
        let found = entries.into_iter().filter(|entry| self.is_leftover(entry));
        let found = found.filter_map(|entry| self.name(entry)).collect();
        Ok(Listed::Answered(Page { found, next }))
    }

    /// Most listings have the live objects too.
    fn is_leftover(self, entry: &str) -> bool {
        let has = |name, value| element(entry, name) == Some(value);
        match self {
            Self::S3Versions => has("IsLatest", "false"),
            Self::S3Uploads | Self::GoogleSoftDeleted => true,
            Self::GoogleVersions => field(entry, "timeDeleted").is_some(),
            Self::AzureVersions => element(entry, "VersionId").is_some() && !has("IsCurrentVersion", "true"),
            Self::AzureSoftDeleted => has("Deleted", "true"),
            // A blob has no length until its blocks are committed, and none of ours is empty.
            Self::AzureUploads => has("Content-Length", "0") && !has("ResourceType", "directory"),
        }
    }

    fn name(self, entry: &str) -> Option<String> {
        let key = match self {
            Self::S3Versions | Self::S3Uploads => element(entry, "Key"),
            Self::GoogleVersions | Self::GoogleSoftDeleted => field(entry, "name"),
            _ => element(entry, "Name"),
        }?;
        Some(element(entry, "UploadId").map_or_else(|| key.to_owned(), |id| format!("{key} (upload {id})")))
    }
}

/// The content of each XML element of this name. Keys and markers have no characters that need escaping.
pub(super) fn elements<'a>(xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (open, close, mut rest) = (format!("<{name}>"), format!("</{name}>"), xml);
    std::iter::from_fn(move || {
        let (content, after) = rest.split_once(&open)?.1.split_once(&close)?;
        rest = after;
        Some(content)
    })
}

/// The first of them, unless it is empty.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    elements(xml, name).next().filter(|content| !content.is_empty())
}

/// The first JSON string with this name, unless it is empty.
fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let value = json.split_once(&format!("\"{name}\""))?.1.split('"').nth(1);
    value.filter(|value| !value.is_empty())
}

/// Turns the read of the placeholder into a request to its bucket.
#[derive(Clone)]
pub(super) struct BucketRequest {
    listing: Listing,
    query: Query,
}

impl BucketRequest {
    /// A successful response looks like an object whose bytes are the listing.
    pub async fn send(
        self,
        mut read: HttpRequest,
        client: &HttpClient,
        api: &Api,
    ) -> Result<HttpResponse, HttpError> {
        let url = Url::parse(&read.uri().to_string()).map_err(unsendable)?;
        *read.uri_mut() = self.url(url).as_str().parse().map_err(unsendable)?;
        api.sign_again(&mut read).await.map_err(unsendable)?;
        let (head, body) = client.execute(read).await?.into_parts();
        if !head.status.is_success() {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let body = body.bytes().await?;
        let object = http::Response::builder()
            .header(ETAG, "\"listing\"")
            .header(LAST_MODIFIED, "Thu, 01 Jan 1970 00:00:00 GMT")
            .header(CONTENT_LENGTH, body.len());
        object.body(body.into()).map_err(unsendable)
    }

    /// Keeps the query of the read, which may have a shared access signature.
    fn url(&self, mut url: Url) -> Url {
        let mut path = url
            .path()
            .trim_end_matches(PLACEHOLDER)
            .trim_end_matches('/')
            .to_owned();
        if self.listing.is_json()
            && let Some((base, bucket)) = path.rsplit_once('/')
        {
            path = format!("{base}/storage/v1/b/{bucket}/o");
        }
        url.set_path(&path);
        url.query_pairs_mut().extend_pairs(&self.query);
        url
    }
}

fn unsendable(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::documented::{Cloud, DocumentedStore, HttpResponse, Weather, answer, refusal};
    use super::*;
    use crate::zone::{ReadRange, StoreEnvOptions, ZoneStore, open_url};

    /// A store whose responses to requests that contain `asked` are replaced.
    async fn open(
        cloud: Cloud,
        asked: &'static str,
        respond: impl Fn(&str) -> HttpResponse + Send + Sync + 'static,
    ) -> (DocumentedStore, Arc<dyn ZoneStore>) {
        let bucket = DocumentedStore::behind(cloud, Weather::FAIR, move |request| {
            request.path.contains(asked).then(|| respond(&request.path))
        });
        let bucket = bucket.await;
        let store = open_url(&bucket.url("p"), &StoreEnvOptions::default()).unwrap();
        (bucket, store)
    }

    const AZURE: &str = "/bucket?restype=container&comp=list&include=";

    /// The first page has only a live object and a marker, and the second has the leftover.
    #[tokio::test]
    async fn each_kind_of_leftover_is_found_on_a_later_page() {
        let xml = |root: &str, pages: [String; 2]| pages.map(|page| format!("<{root}>{page}</{root}>"));
        let azure = |live: &str, left: &str| {
            let first = format!("<Blob><Name>live</Name>{live}</Blob><NextMarker>next</NextMarker>");
            xml(
                "EnumerationResults",
                [
                    first,
                    format!("<Blob><Name>left</Name>{left}</Blob><NextMarker />"),
                ],
            )
        };
        let more = "<IsTruncated>true</IsTruncated><NextKeyMarker>next</NextKeyMarker>";
        let versions = [
            format!(
                "{more}<Version><Key>live</Key><IsLatest>true</IsLatest></Version>\
                 <DeleteMarker><Key>marker</Key><IsLatest>false</IsLatest></DeleteMarker>"
            ),
            "<Version><Key>left</Key><IsLatest>false</IsLatest></Version>".into(),
        ];
        let upload = "<Upload><Key>left</Key><UploadId>7</UploadId></Upload>";
        let uploads = xml("ListMultipartUploadsResult", [more.into(), upload.into()]);
        let google = [
            r#"{"nextPageToken": "next", "items": [{"name": "live"}]}"#,
            r#"{"items": [{"name": "live"}, {"name": "left", "timeDeleted": "2026-01-01T00:00:00Z"}]}"#,
        ];
        let soft = [r#"{"nextPageToken":"next"}"#, r#"{"items":[{"name":"left"}]}"#];
        let current = "<VersionId>2</VersionId><IsCurrentVersion>true</IsCurrentVersion>";
        let directory = "<Content-Length>0</Content-Length><ResourceType>directory</ResourceType>";
        for (cloud, asked, pages, what) in [
            (
                Cloud::S3,
                "/bucket?versions=&",
                xml("ListVersionsResult", versions),
                "old versions",
            ),
            (Cloud::S3, "/bucket?uploads=&", uploads.clone(), "unfinished"),
            (Cloud::Google, "/bucket?uploads=&", uploads, "unfinished"),
            (
                Cloud::Google,
                "/storage/v1/b/bucket/o?versions=true",
                google.map(String::from),
                "old versions",
            ),
            (
                Cloud::Google,
                "/storage/v1/b/bucket/o?softDeleted=true",
                soft.map(String::from),
                "soft-deleted",
            ),
            (
                Cloud::Azure,
                "=deleted%2Cversions&",
                azure(current, "<VersionId>1</VersionId>"),
                "old versions",
            ),
            (
                Cloud::Azure,
                "=deleted&",
                azure("", "<Deleted>true</Deleted>"),
                "soft-deleted",
            ),
            (
                Cloud::Azure,
                "=uncommittedblobs&",
                azure(directory, "<Content-Length>0</Content-Length>"),
                "unfinished",
            ),
        ] {
            let (_bucket, store) = open(cloud, asked, move |path| {
                assert!(cloud != Cloud::Azure || path.starts_with(AZURE), "{path}");
                let is_second = path.contains("prefix=p%2Fwal%2F&") && path.ends_with("=next");
                let page = pages[usize::from(is_second)].clone();
                let is_last = !path.contains("prefix=p%2Fwal%2F");
                answer(
                    200,
                    if is_last {
                        page.replace("next", "").replace(">true</IsT", ">false</IsT")
                    } else {
                        page
                    },
                )
            })
            .await;
            let found = store.leftovers().await.unwrap();
            let text = match &found[..] {
                [Leftover::Upload(text)] if what == "unfinished" => text,
                [Leftover::Found(text)] if what != "unfinished" => text,
                _ => panic!("{asked}: {found:?}"),
            };
            assert!(text.starts_with(what) && text.contains("such as left"), "{text}");
        }
    }

    #[tokio::test]
    async fn a_declined_listing_is_unchecked_unless_versions_were_seen_and_a_failed_one_is_an_error() {
        let declined: [fn(&str) -> HttpResponse; 3] = [
            |_| refusal(403, "AccessDenied"),
            |_| refusal(501, "NotImplemented"),
            |_| answer(200, "<ListBucketResult></ListBucketResult>"),
        ];
        for respond in declined {
            let (_bucket, store) = open(Cloud::S3, "v", move |path| {
                if path.contains("?versions") {
                    return respond(path);
                }
                let mut other = answer(200, "<ListMultipartUploadsResult></ListMultipartUploadsResult>");
                other
                    .headers_mut()
                    .insert("x-amz-version-id", "1".parse().unwrap());
                other
            })
            .await;
            let found = store.leftovers().await.unwrap();
            assert!(matches!(found[..], [Leftover::Unchecked(_)]), "{found:?}");
            store.get("versioned", ReadRange::Full).await.unwrap();
            let found = store.leftovers().await.unwrap();
            assert!(matches!(found[..], [Leftover::Unconfirmed(_)]), "{found:?}");
        }
        for (status, code) in [
            (500, "InternalError"),
            (200, "InternalError"),
            (400, "ExpiredToken"),
        ] {
            let (_bucket, store) = open(Cloud::S3, "?versions", move |_| refusal(status, code)).await;
            assert!(store.leftovers().await.is_err(), "{status} {code}");
        }
    }
}
