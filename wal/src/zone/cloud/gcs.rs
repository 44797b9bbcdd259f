//! Google Cloud Storage.

use std::path::Path;
use std::sync::Arc;

use object_store::ClientConfigKey::AllowHttp;
use object_store::StaticCredentialProvider;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder, GoogleConfigKey as Key};

use super::checksum::Api;
use super::credentials::from_machine;
use super::settings::{is_on, last};
use super::transport::{Connector, StoreConnector};
use super::{Opened, Purpose, Settings, StoreError, is_in, refused};

/// Where Google has its services.
const GOOGLE: [&str; 1] = ["googleapis.com"];

/// Told where no credentials are found.
const MISSING: &str = "no credentials for Google Cloud Storage: set GOOGLE_SERVICE_ACCOUNT to the path of a service account key file";
/// Below the home directory: what `gcloud auth application-default login` leaves.
const LOGIN: &str = ".config/gcloud/application_default_credentials.json";

pub(super) fn open(bucket: &str, settings: &Settings) -> Result<Opened, StoreError> {
    let mut known = settings.known("google_")?;
    let endpoint = last(&known, Key::BaseUrl).map(str::to_owned);
    let connector = Connector::new(endpoint.as_deref(), &mut known, Key::Client(AllowHttp))?;
    let client = |purpose| client(bucket, &known, purpose).with_http_connector(connector.clone());
    let asks_machine = asks_machine(&known, settings)?;
    let mut credentials = client(Purpose::Other)
        .build()
        .map_err(refused)?
        .credentials()
        .clone();
    if asks_machine {
        credentials = from_machine(&credentials, MISSING);
    }
    let to_store = StoreConnector(connector.clone(), Api::Google);
    Opened::new(lists_in_order(&known), |purpose| {
        let client = client(purpose).with_credentials(credentials.clone());
        client
            .with_http_connector(to_store.clone())
            .build()
            .map_err(refused)
    })
}

/// Whether the client would ask the metadata service of the machine, because nothing names credentials. An error says
/// what is missing.
fn asks_machine(known: &[(Key, String)], settings: &Settings) -> Result<bool, StoreError> {
    let has = |key| last(known, key).is_some();
    let named = has(Key::ServiceAccount)
        || has(Key::ServiceAccountKey)
        || has(Key::ApplicationCredentials)
        || has(Key::BearerToken)
        || last(known, Key::SkipSignature).is_some_and(is_on);
    let home = settings.variable("home");
    if named || home.is_some_and(|home| Path::new(home).join(LOGIN).exists()) {
        return Ok(false);
    }
    if settings.variable("no_gce_check").is_some_and(is_on) {
        Err(StoreError::Invalid(format!(
            "{MISSING}. The metadata service is not queried because NO_GCE_CHECK is set"
        )))
    } else {
        Ok(true)
    }
}

/// Emulators may list keys in any order.
fn lists_in_order(known: &[(Key, String)]) -> bool {
    last(known, Key::BaseUrl).is_none_or(|server| is_in(server, &GOOGLE))
}

fn client(bucket: &str, known: &[(Key, String)], purpose: Purpose) -> GoogleCloudStorageBuilder {
    let builder = GoogleCloudStorageBuilder::new()
        .with_client_options(purpose.client())
        // Otherwise every delete is a batch of the JSON API, which proxies and emulators may lack.
        .with_disable_bulk_delete(true);
    let builder = known
        .iter()
        .fold(builder, |builder, (key, value)| builder.with_config(*key, value))
        .with_bucket_name(bucket)
        .with_retry(purpose.config());
    if last(known, Key::SkipSignature).is_some_and(is_on) {
        // The client skips it only where it reads. To write, it would ask the machine for credentials.
        builder.with_credentials(Arc::new(StaticCredentialProvider::new(GcpCredential {
            bearer: String::new(),
        })))
    } else {
        builder
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings::tests::settings;
    use super::*;

    #[test]
    fn only_another_server_may_list_in_another_order() {
        let ordered =
            |url, env: &[(&str, &str)]| lists_in_order(&settings(url, env).known("google_").unwrap());
        assert!(ordered(
            "gs://bucket",
            &[("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317")]
        ));
        assert!(ordered(
            "gs://bucket?base_url=https://storage.googleapis.com",
            &[]
        ));
        assert!(!ordered("gs://bucket?base_url=http://127.0.0.1:9", &[]));
    }

    #[test]
    fn the_metadata_service_is_asked_only_where_nothing_names_credentials() {
        let asks = |url, env: &[(&str, &str)]| {
            let settings = settings(url, env);
            asks_machine(&settings.known("google_").unwrap(), &settings)
        };
        let disabled = ("NO_GCE_CHECK", "true");
        assert_eq!(asks("gs://bucket", &[]), Ok(true));
        assert_eq!(asks("gs://bucket?skip_signature=true", &[disabled]), Ok(false));
        let unsigned = ("GOOGLE_SKIP_SIGNATURE", "true");
        assert_eq!(asks("gs://bucket", &[unsigned]), Ok(false));
        assert_eq!(asks("gs://bucket?skip_signature=false", &[unsigned]), Ok(true));
        let account = ("GOOGLE_SERVICE_ACCOUNT", "/key.json");
        assert_eq!(asks("gs://bucket", &[disabled, account]), Ok(false));
        let error = asks("gs://bucket", &[disabled]).unwrap_err().to_string();
        assert!(error.contains("GOOGLE_SERVICE_ACCOUNT"), "{error}");

        let home = tempfile::tempdir().unwrap();
        let login = home.path().join(LOGIN);
        std::fs::create_dir_all(login.parent().unwrap()).unwrap();
        std::fs::write(login, "{}").unwrap();
        let home = ("HOME", home.path().to_str().unwrap());
        assert_eq!(asks("gs://bucket", &[disabled, home]), Ok(false));
    }
}
