//! S3, and servers that speak like it.

use object_store::ClientConfigKey::AllowHttp;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, S3ConditionalPut};
use url::Url;

use super::checksum::Api;
use super::credentials::from_machine;
use super::settings::{is_on, last};
use super::transport::{Connector, StoreConnector};
use super::{Opened, Purpose, Settings, StoreError, refused};

/// Where AWS has its services.
const AWS: [&str; 2] = [".amazonaws.com", ".amazonaws.com.cn"];
/// How the names of directory buckets end, which have the class S3 Express One Zone.
const DIRECTORY_BUCKET: &str = "--x-s3";

/// Told where no credentials are found.
const MISSING: &str = "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (AWS CLI profiles are not read; \
     `aws configure export-credentials --format env` prints their credentials)";
/// The metadata service of AWS where it is asked over IPv6.
const METADATA_IPV6: &str = "http://[fd00:ec2::254]";

/// What is known of a store before it is asked.
#[cfg_attr(test, derive(Debug))]
struct Bucket {
    name: String,
    /// A directory bucket of AWS: it takes sessions, at an endpoint of its own, and lists keys in no order.
    is_directory: bool,
    /// Another server than AWS's, or a name of AWS's own.
    endpoint: Option<String>,
    /// Nothing names credentials, so that the metadata service of the machine is asked for them.
    asks_machine: bool,
    settings: Vec<(Key, String)>,
    connector: Connector,
}

pub(super) fn open(bucket: &str, settings: &Settings) -> Result<Opened, StoreError> {
    let bucket = Bucket::new(bucket, settings)?;
    let mut credentials = bucket
        .client(Purpose::Other)
        .build()
        .map_err(refused)?
        .credentials()
        .clone();
    if bucket.asks_machine {
        credentials = from_machine(&credentials, MISSING);
    }
    let to_store = StoreConnector(bucket.connector.clone(), Api::S3(credentials.clone()));
    Opened::new(bucket.lists_in_order(), |purpose| {
        let client = bucket.client(purpose).with_credentials(credentials.clone());
        client
            .with_http_connector(to_store.clone())
            .build()
            .map_err(refused)
    })
}

impl Bucket {
    fn new(name: &str, settings: &Settings) -> Result<Self, StoreError> {
        let metadata = metadata_service(settings).map(|service| (Key::MetadataEndpoint, service));
        let metadata_disabled = settings.variable("aws_ec2_metadata_disabled").is_some_and(is_on);
        let bundle = settings.variable("aws_ca_bundle");
        let foreign_token = foreign_token(settings);
        let (endpoints, mut settings): (Vec<_>, Vec<_>) = settings
            .known("aws_")?
            .into_iter()
            .filter(|(key, value)| *key != Key::Token || Some(value.as_str()) != foreign_token)
            .chain(metadata)
            .partition(|(key, _)| matches!(key, Key::Endpoint | Key::S3Endpoint));
        // The last one wins, as with every setting: the client would prefer the variable for S3 to the URL.
        let endpoint = endpoints.into_iter().next_back().map(|(_, endpoint)| endpoint);
        // Another server may have buckets of any name.
        let is_directory = name.ends_with(DIRECTORY_BUCKET) && is_aws(endpoint.as_deref());
        let has_region = settings
            .iter()
            .any(|(key, _)| matches!(key, Key::Region | Key::DefaultRegion));
        if is_directory && !has_region {
            return Err(StoreError::Invalid(format!(
                "the directory bucket {name} requires a region: set it with region= in the URL, or in AWS_REGION"
            )));
        }
        let connector = Connector::new(endpoint.as_deref(), &mut settings, Key::Client(AllowHttp))?;
        if is_aws(endpoint.as_deref()) {
            // Much cheaper than the MD5 that other servers get, which directory buckets do not support.
            settings.insert(0, (Key::Checksum, "crc64nvme".into()));
        }
        // That of a directory bucket follows from its name.
        let mut endpoint = endpoint.filter(|_| !is_directory);
        if last(&settings, Key::VirtualHostedStyleRequest).is_some_and(is_on) {
            endpoint = endpoint
                .map(|endpoint| virtual_host(&endpoint, name))
                .transpose()?;
        }
        Ok(Self {
            name: name.to_owned(),
            is_directory,
            endpoint,
            asks_machine: asks_machine(&settings, metadata_disabled)?,
            settings,
            connector: connector.trusting(bundle),
        })
    }

    fn lists_in_order(&self) -> bool {
        !self.is_directory && is_aws(self.endpoint.as_deref())
    }

    fn client(&self, purpose: Purpose) -> AmazonS3Builder {
        let builder = AmazonS3Builder::new()
            .with_client_options(purpose.client())
            .with_http_connector(self.connector.clone())
            .with_s3_express(self.is_directory)
            // Uploads have a checksum instead.
            .with_unsigned_payload(true)
            .with_disable_bulk_delete(true);
        let endpoint = self.endpoint.iter().map(|endpoint| (Key::Endpoint, endpoint));
        let settings = self.settings.iter().map(|(key, value)| (*key, value));
        settings
            .chain(endpoint)
            .fold(builder, |builder, (key, value)| builder.with_config(key, value))
            .with_bucket_name(&self.name)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            .with_retry(purpose.config())
    }
}

/// The endpoint with the bucket in it. The client library uses it as it is, and without the bucket a server takes the
/// first part of each key for one.
fn virtual_host(endpoint: &str, bucket: &str) -> Result<String, StoreError> {
    let named = Url::parse(endpoint).is_ok_and(|url| {
        let host = url.domain().unwrap_or_default();
        (host == bucket && host.contains('.'))
            || host.starts_with(&format!("{bucket}."))
            || url.path().trim_matches('/') == bucket
    });
    if named {
        return Ok(endpoint.trim_end_matches('/').to_owned());
    }
    // Adding the bucket here would silently move a node that has run with these settings to an empty store.
    Err(StoreError::Invalid(format!(
        "with virtual_hosted_style_request=true, the endpoint must name the bucket, as in \
         https://{bucket}.s3.example.com. Change the endpoint, or remove that setting"
    )))
}

/// The session token in the environment, if it belongs to another access key than the one in the URL.
fn foreign_token(settings: &Settings) -> Option<&str> {
    let own = settings.in_url("access_key_id")?;
    let other = settings.variable("aws_access_key_id")?;
    settings.variable("aws_session_token").filter(|_| own != other)
}

/// Where AWS's own tools are told to look for the metadata service.
fn metadata_service(settings: &Settings) -> Option<String> {
    let named = settings.variable("aws_ec2_metadata_service_endpoint");
    let mode = settings.variable("aws_ec2_metadata_service_endpoint_mode");
    let ipv6 = mode.is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6"));
    named.or(ipv6.then_some(METADATA_IPV6)).map(str::to_owned)
}

/// Whether the client would ask the metadata service. An error says what is missing.
fn asks_machine(settings: &[(Key, String)], disabled: bool) -> Result<bool, StoreError> {
    let has = |key| last(settings, key).is_some();
    if last(settings, Key::SkipSignature).is_some_and(is_on) {
        return Ok(false);
    }
    let half = |missing: &str| {
        Err(StoreError::Invalid(format!(
            "credentials for S3: {missing} is missing"
        )))
    };
    match (has(Key::AccessKeyId), has(Key::SecretAccessKey)) {
        (true, true) => return Ok(false),
        (true, false) => return half("AWS_SECRET_ACCESS_KEY"),
        (false, true) => return half("AWS_ACCESS_KEY_ID"),
        (false, false) => {}
    }
    // Of the roles of pods and containers.
    let named = (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
        || has(Key::ContainerCredentialsRelativeUri)
        || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
    match named {
        true => Ok(false),
        false if disabled => Err(StoreError::Invalid(format!(
            "{MISSING}. The metadata service is not queried because AWS_EC2_METADATA_DISABLED is set"
        ))),
        false => Ok(true),
    }
}

/// Whether the endpoint is Amazon S3. Customers' own servers have names in the same domains, through EC2, load balancers
/// and gateways.
fn is_aws(endpoint: Option<&str>) -> bool {
    let Some(endpoint) = endpoint else { return true };
    let url = Url::parse(endpoint).ok();
    let service = url.as_ref().and_then(Url::host_str).and_then(aws_service);
    service.is_some_and(|service| matches!(service.split('-').next(), Some("s3" | "s3express")))
}

/// The service in `[NAME.]SERVICE[.dualstack][.REGION][.vpce].amazonaws.com`. Customers choose only the name.
fn aws_service(host: &str) -> Option<&str> {
    // `s3-us-west-2` is a service, and so is `compute-1`.
    let is_region = |label: &str| {
        !label.starts_with("s3")
            && label.split('-').count() > 2
            && label.ends_with(|last: char| last.is_ascii_digit())
    };
    let mut labels = AWS
        .iter()
        .find_map(|domain| host.strip_suffix(domain))?
        .rsplit('.');
    labels.find(|label| !matches!(*label, "vpce" | "dualstack") && !is_region(label))
}

#[cfg(test)]
mod tests {
    use super::super::settings::tests::settings;
    use super::*;

    fn bucket(url: &str, env: &[(&str, &str)]) -> Result<Bucket, StoreError> {
        let name = url.trim_start_matches("s3://").split(['/', '?']).next();
        Bucket::new(name.expect("a name"), &settings(url, env))
    }

    #[test]
    fn a_directory_bucket_is_known_by_its_name() {
        let express = |url: &str| {
            let client = bucket(url, &[]).unwrap().client(Purpose::Other);
            client.get_config_value(&Key::S3Express).unwrap() == "true"
        };
        assert!(express("s3://zone--use1-az4--x-s3/prefix?region=us-east-1"));
        assert!(!express(
            "s3://zone--use1-az4--x-s3?region=us-east-1&s3_express=false"
        ));
        assert!(!express("s3://zone--use1-az4--x-s3?endpoint=http://127.0.0.1:9"));
        assert!(!express("s3://zone?region=us-east-1"));
        let refused = bucket("s3://zone--use1-az4--x-s3", &[]).unwrap_err();
        assert!(refused.to_string().contains("AWS_REGION"), "{refused}");
        assert!(
            bucket(
                "s3://zone--use1-az4--x-s3",
                &[("AWS_DEFAULT_REGION", "us-east-1")]
            )
            .is_ok()
        );
    }

    #[test]
    fn only_the_stores_own_endpoint_says_whose_listings_are_in_order() {
        let ordered = |url, env: &[(&str, &str)]| bucket(url, env).unwrap().lists_in_order();
        let others = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317"),
            ("AWS_ENDPOINT_URL_STS", "https://sts.example"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://[fd00:ec2::254]"),
            ("AZURE_STORAGE_ENDPOINT", "http://azurite:10000"),
            ("IDENTITY_ENDPOINT", "http://127.0.0.1:9"),
        ];
        assert!(ordered("s3://bucket", &others));
        assert!(ordered(
            "s3://bucket",
            &[("AWS_ENDPOINT_URL", "https://s3.eu-west-1.amazonaws.com")]
        ));
        assert!(!ordered(
            "s3://bucket",
            &[("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9")]
        ));
        assert!(!ordered(
            "s3://bucket?endpoint=https://amazonaws.com.example",
            &[]
        ));
        assert!(!ordered("s3://zone--use1-az4--x-s3?region=us-east-1", &[]));
    }

    #[test]
    fn a_server_that_is_hosted_on_aws_is_not_amazon_s3() {
        for (host, is_s3) in [
            ("s3", true),
            ("s3-us-west-2", true),
            ("my.elb.s3.eu-west-1", true),
            ("s3-fips.dualstack.us-gov-west-1", true),
            ("bucket.vpce-1a2b-3c4d.s3.us-east-1.vpce", true),
            ("s3express-use1-az4.us-east-1", true),
            ("ec2-192-0-2-1.compute-1", false),
            ("ec2-192-0-2-1.eu-west-1.compute", false),
            ("s3-1234567890.us-east-1.elb", false),
            ("s3-1a2b3c.elb.us-east-1", false),
            ("s3abc.execute-api.us-east-1", false),
            ("vpce-1a2b-3c4d.vpce-svc-5e6f7.us-east-1.vpce", false),
        ] {
            for domain in AWS {
                let bucket = bucket(&format!("s3://a?endpoint=https://{host}{domain}"), &[]).unwrap();
                let has_crc = last(&bucket.settings, Key::Checksum).is_some();
                assert_eq!((bucket.lists_in_order(), has_crc), (is_s3, is_s3), "{host}");
            }
        }
    }

    #[test]
    fn the_endpoint_in_the_url_wins() {
        let env = [("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:8")];
        let client = bucket("s3://bucket?endpoint=http://127.0.0.1:9", &env)
            .unwrap()
            .client(Purpose::Other);
        let (all, for_s3) = (Key::Endpoint, Key::S3Endpoint);
        assert_eq!(
            client.get_config_value(&all).as_deref(),
            Some("http://127.0.0.1:9")
        );
        assert_eq!(client.get_config_value(&for_s3), None);
    }

    #[test]
    fn a_session_token_is_used_only_with_its_own_access_key() {
        let env = [
            ("AWS_ACCESS_KEY_ID", "platform"),
            ("AWS_SECRET_ACCESS_KEY", "b"),
            ("AWS_SESSION_TOKEN", "session"),
        ];
        let token = |keys: &str| {
            let url = format!("s3://bucket?endpoint=http://127.0.0.1:9{keys}");
            let client = bucket(&url, &env).unwrap().client(Purpose::Other);
            client.get_config_value(&Key::Token)
        };
        assert_eq!(token("").as_deref(), Some("session"));
        assert_eq!(token("&access_key_id=own&secret_access_key=c"), None);
    }

    const ROLE: [(&str, &str); 2] = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/a"),
    ];
    const DISABLED: (&str, &str) = ("AWS_EC2_METADATA_DISABLED", "True");

    #[test]
    fn the_metadata_service_is_asked_only_where_nothing_names_credentials() {
        let asks = |url, env: &[(&str, &str)]| bucket(url, env).map(|bucket| bucket.asks_machine);
        assert_eq!(asks("s3://bucket", &[]), Ok(true));
        assert_eq!(asks("s3://bucket", &[("AWS_ACCESS_KEY_ID", "")]), Ok(true));
        assert_eq!(asks("s3://bucket", &ROLE), Ok(false));
        assert_eq!(asks("s3://bucket", &[ROLE[0], ROLE[1], DISABLED]), Ok(false));
        assert_eq!(
            asks("s3://bucket?access_key_id=a&secret_access_key=b", &[DISABLED]),
            Ok(false)
        );
        assert_eq!(asks("s3://bucket?skip_signature=true", &[DISABLED]), Ok(false));
    }

    #[test]
    fn missing_credentials_are_named_and_the_switch_is_obeyed() {
        for (env, missing) in [
            (DISABLED, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
            (
                ("AWS_ACCESS_KEY_ID", "hidden"),
                "AWS_SECRET_ACCESS_KEY is missing",
            ),
            (
                ("AWS_SECRET_ACCESS_KEY", "hidden"),
                "AWS_ACCESS_KEY_ID is missing",
            ),
        ] {
            let error = bucket("s3://bucket", &[env]).unwrap_err().to_string();
            assert!(error.contains(missing) && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn the_metadata_service_is_where_awss_tools_are_told() {
        let asked = |env: &[(&str, &str)]| {
            let client = bucket("s3://bucket", env).unwrap().client(Purpose::Other);
            client.get_config_value(&Key::MetadataEndpoint)
        };
        assert_eq!(asked(&[]), None);
        let mode = ("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6");
        assert_eq!(asked(&[mode]).as_deref(), Some(METADATA_IPV6));
        let named = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:9");
        assert_eq!(asked(&[mode, named]).as_deref(), Some("http://127.0.0.1:9"));
    }

    #[test]
    fn a_virtual_host_must_name_the_bucket() {
        let endpoint = |host: &str| {
            let url = format!("s3://mine/a?virtual_hosted_style_request=true&endpoint=https://{host}");
            bucket(&url, &[]).ok()?.endpoint
        };
        assert_eq!(endpoint("mine.s3.example/").unwrap(), "https://mine.s3.example");
        for other in ["s3.example", "mine:9000", "mineral.s3.example", "127.0.0.1:9"] {
            assert_eq!(endpoint(other), None);
        }
    }

    #[test]
    fn aws_gets_a_crc_unless_the_url_names_another_checksum() {
        let checksum = |url| {
            bucket(url, &[])
                .unwrap()
                .client(Purpose::Create)
                .get_config_value(&Key::Checksum)
        };
        assert_eq!(checksum("s3://a").unwrap(), "crc64nvme");
        assert_eq!(checksum("s3://a?checksum_algorithm=sha256").unwrap(), "sha256");
        assert_eq!(checksum("s3://a?endpoint=http://127.0.0.1:9"), None);
    }
}
