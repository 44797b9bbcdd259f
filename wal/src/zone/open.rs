//! Opens a store by its URL.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use url::Url;

use super::{
    Blocking, LocalStore, LogSettings, MemoryStore, ObjectStoreOptions, Shape, ShapedStore, StoreError, Use,
    ZoneStore, cloud, logged,
};

/// What a store may need besides its URL.
#[derive(Clone)]
pub struct StoreEnvOptions {
    /// Credentials and settings under the names that the stores' own tools read: `AWS_ACCESS_KEY_ID`,
    /// `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`, `GOOGLE_SERVICE_ACCOUNT`, `AZURE_STORAGE_ACCOUNT_KEY` and so on. Others
    /// are ignored. What the URL says wins.
    pub env: BTreeMap<String, String>,
    /// Where a local store makes its system calls.
    pub blocking: Blocking,
    /// As [`ObjectStoreOptions::create_timeout`].
    pub create_timeout: Duration,
    /// What the store is for. See [`LoggedStore`](super::LoggedStore).
    pub how: Use,
    /// For the log of a directory.
    pub log: LogSettings,
}

impl Default for StoreEnvOptions {
    fn default() -> Self {
        Self {
            env: BTreeMap::new(),
            blocking: Blocking::default(),
            create_timeout: ObjectStoreOptions::default().create_timeout,
            how: Use::default(),
            log: LogSettings::default(),
        }
    }
}

impl fmt::Debug for StoreEnvOptions {
    /// Names only: values are secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreEnvOptions")
            .field("env", &self.env.keys().collect::<Vec<_>>())
            .field("blocking", &self.blocking)
            .field("create_timeout", &self.create_timeout)
            .field("how", &self.how)
            .field("log", &self.log)
            .finish()
    }
}

/// Opens a zone store. Makes no request, except that a directory is created; see [`preflight`](super::preflight).
///
/// - `memory://`: a new, empty store with each call.
/// - `file:///directory`. This and the former with `?shape=…` are as slow as a store far away, see [`Shape`].
/// - `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`. Each takes settings in the query, under the
///   names of `object_store`'s configuration: for S3 `endpoint`, `region`, `access_key_id`,
///   `secret_access_key`, `virtual_hosted_style_request` and more. One is our own: `list_ordered=true` for a store
///   known to list keys in byte order. This is assumed of AWS, Google and Azure, and of no custom endpoint. A bucket
///   whose name ends in `--x-s3` is a directory bucket.
///
/// An error never shows the query, which may hold secrets.
pub fn open_url(url: &str, options: &StoreEnvOptions) -> Result<Arc<dyn ZoneStore>, StoreError> {
    let parsed =
        Url::parse(url).map_err(|error| StoreError::Invalid(format!("invalid store URL: {error}")))?;
    match parsed.scheme() {
        "memory" => shaped(&parsed, Arc::new(MemoryStore::new())),
        "file" => open_file(&parsed, options),
        "s3" | "gs" | "az" => Ok(Arc::new(cloud::open(&parsed, options)?)),
        scheme => Err(StoreError::Invalid(format!(
            "unsupported store URL scheme {scheme:?}"
        ))),
    }
}

fn open_file(url: &Url, options: &StoreEnvOptions) -> Result<Arc<dyn ZoneStore>, StoreError> {
    let path = url
        .to_file_path()
        .map_err(|()| StoreError::Invalid("file:// requires an absolute path: file:///directory".into()))?;
    // What is wrong with the URL is said before a directory is made.
    let shape = shape(url)?;
    if options.how == Use::ReadOnly && !path.is_dir() {
        return Err(StoreError::Invalid(format!(
            "{} is not a directory",
            path.display()
        )));
    }
    let files = LocalStore::open(&path, options.blocking)?;
    // One that is as slow as a store far away is to be used like that.
    let how = match options.how {
        Use::Alone if shape.is_some() => Use::Together,
        how => how,
    };
    shaped(
        url,
        logged::open(&path, files, how, options.blocking, &options.log)?,
    )
}

fn shape(url: &Url) -> Result<Option<Shape>, StoreError> {
    let mut shape = None;
    for (name, value) in url.query_pairs() {
        shape = (name == "shape").then(|| Shape::parse(&value)).flatten();
        if shape.is_none() {
            return Err(StoreError::Invalid(format!(
                "{}:// accepts only one setting: shape=standard, shape=express or \
                 shape=PUT/PUT99,GET/GET99 in milliseconds",
                url.scheme()
            )));
        }
    }
    Ok(shape)
}

fn shaped(url: &Url, store: Arc<dyn ZoneStore>) -> Result<Arc<dyn ZoneStore>, StoreError> {
    Ok(match shape(url)? {
        Some(shape) => {
            // Every run with one store is slow in the same way, and no two stores are.
            let seed = u64::from(crc32c::crc32c(url.as_str().as_bytes()));
            Arc::new(ShapedStore::new(store, shape, seed))
        }
        None => store,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(env: &[(&str, &str)]) -> StoreEnvOptions {
        let env = env
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        StoreEnvOptions {
            env,
            ..StoreEnvOptions::default()
        }
    }

    #[test]
    fn every_scheme_opens() {
        let root = tempfile::tempdir().expect("a directory");
        let aws = options(&[
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "hidden"),
            ("PATH", "/bin"),
        ]);
        for url in [
            "memory://".to_owned(),
            format!("file://{}/zone", root.path().display()),
            format!("file://{}/zone?shape=standard", root.path().display()),
            "memory://?shape=5/20,3".to_owned(),
            "s3://bucket/some/prefix?region=eu-west-1".to_owned(),
            "s3://bucket?endpoint=http://127.0.0.1:9&region=x&allow_http=true&access_key_id=a&secret_access_key=hidden"
                .to_owned(),
            "az://container/p?account_name=acc&access_key=aGlkZGVu".to_owned(),
        ] {
            let store = open_url(&url, &aws).unwrap_or_else(|error| panic!("{url}: {error}"));
            assert!(!format!("{store:?}").contains("hidden"), "{store:?}");
        }
        assert!(!format!("{aws:?}").contains("hidden"));
    }

    #[test]
    fn a_bad_url_is_refused_without_showing_its_secrets() {
        for url in [
            "hidden",
            "s3:///hidden",
            "s3://hidden:hidden@bucket/",
            "s3://bucket?unknown_setting=hidden",
            "s3://bucket?secret_access_key:hidden",
            "s3://bucket?allow_http=hidden",
            "s3://bucket/bad%20prefix/hidden?secret_access_key=hidden",
            "file://relative/path",
            "file:///tmp?secret=hidden",
            "file:///tmp?shape=hidden",
            "memory://?shape=1,2&secret=hidden",
            "ftp://host",
            "az://container?access_key=hidden",
        ] {
            let error = open_url(url, &options(&[])).expect_err(url);
            assert!(matches!(error, StoreError::Invalid(_)), "{url}: {error}");
            assert!(
                !error.to_string().contains("hidden") || url.contains("prefix"),
                "{url}: {error}"
            );
        }
    }
}
