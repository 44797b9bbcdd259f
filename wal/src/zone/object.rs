//! A zone in an object store: S3 and what speaks like it, Google Cloud Storage, Azure Blob Storage.

use std::collections::BinaryHeap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Error, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
};
use tokio::time::timeout;

use super::alone::Alone;
use super::cloud::leftovers::{Bucket, Listing};
use super::failure::{explain, is_absent, is_conflict, no_bucket};
use super::grouped::Grouped;
use super::upload::{Uploader, Uploads};
use super::{CreateOutcome, Leftover, Payload, ReadRange, StoreError, ZoneStore, check_key, check_prefix};
use crate::DeadKey;

/// How a store is used.
#[derive(Debug, Clone)]
pub struct ObjectStoreOptions {
    /// A create without an answer is given up after this long, plus a second for every 4 MiB.
    pub create_timeout: Duration,
    /// The store lists keys in byte order, so that a listing reads only its page. Otherwise each page reads all keys
    /// under the prefix.
    pub list_ordered: bool,
    /// Deletes are sent in groups, because the store bills each group by itself.
    pub grouped_deletes: bool,
    /// The store knows no conditions, and this process alone writes below the prefix.
    pub exclusive: bool,
    /// What is read has a version only where the bucket keeps old ones.
    pub shows_versions: bool,
    /// Where the bucket's API shows copies of deleted objects.
    pub listings: &'static [Listing],
}

impl Default for ObjectStoreOptions {
    fn default() -> Self {
        Self {
            create_timeout: Duration::from_secs(5),
            list_ordered: false,
            grouped_deletes: false,
            exclusive: false,
            shows_versions: false,
            listings: &[],
        }
    }
}

/// The clients of one store, by what they are for.
pub struct ObjectStoreClients {
    /// Never retries by itself: a retry after a lost answer would turn its own success into `Exists`.
    pub creates: Arc<dyn ObjectStore>,
    /// Has no short timeout, so it also takes listings and groups of deletes.
    pub uploads: Arc<dyn Uploads>,
    /// May retry.
    pub others: Arc<dyn ObjectStore>,
}

/// Objects under a prefix of a bucket.
pub struct ObjectStoreZone {
    name: String,
    clients: ObjectStoreClients,
    /// Empty, or with a closing slash.
    prefix: String,
    options: ObjectStoreOptions,
    keeps_versions: AtomicBool,
    /// Used if the store is [exclusive](ObjectStoreOptions::exclusive).
    alone: Alone,
    /// Used if [deletes are grouped](ObjectStoreOptions::grouped_deletes).
    deletes: Grouped,
    uploader: Uploader,
}

impl ObjectStoreZone {
    /// `name` is for people and has no secret in it. `prefix` is empty, or a directory with its closing slash.
    pub fn new(
        name: impl Into<String>,
        clients: ObjectStoreClients,
        prefix: &str,
        options: ObjectStoreOptions,
    ) -> Result<Self, StoreError> {
        check_prefix(prefix)?;
        Ok(Self {
            name: name.into(),
            uploader: Uploader::new(clients.uploads.clone(), !options.exclusive),
            clients,
            prefix: prefix.to_owned(),
            options,
            keeps_versions: AtomicBool::new(false),
            alone: Alone::default(),
            deletes: Grouped::default(),
        })
    }

    /// Whether the bucket was seen to keep what is deleted, as an old version.
    pub fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }

    /// Notices once that deletes free nothing here. The check at the start reads an object, too.
    fn look_at_version(&self, object: &ObjectMeta) {
        // That of a bucket which has stopped to keep them.
        let is_kept = object.version.as_deref().is_some_and(|version| version != "null");
        if self.options.shows_versions && is_kept && !self.keeps_versions.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                store = self.name,
                "bucket versioning is enabled, so deletes free no space and erase nothing; turn it \
                 off, or add a lifecycle rule that expires old versions"
            );
        }
    }

    async fn put_new(&self, path: &Path, body: PutPayload) -> object_store::Result<CreateOutcome> {
        if self.options.exclusive {
            return self.alone.create(&*self.clients.creates, path, body).await;
        }
        let options = PutOptions::from(PutMode::Create);
        let created = self.clients.creates.put_opts(path, body, options).await;
        created.map(|_| CreateOutcome::Created)
    }

    fn path(&self, key: &str) -> Result<Path, StoreError> {
        Path::parse(format!("{}{key}", self.prefix)).map_err(|error| StoreError::Invalid(error.to_string()))
    }

    /// The length of an object. A rejection of `HEAD` has no body that says why or by whom, so a `GET` has to confirm it.
    async fn length(&self, path: &Path) -> object_store::Result<u64> {
        match self.clients.others.head(path).await {
            Err(Error::NotFound { .. } | Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => {
                Ok(self.clients.others.get(path).await?.meta.size)
            }
            found => Ok(found?.size),
        }
    }

    /// Reads a range that the store refused. It may lie outside the object, or the store may not know ranges of this
    /// kind. The object's length tells.
    async fn get_by_length(
        &self,
        path: &Path,
        range: &ReadRange,
        refused: Option<Error>,
    ) -> Result<Option<Bytes>, StoreError> {
        let len = match self.length(path).await {
            Ok(len) => len,
            Err(error) if is_absent(&error) => return Ok(None),
            Err(error) => return Err(explain(&error)),
        };
        let is_suffix = matches!(range, ReadRange::Suffix(_));
        let range = range.within(len);
        match refused {
            _ if range.is_empty() => Ok(Some(Bytes::new())),
            // Some servers do not know suffixes, and send other bytes.
            Some(refused) if !is_suffix => Err(explain(&refused)),
            _ => match self.clients.others.get_range(path, range).await {
                Ok(bytes) => Ok(Some(bytes)),
                Err(error) if is_absent(&error) => Ok(None),
                Err(error) => Err(explain(&error)),
            },
        }
    }
}

/// Copies a body, as it arrives, into pieces of `len` bytes.
async fn pieces(
    mut body: impl Stream<Item = object_store::Result<Bytes>> + Unpin,
    len: usize,
) -> object_store::Result<Vec<Bytes>> {
    let mut pieces = Vec::new();
    let mut piece = Vec::new();
    while let Some(mut part) = body.try_next().await? {
        while !part.is_empty() {
            if piece.capacity() == 0 {
                piece.reserve_exact(len);
            }
            let taken = part.split_to(part.len().min(len - piece.len()));
            piece.extend_from_slice(&taken);
            if piece.len() == len {
                pieces.push(std::mem::take(&mut piece).into());
            }
        }
    }
    pieces.extend((!piece.is_empty()).then(|| piece.into()));
    Ok(pieces)
}

impl fmt::Debug for ObjectStoreZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectStoreZone({})", self.name)
    }
}

#[async_trait]
impl ZoneStore for ObjectStoreZone {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        check_key(key)?;
        let path = self.path(key)?;
        let limit = self.options.create_timeout + Duration::from_millis(payload.len() / (4 << 10));
        let body: PutPayload = payload.parts().iter().cloned().collect();
        match timeout(limit, self.put_new(&path, body)).await {
            Ok(Ok(outcome)) => Ok(outcome),
            // 409 comes back like 412 does, though it only says that another create is under way: the caller looks.
            Ok(Err(error)) if is_conflict(&error) => Ok(CreateOutcome::Exists),
            Ok(Err(error @ Error::NotFound { .. })) => Err(no_bucket(&error)),
            Ok(Err(error)) => Err(explain(&error)),
            Err(_) => Err(StoreError::Retry(format!("timed out after {limit:?}"))),
        }
    }

    /// Above 16 MiB in parts, which are aborted when it fails.
    async fn upload(&self, key: &str, payload: &Payload) -> Result<(), StoreError> {
        check_key(key)?;
        self.uploader.upload(&self.path(key)?, payload).await
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        check_key(key)?;
        let path = self.path(key)?;
        let wanted = match &range {
            ReadRange::Full => None,
            ReadRange::Range(range) if range.start < range.end => Some(GetRange::Bounded(range.clone())),
            ReadRange::Suffix(len) if *len > 0 => Some(GetRange::Suffix(*len)),
            // Empty ranges are errors to the stores; only the object's presence is asked for.
            _ => return self.get_by_length(&path, &range, None).await,
        };
        let ranged = wanted.is_some();
        let options = GetOptions {
            range: wanted,
            ..GetOptions::default()
        };
        let result = match self.clients.others.get_opts(&path, options).await {
            Ok(result) => {
                self.look_at_version(&result.meta);
                result.bytes().await
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) if ranged && !matches!(error, Error::NotFound { .. }) => {
                self.get_by_length(&path, &range, Some(error)).await
            }
            Err(error) => Err(explain(&error)),
        }
    }

    async fn get_pieces(
        &self,
        key: &str,
        range: Range<u64>,
        piece_len: usize,
    ) -> Result<Option<Vec<Bytes>>, StoreError> {
        check_key(key)?;
        let path = self.path(key)?;
        let wanted = ReadRange::Range(range.clone());
        if range.is_empty() {
            let found = self.get_by_length(&path, &wanted, None).await?;
            return Ok(found.map(|_| Vec::new()));
        }
        let options = GetOptions {
            range: Some(GetRange::Bounded(range)),
            ..GetOptions::default()
        };
        let result = match self.clients.others.get_opts(&path, options).await {
            Ok(result) => pieces(result.into_stream(), piece_len).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(pieces) => Ok(Some(pieces)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error @ Error::NotFound { .. }) => Err(explain(&error)),
            Err(error) => {
                let found = self.get_by_length(&path, &wanted, Some(error)).await?;
                let apart = |bytes: Bytes| bytes.chunks(piece_len).map(Bytes::copy_from_slice).collect();
                Ok(found.map(apart))
            }
        }
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let listed = self.list_sizes(prefix, after, limit).await?;
        Ok(listed.into_iter().map(|(key, _)| key).collect())
    }

    async fn list_sizes(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, u64)>, StoreError> {
        check_prefix(prefix)?;
        let directory = self.path(prefix.trim_end_matches('/'))?;
        let mut objects = match after {
            // A store with an order of its own has its own idea of what comes after a key, too.
            Some(after) if self.options.list_ordered => {
                let after = Path::parse(format!("{}{after}", self.prefix))
                    .map_err(|error| StoreError::Invalid(error.to_string()))?;
                self.clients.uploads.list_with_offset(Some(&directory), &after)
            }
            _ => self.clients.uploads.list(Some(&directory)),
        };
        // The smallest keys so far, the largest of them on top: a listing may come in any order.
        let mut smallest = BinaryHeap::new();
        while let Some(object) = objects.try_next().await.map_err(|error| explain(&error))? {
            let Some(key) = object.location.as_ref().strip_prefix(&self.prefix) else {
                continue;
            };
            if !key.starts_with(prefix) || after.is_some_and(|after| key <= after) || check_key(key).is_err()
            {
                continue;
            }
            if self.options.list_ordered && smallest.len() == limit {
                break;
            }
            smallest.push((key.to_owned(), object.size));
            if smallest.len() > limit {
                smallest.pop();
            }
        }
        Ok(smallest.into_sorted_vec())
    }

    async fn leftovers(&self) -> Result<Vec<Leftover>, StoreError> {
        let bucket = Bucket {
            client: &*self.clients.uploads,
            prefix: &self.prefix,
            keeps_versions: self.keeps_versions(),
        };
        bucket.leftovers(self.options.listings).await
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        check_key(key)?;
        let path = self.path(key)?;
        if self.options.grouped_deletes {
            return self.deletes.delete(&self.clients.uploads, path).await;
        }
        match self.clients.others.delete(&path).await {
            Ok(()) => Ok(()),
            Err(error) if is_absent(&error) => Ok(()),
            Err(error) => Err(explain(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream};
    use object_store::memory::InMemory;

    use super::*;
    use crate::zone::{StoreEnvOptions, open_url};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_object_store_keeps_every_promise_of_a_zone() {
        for (prefix, exclusive) in [("", false), ("some/prefix/", false), ("", true)] {
            let store = Arc::new(InMemory::new());
            let clients = ObjectStoreClients {
                creates: store.clone(),
                uploads: store.clone(),
                others: store,
            };
            let options = ObjectStoreOptions {
                exclusive,
                grouped_deletes: exclusive,
                ..ObjectStoreOptions::default()
            };
            let zone = ObjectStoreZone::new("test", clients, prefix, options).expect("a good prefix");
            crate::conformance::suite(Arc::new(zone)).await;
        }
    }

    /// A real server with an empty or new prefix, in one of these variables: `MILLRACE_TEST_S3_URL=s3://bucket?endpoint=…`.
    fn named_by(variables: &[&str]) -> Arc<dyn ZoneStore> {
        let url = variables.iter().find_map(|variable| std::env::var(variable).ok());
        let Some(url) = url else {
            panic!("this test needs a store: set {}", variables.join(" or "));
        };
        let options = StoreEnvOptions {
            env: std::env::vars().collect(),
            ..StoreEnvOptions::default()
        };
        open_url(&url, &options).expect("a good URL")
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs a store in MILLRACE_TEST_STORE_URL or MILLRACE_TEST_S3_URL"]
    async fn so_does_the_server_named_by_the_environment() {
        let zone = named_by(&["MILLRACE_TEST_STORE_URL", "MILLRACE_TEST_S3_URL"]);
        crate::conformance::suite(zone).await;
    }

    /// The longest pages are Azure's, with 5000 keys. For `make stores`.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs a store in MILLRACE_TEST_STORE_URL"]
    async fn and_it_lists_more_than_a_page() {
        let zone = named_by(&["MILLRACE_TEST_STORE_URL"]);
        let keys: Vec<String> = (0..5100).map(|at| format!("pages/{at:04}")).collect();
        let payload = Payload::from(Bytes::from_static(b"x"));
        let created = stream::iter(&keys).map(|key| zone.create(key, &payload));
        let created: Vec<_> = created.buffer_unordered(16).collect().await;
        assert!(
            created
                .iter()
                .all(|created| *created == Ok(CreateOutcome::Created))
        );
        assert!(zone.list("pages/", None, usize::MAX).await.as_ref() == Ok(&keys));
        let behind = zone.list("pages/", Some(&keys[2999]), 2050).await;
        assert!(behind.as_deref() == Ok(&keys[3000..5050]));
    }
}
