//! Object stores of clouds, and servers that speak like them: opened from a URL and the environment.
//!
//! [`settings`] reads both. [`s3`], [`gcs`] and [`azure`] decide what follows from them, without asking anybody, and
//! build the clients.

mod answers;
mod azure;
mod checksum;
mod credentials;
#[cfg(any(test, feature = "testing"))]
pub mod documented;
mod gcs;
pub(super) mod leftovers;
mod s3;
#[cfg(any(test, feature = "testing"))]
mod server;
mod settings;
#[cfg(test)]
mod tests;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use url::Url;

pub use self::answers::is_not_found_from_store;
pub use self::checksum::UploadChecksum;
use self::settings::Settings;
use super::{ObjectStoreClients, ObjectStoreOptions, ObjectStoreZone, StoreEnvOptions, StoreError, Uploads};

/// Opens `s3://`, `gs://` and `az://`. Makes no request.
pub(super) fn open(url: &Url, options: &StoreEnvOptions) -> Result<ObjectStoreZone, StoreError> {
    let invalid = |why: &str| StoreError::Invalid(format!("{}: {why}", url.scheme()));
    if !url.username().is_empty() || url.password().is_some() {
        return Err(invalid(
            "credentials are not allowed before the bucket name; use query parameters or environment variables",
        ));
    }
    let bucket = url
        .host_str()
        .filter(|host| !host.is_empty())
        .ok_or_else(|| invalid("the URL has no bucket name"))?;
    let prefix = match url.path().trim_matches('/') {
        "" => String::new(),
        prefix => format!("{prefix}/"),
    };
    let settings = Settings::new(url, &options.env)?;
    // Clients of stores take the process's. An error: there is one already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let opened = match url.scheme() {
        "s3" => s3::open(bucket, &settings),
        "gs" => gcs::open(bucket, &settings),
        _ => azure::open(bucket, &settings),
    }?;
    let zone_options = ObjectStoreOptions {
        create_timeout: options.create_timeout,
        list_ordered: settings.list_ordered.unwrap_or(opened.list_ordered),
        grouped_deletes: url.scheme() == "az",
        exclusive: settings.exclusive,
        // Google gives every object a version.
        shows_versions: url.scheme() != "gs",
        listings: leftovers::Listing::of_scheme(url.scheme()),
    };
    let name = format!("{}://{bucket}/{prefix}", url.scheme());
    if settings.exclusive {
        tracing::warn!(
            store = name,
            "conditional writes are disabled for the store: a second process with a copy of the data \
             directory would not be fenced, and acknowledged records would be lost"
        );
    }
    ObjectStoreZone::new(name, opened.clients, &prefix, zone_options)
}

/// Whether a store's URL says that one process has it to itself. Several nodes must not use it: without conditions nothing
/// keeps them apart.
pub fn is_exclusive(url: &str) -> bool {
    let settings = |url: &Url| Settings::new(url, &BTreeMap::new()).ok();
    let settings = Url::parse(url).ok().as_ref().and_then(settings);
    settings.is_some_and(|settings| settings.exclusive)
}

/// A store as it is known before it is asked.
struct Opened {
    clients: ObjectStoreClients,
    /// Whether it is known to list keys in byte order.
    list_ordered: bool,
}

impl Opened {
    fn new<S: Uploads>(
        list_ordered: bool,
        open: impl Fn(Purpose) -> Result<S, StoreError>,
    ) -> Result<Self, StoreError> {
        let clients = ObjectStoreClients {
            creates: Arc::new(open(Purpose::Create)?),
            uploads: Arc::new(open(Purpose::Upload)?),
            others: Arc::new(open(Purpose::Other)?),
        };
        Ok(Self {
            clients,
            list_ordered,
        })
    }
}

/// What a client is used for. Each purpose has its own retries and timeouts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Never retries by itself.
    Create,
    Upload,
    Other,
}

impl Purpose {
    fn config(self) -> RetryConfig {
        let backoff = BackoffConfig {
            init_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(1),
            base: 2.0,
        };
        let max_retries = if self == Self::Create { 0 } else { 3 };
        RetryConfig {
            backoff,
            max_retries,
            retry_timeout: Duration::from_secs(10),
        }
    }

    /// The timeouts. The zone has its own for creates and uploads, because the client counts the time for sending a body
    /// as time without an answer.
    fn client(self) -> ClientOptions {
        let client = ClientOptions::new()
            // Otherwise some proxies guess a type for each read.
            .with_default_content_type("application/octet-stream")
            .with_connect_timeout(Duration::from_secs(2))
            .with_pool_idle_timeout(Duration::from_secs(30));
        match self {
            Self::Create => client
                .with_timeout_disabled()
                .with_read_timeout(Duration::from_secs(30)),
            Self::Upload => client.with_timeout_disabled(),
            Self::Other => client
                .with_timeout(Duration::from_secs(60))
                .with_read_timeout(Duration::from_secs(5)),
        }
    }
}

/// Whether the host of a URL belongs to one of these domains.
fn is_in(url: &str, domains: &[&str]) -> bool {
    let url = Url::parse(url).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
    domains.iter().any(|domain| {
        let subdomain = host.strip_suffix(domain);
        subdomain.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    })
}

/// The builders' messages may quote a setting's value, which may be a secret.
fn refused(error: object_store::Error) -> StoreError {
    StoreError::Invalid(match error {
        object_store::Error::Generic {
            store: transport::NO_AUTHORITIES,
            source,
        } => source.to_string(),
        _ => "the store's settings conflict or have an invalid value".into(),
    })
}
