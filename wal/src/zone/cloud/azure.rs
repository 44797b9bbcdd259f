//! Azure Blob Storage.

use object_store::ClientConfigKey::AllowHttp;
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

use super::checksum::Api;
use super::credentials::from_machine;
use super::settings::{is_on, last};
use super::transport::{Connector, StoreConnector};
use super::{Opened, Purpose, Settings, StoreError, is_in, refused};

/// Where Azure has its storage, in each of its clouds.
const AZURE: [&str; 3] = [
    "core.windows.net",
    "core.chinacloudapi.cn",
    "core.usgovcloudapi.net",
];

/// Told where no credentials are found.
const MISSING: &str =
    "no credentials for Azure: set AZURE_STORAGE_ACCOUNT_KEY, or give the machine a managed identity";

pub(super) fn open(container: &str, settings: &Settings) -> Result<Opened, StoreError> {
    let mut known = known(settings)?;
    let connector = if last(&known, Key::UseEmulator).is_some_and(is_on) {
        Connector::plain()
    } else {
        let endpoint = last(&known, Key::Endpoint).map(str::to_owned);
        Connector::new(endpoint.as_deref(), &mut known, Key::Client(AllowHttp))?
    };
    let client = |purpose| client(container, &known, purpose).with_http_connector(connector.clone());
    let asks_machine = asks_machine(&known)?;
    let mut credentials = client(Purpose::Other)
        .build()
        .map_err(refused)?
        .credentials()
        .clone();
    if asks_machine {
        credentials = from_machine(&credentials, MISSING);
    }
    let to_store = StoreConnector(connector.clone(), Api::Azure(credentials.clone()));
    Opened::new(lists_in_order(&known), |purpose| {
        let client = client(purpose).with_credentials(credentials.clone());
        client
            .with_http_connector(to_store.clone())
            .build()
            .map_err(refused)
    })
}

/// The settings that the client knows. Where containers of Azure get their managed identity from is in a variable that
/// does not begin like the others. It is for the client, which reads `IDENTITY_HEADER` beside it by itself.
fn known(settings: &Settings) -> Result<Vec<(Key, String)>, StoreError> {
    let identity = settings.variable("identity_endpoint");
    let identity = identity.map(|service| (Key::MsiEndpoint, service.to_owned()));
    let named = settings.known("azure_")?;
    Ok(identity.into_iter().chain(named).collect())
}

/// Whether the client would ask for the managed identity of the machine, because nothing names credentials. An error
/// says what is missing.
fn asks_machine(known: &[(Key, String)]) -> Result<bool, StoreError> {
    let has = |key| last(known, key).is_some();
    let on = |key| last(known, key).is_some_and(is_on);
    if on(Key::UseEmulator) {
        return Ok(false);
    }
    if !has(Key::AccountName) {
        return Err(StoreError::Invalid(
            "the storage account is missing: set it with account_name= in the URL, or in \
             AZURE_STORAGE_ACCOUNT_NAME"
                .into(),
        ));
    }
    let is_registered = has(Key::ClientId) && has(Key::AuthorityId);
    let named = has(Key::AccessKey)
        || has(Key::Token)
        || has(Key::SasKey)
        || (is_registered && (has(Key::ClientSecret) || has(Key::FederatedTokenFile)))
        || has(Key::FabricTokenServiceUrl)
        || has(Key::CredentialType)
        || on(Key::UseAzureCli)
        || on(Key::SkipSignature);
    Ok(!named)
}

/// Emulators, and what else speaks like it, may list keys in any order.
fn lists_in_order(known: &[(Key, String)]) -> bool {
    let on = |key| last(known, key).is_some_and(is_on);
    !on(Key::UseEmulator)
        && !on(Key::UseFabricEndpoint)
        && last(known, Key::Endpoint).is_none_or(|endpoint| is_in(endpoint, &AZURE))
}

fn client(container: &str, known: &[(Key, String)], purpose: Purpose) -> MicrosoftAzureBuilder {
    let builder = MicrosoftAzureBuilder::new().with_client_options(purpose.client());
    known
        .iter()
        .fold(builder, |builder, (key, value)| builder.with_config(*key, value))
        .with_container_name(container)
        .with_retry(purpose.config())
}

#[cfg(test)]
mod tests {
    use super::super::settings::tests::settings;
    use super::*;

    #[test]
    fn only_another_server_may_list_in_another_order() {
        let ordered =
            |url, env: &[(&str, &str)]| lists_in_order(&settings(url, env).known("azure_").unwrap());
        let identity = [
            ("IDENTITY_ENDPOINT", "http://127.0.0.1:9/msi/token"),
            ("AZURE_IDENTITY_ENDPOINT", "http://127.0.0.1:9/msi/token"),
        ];
        assert!(ordered("az://container", &identity));
        assert!(ordered(
            "az://container?endpoint=https://a.blob.core.windows.net",
            &[]
        ));
        assert!(!ordered(
            "az://container",
            &[("AZURE_STORAGE_ENDPOINT", "http://127.0.0.1:9")]
        ));
        assert!(!ordered("az://container?use_emulator=true", &[]));
    }

    #[test]
    fn the_managed_identity_is_asked_for_only_where_nothing_names_credentials() {
        let asks = |url, env: &[(&str, &str)]| asks_machine(&settings(url, env).known("azure_").unwrap());
        assert_eq!(asks("az://container?account_name=a", &[]), Ok(true));
        assert_eq!(asks("az://container?account_name=a&access_key=b", &[]), Ok(false));
        assert_eq!(asks("az://container?use_emulator=true", &[]), Ok(false));
        let client = [("AZURE_CLIENT_ID", "a"), ("AZURE_TENANT_ID", "b")];
        let pod = [client[0], client[1], ("AZURE_FEDERATED_TOKEN_FILE", "/token")];
        assert_eq!(asks("az://container?account_name=a", &client), Ok(true));
        assert_eq!(asks("az://container?account_name=a", &pod), Ok(false));
        let error = asks("az://container", &[]).unwrap_err().to_string();
        assert!(error.contains("AZURE_STORAGE_ACCOUNT_NAME"), "{error}");
    }

    #[test]
    fn containers_get_their_identity_where_azure_says() {
        let asked = |url, env: &[(&str, &str)]| {
            let known = known(&settings(url, env)).unwrap();
            client("container", &known, Purpose::Other).get_config_value(&Key::MsiEndpoint)
        };
        let service = ("IDENTITY_ENDPOINT", "http://127.0.0.1:8/msi/token");
        let named = ("AZURE_MSI_ENDPOINT", "http://127.0.0.1:9/token");
        assert_eq!(asked("az://container", &[]), None);
        assert_eq!(asked("az://container", &[service]).as_deref(), Some(service.1));
        assert_eq!(
            asked("az://container", &[service, named]).as_deref(),
            Some(named.1)
        );
    }
}
